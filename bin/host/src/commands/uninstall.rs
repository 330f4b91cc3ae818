//! `corten uninstall`.

use std::path::Path;

use super::down;
use super::install::LOCAL_EXECUTABLE;
use crate::preflight;
use crate::systemd::{self, SERVICE, SHUTDOWN_SERVICE};

pub(super) fn run() -> anyhow::Result<()> {
    preflight::check_privileges()?;
    systemd::check_ownership()?;
    if !systemd::is_installed() {
        say!("{SERVICE} is not installed: nothing was changed.");
        return Ok(());
    }
    down::run(&down::Arguments::default())?;
    if systemd::is_running() {
        systemd::systemctl(&["stop", SERVICE, SHUTDOWN_SERVICE])?;
    }
    systemd::systemctl(&["disable", SERVICE])?;
    systemd::remove_units()?;
    say!("Uninstalled {SERVICE}. The data and the configuration are kept; `corten reset` deletes the data.");
    if Path::new(LOCAL_EXECUTABLE).exists() {
        say!("To remove the program afterwards, delete {LOCAL_EXECUTABLE}.");
    }
    Ok(())
}
