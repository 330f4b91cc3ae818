//! Scratch block devices for tests, backed by a file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

/// A loop device, detached on drop.
pub struct LoopDevice {
    /// Device node under `/dev`.
    pub device: PathBuf,
    file: PathBuf,
}

impl LoopDevice {
    /// Creates the backing file and attaches a loop device to it.
    ///
    /// If no loop device is available.
    pub fn new(file: &Path) -> Result<Self> {
        fs::write(file, vec![0; 64 << 10])?;
        let output = Command::new("losetup").args(["--find", "--show"]).arg(file).output()?;
        let device = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        ensure!(device.starts_with("/dev/loop"), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Self { device: device.into(), file: file.to_owned() })
    }

    /// Checks that the device's content starts with `text`.
    ///
    /// # Errors
    /// If it does not.
    pub fn ensure_starts_with(&self, text: &str) -> Result<()> {
        Command::new("sync").status()?;
        let bytes = fs::read(&self.file)?;
        ensure!(bytes.starts_with(text.as_bytes()), "{:?}", String::from_utf8_lossy(&bytes[..16]));
        Ok(())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.device).status();
    }
}
