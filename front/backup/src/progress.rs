//! A progress bar on standard error, if that is a terminal.

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use corten_cli::{format_size, printable};

const INTERVAL: Duration = Duration::from_millis(200);
const BAR_WIDTH: u64 = 20;
const LABEL_WIDTH: usize = 31;
const CLEAR: &str = "\r\x1b[K";

/// Counts bytes. The bar disappears when this is dropped.
pub(crate) struct Progress {
    pub(crate) done: Arc<AtomicU64>,
    pub(crate) total: Arc<AtomicU64>,
    painter: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Progress {
    pub(crate) fn is_visible() -> bool {
        std::io::stderr().is_terminal()
    }

    pub(crate) fn start(label: &str, total: u64) -> Self {
        let done = Arc::new(AtomicU64::new(0));
        let total = Arc::new(AtomicU64::new(total));
        let painter = Self::is_visible().then(|| {
            let (running, stopped) = mpsc::channel();
            let label = printable(label).into_owned();
            let counters = [Arc::clone(&done), Arc::clone(&total)];
            let paint = move || {
                while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    let [done, total] = counters.each_ref().map(|counter| counter.load(Ordering::Relaxed));
                    eprint!("{CLEAR}{}", render(&label, done, total));
                }
                eprint!("{CLEAR}");
            };
            (running, std::thread::spawn(paint))
        });
        Self { done, total, painter }
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.painter.take() {
            drop(running);
            let _ = thread.join();
        }
    }
}

fn render(label: &str, done: u64, total: u64) -> String {
    let total = total.max(done);
    let filled = (done.saturating_mul(BAR_WIDTH) / total.max(1)) as usize;
    let bar = format!("{:width$}", "=".repeat(filled), width = BAR_WIDTH as usize);
    format!("{label:LABEL_WIDTH$.LABEL_WIDTH$} [{bar}] {} of {}", format_size(done), format_size(total))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_line_fits_a_terminal_also_beyond_the_estimate() {
        let line = super::render(&"x".repeat(100), 1023 << 30, 1);
        assert!(line.len() < 80 && line.ends_with("[====================] 1023.0 GiB of 1023.0 GiB"), "{line}");
    }
}
