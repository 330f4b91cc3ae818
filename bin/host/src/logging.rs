//! Log output: standard error, which in a detached process is a rotated file.

use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use tracing_subscriber::EnvFilter;

/// Size at which the file is rotated. One rotated file is kept. The run directory is usually a small tmpfs.
const MAX_FILE_BYTES: usize = 2 << 20;
const MAX_LINE_BYTES: usize = 64 << 10;

/// The log of a detached process.
pub(crate) fn file(run_dir: &Path) -> PathBuf {
    run_dir.join("corten.log")
}

/// Parses a filter such as `info` or `info,corten_agent=debug`.
pub(crate) fn filter(text: &str) -> anyhow::Result<EnvFilter> {
    // openraft logs every failed heartbeat; the store reports changes of state itself.
    let text_with_defaults = if text.contains("openraft") { text.to_owned() } else { format!("{text},openraft=off") };
    EnvFilter::try_new(text_with_defaults)
        .with_context(|| format!("--log {text:?} is not a filter: try info, debug, or info,corten_agent=debug"))
}

/// Starts logging. With a `file`, standard error is redirected to it, so that panics are recorded too.
pub(crate) fn start(filter_text: &str, file: Option<PathBuf>) -> anyhow::Result<()> {
    if let Some(path) = &file {
        redirect(path).with_context(|| format!("cannot open the log {}", path.display()))?;
    }
    let file: Option<Arc<Path>> = file.map(Arc::from);
    tracing_subscriber::fmt()
        .with_env_filter(filter(filter_text)?)
        .with_writer(move || corten_base::MonitoredWriter(Log { file: file.clone() }))
        .with_ansi(io::stderr().is_terminal())
        .init();
    Ok(())
}

fn redirect(path: &Path) -> io::Result<()> {
    Ok(rustix::stdio::dup2_stderr(OpenOptions::new().create(true).append(true).open(path)?)?)
}

/// Drops lines that cannot be written: a full disk or a closed pipe must not stop the cluster.
struct Log {
    file: Option<Arc<Path>>,
}

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut stderr = io::stderr().lock();
        if let Some(path) = &self.file {
            let _ = rotate(path);
        }
        let _ = match line.get(..MAX_LINE_BYTES) {
            Some(start) => writeln!(stderr, "{} [truncated]", String::from_utf8_lossy(start)),
            None => stderr.write_all(line),
        };
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts a new file if the current one is full or was deleted.
fn rotate(path: &Path) -> io::Result<()> {
    let current = rustix::fs::fstat(io::stderr())?;
    if current.st_nlink > 0 && usize::try_from(current.st_size).is_ok_and(|size| size < MAX_FILE_BYTES) {
        return Ok(());
    }
    // Fails if the file was already moved or deleted.
    let _ = fs::rename(path, path.with_extension("log.1"));
    redirect(path).or_else(|_| Ok(rustix::fs::ftruncate(io::stderr(), 0)?))
}
