//! The commands of drbd-utils for the steps of one copy. They need no configuration file. All calls block.

use std::io;
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::device::Disk;
use crate::state::State;

const STATE_FILE: &str = "/proc/drbd";
const HELPER_FILE: &str = "/sys/module/drbd/parameters/usermode_helper";
/// DRBD runs it at every event. Status 0 permits a resynchronization, and does not count as fencing a peer, so writes stay
/// suspended until [`Resource::resume`].
const HELPER: &str = "/bin/true";
const DEFAULT_HELPER: &str = "/sbin/drbdadm";
/// By default, a resynchronization gets only 250 KiB/s while the volume is in use.
const DISK_OPTIONS: [&str; 5] = [
    "--fencing=resource-and-stonith",
    "--on-io-error=detach",
    "--resync-rate=10M",
    "--c-min-rate=10M",
    "--c-fill-target=1M",
];
/// A silent peer is given up after about 5 s.
const NETWORK_OPTIONS: [&str; 6] =
    ["--protocol=C", "--ping-int=3", "--ping-timeout=20", "--timeout=25", "--connect-int=1", "--ko-count=7"];

/// Loads the module, and sets its machine-wide fencing handler. Fails if it is not DRBD 8.4, or if another program uses it.
pub fn load_module() -> io::Result<()> {
    run("modprobe", &["drbd"])?;
    let state = std::fs::read_to_string(STATE_FILE)?;
    if !state.starts_with("version: 8.4.") {
        return Err(io::Error::other("the module drbd is not version 8.4: load that of the distribution's kernel"));
    }
    match std::fs::read_to_string(HELPER_FILE)?.trim() {
        HELPER => Ok(()),
        // The package drbd-utils loads the module at boot, with this one.
        DEFAULT_HELPER if !state.contains(": cs:") => std::fs::write(HELPER_FILE, HELPER),
        other => {
            Err(io::Error::other(format!("another program uses DRBD, with the handler {other}: remove it, and reboot")))
        }
    }
}

/// The DRBD resource of one copy.
#[derive(Clone, Debug)]
pub struct Resource {
    /// The number of its device, which also names it.
    pub minor: u32,
    /// The block device with the data.
    pub data: PathBuf,
    /// The block device with DRBD's metadata.
    pub metadata: PathBuf,
}

impl Resource {
    /// Returns the device that the primary's writers use.
    #[must_use]
    pub fn device(&self) -> PathBuf {
        format!("/dev/drbd{}", self.minor).into()
    }

    /// Returns `None` if there is no device.
    pub fn state(&self) -> io::Result<Option<State>> {
        State::parse(&std::fs::read_to_string(STATE_FILE)?, self.minor).map_err(io::Error::other)
    }

    /// Whether the attached image has a data generation that it has not shared with its peer.
    pub fn is_ahead(&self) -> io::Result<bool> {
        let identifiers = self.on_minor("get-gi", &[])?;
        let bitmap = identifiers.split(':').nth(1).and_then(|text| u64::from_str_radix(text, 16).ok());
        bitmap.map(|bitmap| bitmap != 0).ok_or_else(|| io::Error::other(format!("get-gi printed {identifiers:?}")))
    }

    /// Writes the metadata of an inconsistent image, in place of any other.
    pub fn create_metadata(&self) -> io::Result<()> {
        self.on_metadata(&["--force"], "create-md")
    }

    /// Creates the device, and attaches the image.
    pub fn attach(&self) -> io::Result<()> {
        // Without a disk that is up to date, a write must not succeed on an inconsistent peer alone.
        self.on_resource("new-resource", &["--on-no-data-accessible=suspend-io"])?;
        self.on_resource("new-minor", &[&self.minor.to_string(), "0"])?;
        self.on_metadata(&[], "apply-al")?;
        let [data, metadata] = [&self.data, &self.metadata].map(|path| path.to_string_lossy());
        self.on_minor("attach", &[&[&*data, &metadata, "flexible"][..], &DISK_OPTIONS].concat()).map(drop)
    }

    /// Declares the image up to date, and starts a new data generation unless it is ahead. It must not be connected.
    pub fn lead(&self) -> io::Result<()> {
        if self.state()?.is_some_and(|state| state.disk != Disk::UpToDate) {
            self.promote(true)?;
            self.demote()?;
        }
        // A second new generation would make the peer copy everything.
        if self.is_ahead()? { Ok(()) } else { self.on_minor("new-current-uuid", &[]).map(drop) }
    }

    /// Declares the image outdated.
    pub fn outdate(&self) -> io::Result<()> {
        self.on_minor("outdate", &[]).map(drop)
    }

    /// Listens on one address and connects to another, until either leads to the peer.
    pub fn connect(&self, own: SocketAddrV4, peer: SocketAddrV4, yields: bool) -> io::Result<()> {
        let addresses = [own, peer].map(|address| format!("ipv4:{address}"));
        let arguments = addresses.iter().map(String::as_str).chain(NETWORK_OPTIONS);
        let arguments = Vec::from_iter(arguments.chain(yields.then_some("--discard-my-data")));
        self.on_resource("connect", &arguments).map(drop)
    }

    /// Ends the connection between these addresses. An orderly one would let the primary go on alone, unrecorded.
    pub fn disconnect(&self, own: SocketAddrV4, peer: SocketAddrV4) -> io::Result<()> {
        setup(&["disconnect", &format!("ipv4:{own}"), &format!("ipv4:{peer}"), "--force"]).map(drop)
    }

    /// Makes the device writable.
    pub fn promote(&self, force: bool) -> io::Result<()> {
        self.on_minor("primary", if force { &["--force"] } else { &[] }).map(drop)
    }

    /// Fails while the device is open.
    pub fn demote(&self) -> io::Result<()> {
        self.on_minor("secondary", &[]).map(drop)
    }

    /// Completes the suspended writes.
    pub fn resume(&self) -> io::Result<()> {
        self.on_minor("resume-io", &[]).map(drop)
    }

    /// Detaches the image, without waiting for its writes.
    pub fn detach(&self) -> io::Result<()> {
        self.on_minor("detach", &["--force"]).map(drop)
    }

    /// Removes the device. Fails while it is open.
    pub fn remove(&self) -> io::Result<()> {
        self.on_resource("down", &[]).map(drop)
    }

    fn on_minor(&self, command: &str, arguments: &[&str]) -> io::Result<String> {
        setup(&[&[command, &self.minor.to_string()], arguments].concat())
    }

    fn on_resource(&self, command: &str, arguments: &[&str]) -> io::Result<String> {
        setup(&[&[command, &format!("corten{}", self.minor)], arguments].concat())
    }

    fn on_metadata(&self, options: &[&str], command: &str) -> io::Result<()> {
        let (minor, path) = (self.minor.to_string(), self.metadata.to_string_lossy());
        run("drbdmeta", &[options, &[&minor, "v08", &path, "flex-external", command]].concat()).map(drop)
    }
}

fn setup(arguments: &[&str]) -> io::Result<String> {
    run("/lib/drbd/drbdsetup-84", arguments)
}

fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let failed =
        |why: &dyn std::fmt::Display| io::Error::other(format!("{program} {} failed: {why}", arguments.join(" ")));
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output().map_err(|error| failed(&error))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
