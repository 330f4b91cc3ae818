//! The commands of drbd-utils for the steps of one copy. They need no configuration file. All calls block.

use std::io;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use corten_base::if_found;
use corten_replication::Disk;

use crate::state::{self, State};

const SETUP: &str = "/lib/drbd/drbdsetup-84";
const PATH: &str = "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin";
const VERSION: &str = "8.4.";
const OTHER_VERSION: &str = "the module drbd is not version 8.4: use that of the distribution's kernel on the node";
const STATE_FILE: &str = "/proc/drbd";
const HELPER_FILE: &str = "/sys/module/drbd/parameters/usermode_helper";
/// DRBD runs it at every event. Status 0 permits a resynchronization, and does not count as fencing a peer, so writes stay
/// suspended until [`Resource::resume`].
const HELPER: &str = "/bin/true";
const DEFAULT_HELPER: &str = "/sbin/drbdadm";
/// Suspends a primary that loses its connection.
const FENCING: &str = "--fencing=resource-and-stonith";
/// By default, a resynchronization gets only 250 KiB/s while the volume is in use.
const DISK_OPTIONS: [&str; 5] =
    [FENCING, "--on-io-error=detach", "--resync-rate=10M", "--c-min-rate=10M", "--c-fill-target=1M"];
/// A silent peer is given up after about 5 s.
const NETWORK_OPTIONS: [&str; 7] = [
    "--protocol=C",
    "--cram-hmac-alg=sha256",
    "--ping-int=3",
    "--ping-timeout=20",
    "--timeout=25",
    "--connect-int=1",
    "--ko-count=7",
];

/// Fails with the remedy if this machine cannot have copies. It does not load the module.
pub fn check_support() -> Result<(), String> {
    if !Path::new(SETUP).exists() {
        return Err("drbd-utils is not installed: install that package on the node".to_owned());
    }
    let Ok(state) = std::fs::read_to_string(STATE_FILE) else {
        return match run("modinfo", &["--field=version", "drbd"]) {
            Ok(version) if version.starts_with(VERSION) => Ok(()),
            Ok(_) => Err(OTHER_VERSION.to_owned()),
            Err(_) => Err("the kernel has no module drbd: install its extra modules on the node".to_owned()),
        };
    };
    check_loaded(&state, std::fs::read_to_string(HELPER_FILE).unwrap_or_default().trim())
}

fn check_loaded(state: &str, helper: &str) -> Result<(), String> {
    match helper {
        _ if !state.starts_with(&format!("version: {VERSION}")) => Err(OTHER_VERSION.to_owned()),
        HELPER => Ok(()),
        // The package drbd-utils loads the module at boot, with this one.
        DEFAULT_HELPER if !state.contains(": cs:") => Ok(()),
        other => Err(format!("another program uses DRBD, with the handler {other:?}: remove it, and reboot the node")),
    }
}

/// Loads the module, and sets its machine-wide handler.
pub(crate) fn load_module() -> io::Result<()> {
    check_support().map_err(io::Error::other)?;
    if !Path::new(STATE_FILE).exists() {
        run("modprobe", &["drbd"])?;
    }
    std::fs::write(HELPER_FILE, HELPER)
}

/// The DRBD resource of one copy, by the number of its device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resource {
    pub(crate) minor: u32,
}

impl Resource {
    /// Returns the device that the primary's writers use.
    pub(crate) fn device(self) -> PathBuf {
        format!("/dev/drbd{}", self.minor).into()
    }

    /// Returns `None` if there is no device.
    pub(crate) fn state(self) -> io::Result<Option<State>> {
        let Some(text) = if_found(std::fs::read_to_string(STATE_FILE))? else { return Ok(None) };
        State::parse(&text, self.minor).map_err(io::Error::other)
    }

    /// Returns a number that changes as the disk completes requests; `None` if it has none to complete.
    pub(crate) fn pending_progress(self) -> io::Result<Option<u64>> {
        Ok(state::pending_progress(&std::fs::read_to_string(STATE_FILE)?, self.minor))
    }

    /// Fails while the disk has requests.
    pub(crate) fn check_idle(self) -> io::Result<()> {
        self.pending_progress()?.map_or(Ok(()), |_| Err(io::Error::other("the disk is still busy")))
    }

    /// Whether a request waits for neither the disk nor the peer.
    pub(crate) fn has_idle_request(self) -> io::Result<bool> {
        Ok(state::has_idle_request(&std::fs::read_to_string(STATE_FILE)?, self.minor))
    }

    /// Whether the attached image has a data generation that it has not shared with its peer.
    pub(crate) fn is_ahead(self) -> io::Result<bool> {
        let identifiers = self.on_minor("get-gi", &[])?;
        let bitmap = identifiers.split(':').nth(1).and_then(|text| u64::from_str_radix(text, 16).ok());
        bitmap.map(|bitmap| bitmap != 0).ok_or_else(|| io::Error::other(format!("get-gi printed {identifiers:?}")))
    }

    /// Writes the metadata of an inconsistent image, in place of any other.
    pub(crate) fn create_metadata(self, metadata: &Path) -> io::Result<()> {
        self.on_metadata(metadata, &["--force"], "create-md")
    }

    /// Creates the device, and attaches the image.
    pub(crate) fn attach(self, devices: [&Path; 2]) -> io::Result<()> {
        // Without a disk that is up to date, a write must not succeed on an inconsistent peer alone.
        self.on_resource("new-resource", &["--on-no-data-accessible=suspend-io"])?;
        self.on_resource("new-minor", &[&self.minor.to_string(), "0"])?;
        self.on_metadata(devices[1], &[], "apply-al")?;
        let [data, metadata] = devices.map(Path::to_string_lossy);
        self.on_minor("attach", &[&[&*data, &metadata, "flexible"][..], &DISK_OPTIONS].concat()).map(drop)
    }

