//! The applications, and the client outside the cluster that writes rows to them.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::Sandbox;
use parking_lot::Mutex;
use rustix::fs::{SeekFrom, seek};

use super::ledger::{Ledger, Rows, require};

const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const ROW_PREFIX: &str = "row-";
/// It divides the size of a block, so a row can be found in an image.
const ROW_BYTES: usize = 16;

/// No two applications have a row in common.
static NEXT_ROW: AtomicU64 = AtomicU64::new(1);

/// One pod that appends rows to a file in its volume.
pub(super) struct Application {
    pub(super) namespace: &'static str,
    pub(super) claim: &'static str,
    /// The class that its claim starts with.
    pub(super) class: &'static str,
    pub(super) address: Ipv4Addr,
    /// Whether the operator expects it to run.
    pub(super) is_deployed: AtomicBool,
    pub(super) ledger: Mutex<Ledger>,
}

impl Application {
    pub(super) fn new(namespace: &'static str, claim: &'static str, class: &'static str, host: u8) -> Self {
        let address = Ipv4Addr::new(172, 30, 0, host);
        Self { namespace, claim, class, address, is_deployed: AtomicBool::new(false), ledger: Mutex::default() }
    }

    /// Returns the `NAMESPACE/NAME` of its claim.
    pub(super) fn key(&self) -> String {
        format!("{}/{}", self.namespace, self.claim)
    }

    /// Writes rows until `stop` is set.
    pub(super) fn write(&self, outside: &Sandbox, stop: &AtomicBool) -> Result<()> {
        outside.enter(|| {
            while !stop.load(Ordering::Relaxed) {
                if self.is_deployed.load(Ordering::Relaxed) {
                    // Without a response, the row may or may not be stored.
                    let _ = self.write_row();
                }
                std::thread::sleep(WRITE_INTERVAL);
            }
            Ok(())
        })
    }

    /// The caller is in the client's network namespace.
    pub(super) fn write_row(&self) -> Result<()> {
        let row = NEXT_ROW.fetch_add(1, Ordering::Relaxed);
        self.request("/append/data/rows", &format!("{ROW_PREFIX}{row:011}\n"), WRITE_TIMEOUT)?;
        self.ledger.lock().acknowledge(row);
        Ok(())
    }

    /// Reads the rows. The inner error is the violation of a response that lacks some.
    pub(super) fn check(&self) -> Result<Result<()>> {
        let expected = self.ledger.lock().served();
        let found = rows(self.request("/file/data/rows", "", WRITE_TIMEOUT)?.as_bytes()).collect();
        self.ledger.lock().observe(&found);
        Ok(require(&expected, &found, "acknowledged rows are not served").with_context(|| self.key()))
    }

    /// Fills the volume with more than fits into a new image of its size.
    pub(super) fn clone_file(&self) -> Result<()> {
        self.request("/clone/data/clones", "", READ_TIMEOUT).map(drop)
    }

    pub(super) fn has_clones(&self) -> bool {
        self.request("/file/data/clones/complete", "", WRITE_TIMEOUT).is_ok()
    }

    fn request(&self, path: &str, body: &str, timeout: Duration) -> Result<String> {
        let mut stream = TcpStream::connect_timeout(&SocketAddr::from((self.address, 8080)), CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(timeout))?;
        let head = format!("POST {path} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all((head + body).as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(response.starts_with("HTTP/1.1 200"), "{path}: {response:.200}");
        Ok(response)
    }
}

fn rows(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let row =
        |start: usize| str::from_utf8(bytes.get(start + ROW_PREFIX.len()..start + ROW_BYTES - 1)?).ok()?.parse().ok();
    memchr::memmem::find_iter(bytes, ROW_PREFIX).filter_map(row)
}

/// Adds the rows in the directories and images of volumes below `path`, whether they are in use or not.
pub(super) fn find_rows(path: &Path, found: &mut Rows) -> Result<()> {
    const CHUNK_BYTES: u64 = 1 << 20;
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| find_rows(&entry?.path(), found));
    }
    if !path.ends_with("rows") && path.extension().is_none_or(|extension| extension != "img") {
        return Ok(());
    }
    let (file, mut chunk, mut offset) = (File::open(path)?, vec![0; CHUNK_BYTES as usize + ROW_BYTES], 0);
    while let Ok(start) = seek(&file, SeekFrom::Data(offset)) {
        let length = file.read_at(&mut chunk, start)?;
        found.extend(rows(&chunk[..length]));
        offset = start + CHUNK_BYTES;
    }
    Ok(())
}
