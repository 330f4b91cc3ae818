//! The systemd units of `corten install`. The packages ship the same files.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use corten_config::files;
use sd_notify::NotifyState;

pub(crate) const SERVICE: &str = "corten.service";
pub(crate) const SHUTDOWN_SERVICE: &str = "corten-shutdown.service";
/// The executable that the unit templates name.
pub(crate) const PACKAGED_EXECUTABLE: &str = "/usr/bin/corten";

const UNITS: [(&str, &str); 2] = [
    (SERVICE, include_str!("../systemd/corten.service")),
    (SHUTDOWN_SERVICE, include_str!("../systemd/corten-shutdown.service")),
];
const MARKER: &str = "# Installed by Corten.";
const LOCAL_UNITS: &str = "/etc/systemd/system";
const PACKAGED_UNITS: &str = "/lib/systemd/system";

/// Whether systemd is this machine's init system.
pub(crate) fn is_running() -> bool {
    sd_notify::booted().unwrap_or(false)
}

pub(crate) fn is_installed() -> bool {
    [LOCAL_UNITS, PACKAGED_UNITS].iter().any(|directory| Path::new(directory).join(SERVICE).exists())
}

/// Fails if the administrator wrote or masked a unit of the same name.
pub(crate) fn check_ownership() -> anyhow::Result<()> {
    for (name, _) in UNITS {
        let path = Path::new(LOCAL_UNITS).join(name);
        ensure!(
            !path.exists() || fs::read_to_string(&path).is_ok_and(|text| text.starts_with(MARKER)),
            "{} was not written by `corten install`: move its options to the configuration file and delete it",
            path.display()
        );
    }
    Ok(())
}

/// Writes the units, unless the package provides identical ones.
pub(crate) fn write_units(executable: &str) -> anyhow::Result<()> {
    for (name, template) in UNITS {
        let (path, text) = (Path::new(LOCAL_UNITS).join(name), template.replace(PACKAGED_EXECUTABLE, executable));
        if fs::read_to_string(Path::new(PACKAGED_UNITS).join(name)).is_ok_and(|packaged| packaged == text) {
            files::remove(&path)?;
        } else {
            files::replace(&path, text.as_bytes(), 0o644)?;
        }
    }
    reload()
}

/// Rewrites the units that `corten install` wrote for this executable, if it did.
pub(crate) fn refresh_units(executable: &Path) -> anyhow::Result<()> {
    let Some(executable) = executable.to_str() else { return Ok(()) };
    let service = fs::read_to_string(Path::new(LOCAL_UNITS).join(SERVICE)).unwrap_or_default();
    let is_own = service.contains(&format!("\nExecStart={executable} ")) && check_ownership().is_ok();
    if is_own { write_units(executable) } else { Ok(()) }
}

pub(crate) fn remove_units() -> anyhow::Result<()> {
    UNITS.iter().try_for_each(|(name, _)| files::remove(&Path::new(LOCAL_UNITS).join(name)))?;
    reload()
}

fn reload() -> anyhow::Result<()> {
    if is_running() { systemctl(&["daemon-reload"]) } else { Ok(()) }
}

/// Tells systemd, if it started this process, that the start is over. The unit's status says why the node is not Ready.
pub(crate) fn notify_started(not_ready: Option<&str>) {
    let status = not_ready.unwrap_or_default().replace('\n', "; ");
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(&status)]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Restarts the service, and fails unless its node becomes Ready.
pub(crate) fn restart() -> anyhow::Result<()> {
    systemctl(&["restart", SERVICE]).context("the service did not start (see `journalctl -u corten`)")?;
    let status = systemctl_output(&["show", "--value", "--property=StatusText", SERVICE])?;
    ensure!(status.is_empty(), "{status}\nThe service keeps running: see `systemctl status corten`");
    Ok(())
}

pub(crate) fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    systemctl_output(arguments).map(drop)
}

fn systemctl_output(arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new("systemctl").args(arguments).output().context("cannot run systemctl")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`systemctl {}` failed: {}", arguments.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
