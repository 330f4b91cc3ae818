//! The JSON progress stream of pulls and pushes.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt, join, maybe_done};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::error::{Error, Result};
use crate::http::{Response, response};
use crate::ids::short_digest;

/// Lines that may wait for a slow client. Progress bars may fill a small part; the rest holds all status lines of an
/// image with 500 layers.
const QUEUE_LENGTH: usize = 4096;
const MAX_QUEUED_BARS: usize = 64;
/// Minimum time between the progress bars of one layer.
const BAR_INTERVAL: Duration = Duration::from_millis(100);
const BAR_WIDTH: u64 = 50;

/// Writes progress lines without waiting for the client.
pub(super) struct Lines {
    queue: mpsc::Sender<Result<Value>>,
    /// Time of the last bar, by layer.
    last_bars: Mutex<HashMap<String, Instant>>,
}

/// Runs `work` until it ends or the client disconnects. An error before the first line is the response's status, and a
/// later one is the last line.
pub(super) async fn stream(work: impl FnOnce(Lines) -> BoxFuture<'static, Result<()>>) -> Result<Response> {
    let (queue, mut lines) = mpsc::channel(QUEUE_LENGTH);
    let work = work(Lines { queue: queue.clone(), last_bars: Mutex::default() });
    let report = async move {
        if let Err(error) = work.await {
            let _ = queue.send(Err(error)).await;
        }
    };
    let mut task = maybe_done(report.boxed());
    let first = tokio::select! {
        line = lines.recv() => line,
        () = &mut task => lines.recv().await,
    };
    let mut next = first.transpose()?.map(Ok);
    let (response, body) = response::stream(response::JSON);
    tokio::spawn(async move {
        let forward = async {
            while let Some(line) = next {
                // Like dockerd's, the lines end with CRLF, at which some clients split the stream.
                body.send(format!("{}\r\n", line.unwrap_or_else(|error| error_line(&error)))).await;
                next = lines.recv().await;
            }
        };
        tokio::select! {
            _ = join(task, forward) => {}
            () = body.closed() => {}
        }
    });
    Ok(response)
}

pub(super) fn error_line(error: &Error) -> Value {
    json!({"errorDetail": {"message": error.message}, "error": error.message})
}

impl Lines {
    pub(super) fn send(&self, line: Value) {
        let _ = self.queue.try_send(Ok(line));
    }

    pub(super) fn status(&self, status: &str) {
        self.send(json!({"status": status}));
    }

    /// Reports the state of the layer with this digest.
    pub(super) fn layer(&self, digest: &str, status: &str) {
        self.last_bars.lock().remove(digest);
        self.send(json!({"status": status, "progressDetail": {}, "id": short_digest(digest)}));
    }

    /// Reports the progress of a layer, unless the last report is recent.
    pub(super) fn bar(&self, digest: &str, status: &str, current: u64, total: u64) {
        let mut last_bars = self.last_bars.lock();
        let is_recent = last_bars.get(digest).is_some_and(|last| last.elapsed() < BAR_INTERVAL);
        if (is_recent && current < total) || QUEUE_LENGTH - self.queue.capacity() > MAX_QUEUED_BARS {
            return;
        }
        last_bars.insert(digest.to_owned(), Instant::now());
        self.send(json!({
            "status": status,
            "progressDetail": {"current": current, "total": total},
            "progress": bar(current, total),
            "id": short_digest(digest),
        }));
    }
}

fn bar(current: u64, total: u64) -> String {
    let filled = (current.saturating_mul(BAR_WIDTH) / total.max(1)).min(BAR_WIDTH);
    let (done, rest) = ("=".repeat(filled as usize), " ".repeat((BAR_WIDTH - filled) as usize));
    format!("[{done}>{rest}] {:>8}/{}", size(current), size(total))
}

/// Formats a byte count in decimal units, with up to four significant digits.
fn size(bytes: u64) -> String {
    let exponent = (bytes.max(1).ilog10() / 3).min(4);
    let value = bytes as f64 / 1000_u64.pow(exponent) as f64;
    let decimals = 3_u32.saturating_sub((value as u64).max(1).ilog10()) as usize;
    let number = format!("{value:.decimals$}");
    let number = if decimals > 0 { number.trim_end_matches('0').trim_end_matches('.') } else { &number };
    format!("{number}{}", ["B", "kB", "MB", "GB", "TB"][exponent as usize])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_look_like_dockers() {
        assert_eq!(bar(32768, 1_083_559), format!("[=>{}]  32.77kB/1.084MB", " ".repeat(49)));
        assert_eq!([0, 100, 1000, 500_000_000].map(size), ["0B", "100B", "1kB", "500MB"]);
    }
}
