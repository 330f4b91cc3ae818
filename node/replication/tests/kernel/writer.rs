//! A process that numbers the blocks of a device, and the check of what it has acknowledged.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use anyhow::{Result, ensure};

const BLOCKS: u64 = 256;
/// The blocks are this far apart, so that they are in several of DRBD's extents.
const STRIDE: u64 = 64 << 10;
const DEVICE: &str = "CORTEN_WRITER_DEVICE";
const FIRST: &str = "CORTEN_WRITER_FIRST";

#[repr(align(4096))]
struct Block([u8; 4096]);

/// What one writer has printed.
#[derive(Default)]
pub(crate) struct Log {
    /// The number in each block when it started.
    found: Vec<u64>,
    acknowledged: Vec<u64>,
}

/// The logs of all writers, in the order of their start.
#[derive(Default)]
pub(crate) struct History(Vec<Arc<Mutex<Log>>>);

impl History {
    /// Starts a writer, whose numbers are higher than all earlier ones.
    pub(crate) fn start(&mut self, device: &Path) -> Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--exact", "writer::write_blocks_until_killed", "--ignored", "--nocapture"]);
        command.env(DEVICE, device).env(FIRST, ((self.0.len() as u64 + 1) << 32).to_string());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let log = Arc::<Mutex<Log>>::default();
        self.0.push(Arc::clone(&log));
        let lines =
            child.stdout.take().into_iter().flat_map(|output| BufReader::new(output).lines().map_while(Result::ok));
        std::thread::spawn(move || {
            for line in lines {
                let Some(((word, number), mut log)) = line.split_once(' ').zip(log.lock().ok()) else { continue };
                match word {
                    "found" => log.found.extend(number.parse::<u64>()),
                    "wrote" => log.acknowledged.extend(number.parse::<u64>()),
                    _ => {}
                }
            }
        });
        Ok(child)
    }

    /// Returns the number of acknowledged writes.
    pub(crate) fn count(&self) -> usize {
        self.0.iter().flat_map(|log| log.lock()).map(|log| log.acknowledged.len()).sum()
    }

    pub(crate) fn writers(&self) -> usize {
        self.0.len()
    }

    /// Checks that each writer found all that earlier ones have acknowledged, even after it started.
    pub(crate) fn check(&self) -> Result<()> {
        let mut expected = [0; BLOCKS as usize];
        for (index, log) in self.0.iter().flat_map(|log| log.lock()).enumerate() {
            let lost = log.found.iter().zip(expected).filter(|(found, expected)| **found < *expected).count();
            ensure!(lost == 0, "writer {index} did not find {lost} acknowledged writes");
            log.acknowledged.iter().for_each(|number| expected[(number % BLOCKS) as usize] = *number);
        }
        Ok(())
    }
}

#[test]
#[ignore = "a child process of the other test"]
fn write_blocks_until_killed() -> Result<()> {
    let variable = |name| std::env::var_os(name).unwrap_or_default();
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    let device = File::options().read(true).write(true).custom_flags(flags).open(variable(DEVICE))?;
    let mut block = Block([0; 4096]);
    println!();
    for index in 0..BLOCKS {
        device.read_exact_at(&mut block.0, index * STRIDE)?;
        println!("found {}", u64::from_le_bytes(block.0[..8].try_into()?));
    }
    for number in variable(FIRST).to_string_lossy().parse::<u64>()?.. {
        block.0[..8].copy_from_slice(&number.to_le_bytes());
        device.write_all_at(&block.0, number % BLOCKS * STRIDE)?;
        println!("wrote {number}");
        std::thread::sleep(std::time::Duration::from_millis(2));
    }
    Ok(())
}
