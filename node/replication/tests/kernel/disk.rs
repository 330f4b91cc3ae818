//! A block device that can fail, and that has its data again after a repair.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

pub(crate) struct FaultyDisk {
    name: String,
    backing: String,
    sectors: u64,
}

impl FaultyDisk {
    pub(crate) fn create(directory: &Path, name: String, mebibytes: u64) -> Result<Self> {
        let file = directory.join(&name);
        std::fs::File::create(&file)?.set_len(mebibytes << 20)?;
        let backing = run("losetup", &["--find", "--show", &file.to_string_lossy()])?;
        let disk = Self { name, backing, sectors: mebibytes << 11 };
        run("dmsetup", &["create", &disk.name, "--table", &disk.table(false)])?;
        Ok(disk)
    }

    pub(crate) fn path(&self) -> PathBuf {
        Path::new("/dev/mapper").join(&self.name)
    }

    pub(crate) fn set_failed(&self, has_failed: bool) -> Result<()> {
        run("dmsetup", &["reload", &self.name, "--table", &self.table(has_failed)])?;
        run("dmsetup", &["resume", "--nolockfs", "--noudevsync", &self.name]).map(drop)
    }

    fn table(&self, has_failed: bool) -> String {
        let target = if has_failed { "error".to_owned() } else { format!("linear {} 0", self.backing) };
        format!("0 {} {target}", self.sectors)
    }
}

impl Drop for FaultyDisk {
    fn drop(&mut self) {
        let _ = run("dmsetup", &["remove", "--deferred", &self.name]);
        let _ = run("losetup", &["--detach", &self.backing]);
    }
}

fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output()?;
    ensure!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
