//! Pull progress on standard error: one line per finished blob, and a status line with the total.

use std::collections::HashMap;
use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

use corten_image::Progress;

use super::format_size;

/// Minimum time between status lines. A terminal overwrites them, a log keeps them.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const CLEAR_LINE: &str = "\r\x1b[K";

pub(super) struct Reporter {
    is_terminal: bool,
    /// Received and total bytes, by digest.
    blobs: HashMap<String, (u64, u64)>,
    last_status: Instant,
}

impl Reporter {
    pub(super) fn start(image: &str) -> Self {
        let reporter = Self { is_terminal: stderr().is_terminal(), blobs: HashMap::new(), last_status: Instant::now() };
        reporter.print(&format!("Pulling {image}\n"));
        reporter
    }

    pub(super) fn update(&mut self, progress: Progress<'_>) {
        let Progress::Downloading { digest, received, size: total } = progress else {
            return self.print(if self.blobs.is_empty() { "Already downloaded\n" } else { "Unpacking\n" });
        };
        self.blobs.insert(digest.to_owned(), (received, total));
        let (interval, end) = if self.is_terminal { (TERMINAL_INTERVAL, "") } else { (LOG_INTERVAL, "\n") };
        if received == total {
            self.print(&format!("Downloaded {digest:.19} ({})\n", format_size(total)));
        } else if received > 0 && self.last_status.elapsed() >= interval {
            self.last_status = Instant::now();
            let received: u64 = self.blobs.values().map(|blob| blob.0).sum();
            let total = self.blobs.values().map(|blob| blob.1).fold(0, u64::saturating_add);
            self.print(&format!(
                "Downloading {} of {} ({}%){end}",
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