    /// Declares the image up to date, and starts a new data generation unless it is ahead. It must not be connected.
    pub(crate) fn lead(self) -> io::Result<()> {
        if self.state()?.is_some_and(|state| state.disk != Disk::UpToDate) {
            self.promote(true)?;
            self.demote()?;
        }
        // A second new generation would make the peer copy everything.
        if self.is_ahead()? { Ok(()) } else { self.on_minor("new-current-uuid", &[]).map(drop) }
    }

    /// Declares the image outdated.
    pub(crate) fn outdate(self) -> io::Result<()> {
        self.on_minor("outdate", &[]).map(drop)
    }

    /// Listens on the first address and connects to the second, until either leads to a peer with the same secret.
    pub(crate) fn connect(self, addresses: [SocketAddrV4; 2], secret: &str, yields: bool) -> io::Result<()> {
        // Corten may have been killed in `without_fencing`.
        self.on_minor("disk-options", &[FENCING])?;
        let (addresses, secret) = (addresses.map(|it| format!("ipv4:{it}")), format!("--shared-secret={secret}"));
        let arguments = addresses.iter().chain([&secret]).map(String::as_str).chain(NETWORK_OPTIONS);
        let arguments = Vec::from_iter(arguments.chain(yields.then_some("--discard-my-data")));
        self.on_resource("connect", &arguments).map(drop)
    }

    /// Ends the connection between these addresses. An orderly one would let the primary go on alone, unrecorded.
    pub(crate) fn disconnect(self, [own, peer]: [SocketAddrV4; 2]) -> io::Result<()> {
        setup(&["disconnect", &format!("ipv4:{own}"), &format!("ipv4:{peer}"), "--force"]).map(drop)
    }

    /// Runs `work`, during which the loss of the connection suspends nothing.
    pub(crate) fn without_fencing(self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.on_minor("disk-options", &["--fencing=dont-care"])?;
        work().and(self.on_minor("disk-options", &[FENCING]).map(drop))
    }

    /// Makes the device writable.
    pub(crate) fn promote(self, force: bool) -> io::Result<()> {
        self.on_minor("primary", if force { &["--force"] } else { &[] }).map(drop)
    }

    /// Fails while the device is open.
    pub(crate) fn demote(self) -> io::Result<()> {
        self.on_minor("secondary", &[]).map(drop)
    }

    /// Completes the suspended writes.
    pub(crate) fn resume(self) -> io::Result<()> {
        self.on_minor("resume-io", &[]).map(drop)
    }

    /// Detaches the image, even if writes are suspended.
    pub(crate) fn detach(self) -> io::Result<()> {
        self.on_minor("detach", &["--force"]).map(drop)
    }

    /// Returns the size of the device.
    pub(crate) fn bytes(self) -> io::Result<u64> {
        let sectors = std::fs::read_to_string(format!("/sys/block/drbd{}/size", self.minor))?;
        Ok(sectors.trim().parse::<u64>().map_err(io::Error::other)? * 512)
    }

    /// Grows the device to the smaller of the two images. Their new parts need no copy.
    pub(crate) fn resize(self) -> io::Result<()> {
        self.on_minor("resize", &["--assume-clean"]).map(drop)
    }

    /// Removes the device. Fails while it is open.
    pub(crate) fn remove(self) -> io::Result<()> {
        self.on_resource("down", &[]).map(drop)
    }

    fn on_minor(self, command: &str, arguments: &[&str]) -> io::Result<String> {
        setup(&[&[command, &self.minor.to_string()], arguments].concat())
    }

    fn on_resource(self, command: &str, arguments: &[&str]) -> io::Result<String> {
        setup(&[&[command, &format!("corten{}", self.minor)], arguments].concat())
    }

    fn on_metadata(self, metadata: &Path, options: &[&str], command: &str) -> io::Result<()> {
        let (minor, path) = (self.minor.to_string(), metadata.to_string_lossy());
        run("drbdmeta", &[options, &[&minor, "v08", &path, "flex-external", command]].concat()).map(drop)
    }
}

fn setup(arguments: &[&str]) -> io::Result<String> {
    run(SETUP, arguments)
}

fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let shown = Vec::from_iter(arguments.iter().copied().filter(|word| !word.starts_with("--"))).join(" ");
    let failed = |why: &dyn std::fmt::Display| io::Error::other(format!("{program} {shown} failed: {why}"));
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", PATH).stdin(Stdio::null());
    let output = command.output().map_err(|error| failed(&error))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_version_or_user_is_refused() {
        let (idle, used) = ("version: 8.4.11 (api:1)\n", "version: 8.4.11 (api:1)\n 0: cs:Connected\n");
        let accepted = [(idle, DEFAULT_HELPER), (idle, HELPER), (used, HELPER)];
        assert!(accepted.iter().all(|(state, helper)| check_loaded(state, helper).is_ok()));
        assert!(check_loaded("version: 9.2.4 (api:2)\n", HELPER).unwrap_err().contains("not version 8.4"));
        assert!(check_loaded(used, DEFAULT_HELPER).unwrap_err().contains("another program"));
        assert!(check_loaded(idle, "disabled").unwrap_err().contains("\"disabled\""));
    }
}
