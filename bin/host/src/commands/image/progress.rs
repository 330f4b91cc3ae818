//! Pull and push progress on standard error: one line per finished blob, and a status line with the total.

use std::collections::HashMap;
use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

use corten_image::{LayerState, Progress};

use super::format_size;

/// Minimum time between status lines. A terminal overwrites them, a log keeps them.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const CLEAR_LINE: &str = "\r\x1b[K";

pub(super) struct Reporter {
    is_terminal: bool,
    /// Transferred and total bytes, by digest.
    blobs: HashMap<String, (u64, u64)>,
    last_status: Instant,
}

impl Reporter {
    pub(super) fn start(title: &str) -> Self {
        let reporter = Self { is_terminal: stderr().is_terminal(), blobs: HashMap::new(), last_status: Instant::now() };
        reporter.print(&format!("{title}\n"));
        reporter
    }

    pub(super) fn update(&mut self, progress: Progress<'_>) {
        let (digest, received, total) = match progress {
            Progress::Downloading { digest, received, size } => (digest, received, size),
            Progress::Unpacking if self.blobs.is_empty() => return self.print("Already downloaded\n"),
            Progress::Unpacking => return self.print("Unpacking\n"),
            Progress::Extracted { digest } if self.blobs.contains_key(digest) => {
                return self.print(&format!("Unpacked {digest:.19}\n"));
            }
            _ => return,
        };
        self.transfer(digest, received, total, ["Downloading", "Downloaded"]);
    }

    pub(super) fn update_push(&mut self, diff_id: &str, state: LayerState<'_>) {
        match state {
            LayerState::Uploading { sent, size } => self.transfer(diff_id, sent, size, ["Uploading", "Uploaded"]),
            LayerState::Exists => self.print(&format!("Already uploaded {diff_id:.19}\n")),
            LayerState::Mounted(from) => self.print(&format!("Mounted {diff_id:.19} from {from}\n")),
            LayerState::Preparing | LayerState::Pushed => {}
        }
    }

    fn transfer(&mut self, digest: &str, received: u64, total: u64, [running, finished]: [&str; 2]) {
        self.blobs.insert(digest.to_owned(), (received, total));
        let (interval, end) = if self.is_terminal { (TERMINAL_INTERVAL, "") } else { (LOG_INTERVAL, "\n") };
        if received == total {
            self.print(&format!("{finished} {digest:.19} ({})\n", format_size(total)));
        } else if received > 0 && self.last_status.elapsed() >= interval {
            self.last_status = Instant::now();
            let received: u64 = self.blobs.values().map(|blob| blob.0).sum();
            let total = self.blobs.values().map(|blob| blob.1).fold(0, u64::saturating_add);
            self.print(&format!(
                "{running} {} of {} ({}%){end}",
                format_size(received),
                format_size(total),
                received * 100 / total
            ));
        }
    }

    fn print(&self, text: &str) {
        // A closed stream must not stop the pull.
        let _ = write!(stderr(), "{}{text}", if self.is_terminal { CLEAR_LINE } else { "" });
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.print("");
    }
}
