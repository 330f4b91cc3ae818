//! The programs of btrfs-progs.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::error::{Context, Error};
use crate::loop_device;

const DIRECTORIES: [&str; 7] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin", "/run/current-system/sw/bin"];
/// In a smaller image, data and metadata share their block groups. Otherwise either could run out while space is free.
const MIXED_BELOW_BYTES: u64 = 5 << 30;
const MAX_MESSAGE_BYTES: usize = 300;

/// Fails if the machine cannot create images. It loads no kernel module, so the first mount may still fail.
pub fn check_support() -> Result<(), Error> {
    find("mkfs.btrfs")?;
    if Path::new(loop_device::CONTROL).exists() { Ok(()) } else { Err(loop_device::UNSUPPORTED) }
}

/// Formats a new image without discarding its blocks.
pub(crate) fn format(image: &Path, bytes: u64) -> Result<(), Error> {
    let mut mkfs = Command::new(find("mkfs.btrfs")?);
    mkfs.args(["--quiet", "--nodiscard", "--metadata=single", "--data=single"]);
    mkfs.args((bytes < MIXED_BELOW_BYTES).then_some("--mixed")).arg(image);
    check("mkfs.btrfs", &mkfs.stdin(Stdio::null()).output().context("format", image)?)
}

/// Copies a read-only snapshot into a directory of another file system.
pub(crate) fn copy_snapshot(snapshot: &Path, directory: &Path) -> Result<(), Error> {
    let btrfs = find("btrfs")?;
    let mut send = Command::new(&btrfs);
    send.args(["send", "-q"]).arg(snapshot).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut sender = send.spawn().context("read", snapshot)?;
    let stream = sender.stdout.take().map_or_else(Stdio::null, Stdio::from);
    let received = Command::new(&btrfs).args(["receive", "-q"]).arg(directory).stdin(stream).output();
    let sent = sender.wait_with_output().context("read", snapshot)?;
    // The sender is killed by a signal if the receiver fails first.
    if sent.status.code().is_some() {
        check("btrfs send", &sent)?;
    }
    check("btrfs receive", &received.context("write to", directory)?)?;
    check("btrfs send", &sent)
}

/// Makes the kernel forget a device that udev has scanned. It would refuse to mount an older state of that file system.
pub(crate) fn forget(device: &Path) {
    let forget = |btrfs| Command::new(btrfs).args(["device", "scan", "--forget"]).arg(device).output();
    // It fails if the device is not known.
    let _ = find("btrfs").map(forget);
}

fn find(program: &str) -> Result<PathBuf, Error> {
    let found = DIRECTORIES.iter().map(|directory| Path::new(directory).join(program)).find(|path| path.is_file());
    found.ok_or(Error::Unsupported("btrfs-progs is not installed: install that package on the node"))
}

fn check(program: &'static str, output: &Output) -> Result<(), Error> {
    if output.status.success() {
        return Ok(());
    }
    let end = &output.stderr[output.stderr.len().saturating_sub(MAX_MESSAGE_BYTES)..];
    let text = String::from_utf8_lossy(end).trim().replace('\n', "; ");
    Err(Error::Program { program, message: if text.is_empty() { output.status.to_string() } else { text } })
}
