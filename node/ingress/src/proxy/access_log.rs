//! The access log: one JSON object per request, in the file format of container logs, so that log search reads it.
//!
//! Requests never wait for the disk. Lines are dropped and counted if it falls behind.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use corten_base::{Clock, Timestamp};
use http::{HeaderValue, Version};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, Mode, OFlags};
use serde::Serialize;
use tokio::sync::Notify;

use super::exchange::Exchange;

const FILE: &str = "0.log";
const MAX_FILE_BYTES: u64 = 16 << 20;
const MAX_ROTATED_FILES: u32 = 3;
const MAX_BUFFER_BYTES: usize = 8 << 20;
const MAX_FIELD_BYTES: usize = 1024;
const FLUSH_DELAY: Duration = Duration::from_millis(50);

pub(super) struct AccessLog {
    directory: OwnedFd,
    clock: Clock,
    pending: Mutex<Pending>,
    /// The buffer that is being written.
    spare: Mutex<Vec<u8>>,
    has_lines: Notify,
}

#[derive(Default)]
struct Pending {
    lines: Vec<u8>,
    dropped: u64,
    /// The millisecond of the last line, and the prefix that has it.
    time: i64,
    prefix: String,
}

impl AccessLog {
    /// Starts the task that writes the log.
    pub(super) fn start(directory: OwnedFd, clock: Clock) -> Arc<Self> {
        let (pending, spare, has_lines) = Default::default();
        let log = Arc::new(Self { directory, clock, pending, spare, has_lines });
        let writer = Arc::clone(&log);
        tokio::spawn(async move {
            loop {
                writer.has_lines.notified().await;
                tokio::time::sleep(FLUSH_DELAY).await;
                let writer = Arc::clone(&writer);
                let _ = corten_base::blocking(move || writer.flush()).await;
            }
        });
        log
    }

    pub(super) fn write(&self, exchange: &Exchange, duration: Duration) {
        thread_local!(static LINE: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) });
        LINE.with_borrow_mut(|line| {
            line.clear();
            format(line, exchange, duration);
            let pending = &mut *self.pending.lock();
            if pending.lines.len() > MAX_BUFFER_BYTES {
                pending.dropped += 1;
                return;
            }
            if pending.lines.is_empty() {
                self.has_lines.notify_one();
            }
            // Read under the lock, because log search expects times in order.
            let time = self.clock.now().as_millisecond();
            if std::mem::replace(&mut pending.time, time) != time {
                pending.prefix = format!("{:.9} stdout F ", Timestamp::from_millisecond(time).unwrap_or_default());
            }
            pending.lines.extend_from_slice(pending.prefix.as_bytes());
            pending.lines.extend_from_slice(line);
        });
    }

    pub(super) fn dropped_lines(&self) -> u64 {
        self.pending.lock().dropped
    }

    /// Writes the pending lines. Blocks.
    pub(super) fn flush(&self) {
        let mut lines = self.spare.lock();
        std::mem::swap(&mut *lines, &mut self.pending.lock().lines);
        if self.append(&lines).is_err() {
            let count = lines.split_inclusive(|byte| *byte == b'\n').count();
            self.pending.lock().dropped += count as u64;
        }
        let capacity = lines.len() * 4;
        lines.clear();
        lines.shrink_to(capacity);
    }

    /// Opens the file each time, because a draining process shares it with its successor.
    fn append(&self, lines: &[u8]) -> io::Result<()> {
        if rustix::fs::statat(&self.directory, FILE, AtFlags::empty())
            .is_ok_and(|it| it.st_size as u64 > MAX_FILE_BYTES)
        {
            self.rotate()?;
        }
        let flags = OFlags::CREATE | OFlags::APPEND | OFlags::WRONLY | OFlags::CLOEXEC;
        File::from(rustix::fs::openat(&self.directory, FILE, flags, Mode::RUSR | Mode::WUSR)?).write_all(lines)
    }

    fn rotate(&self) -> io::Result<()> {
        let entries = Dir::read_from(&self.directory)?.map_while(Result::ok);
        let numbers = entries.filter_map(|entry| entry.file_name().to_str().ok()?.rsplit('.').next()?.parse().ok());
        let numbers: Vec<u32> = numbers.collect();
        let next = numbers.iter().max().map_or(1, |last| last + 1);
        rustix::fs::renameat(&self.directory, FILE, &self.directory, format!("{FILE}.{next}"))?;
        for old in numbers.into_iter().filter(|number| number + MAX_ROTATED_FILES <= next) {
            rustix::fs::unlinkat(&self.directory, format!("{FILE}.{old}"), AtFlags::empty())?;
        }
        Ok(())
    }
}

/// The query is left out, because it often holds credentials.
fn format(line: &mut Vec<u8>, exchange: &Exchange, duration: Duration) {
    let protocol = match exchange.version {
        Version::HTTP_2 => "HTTP/2",
        Version::HTTP_10 => "HTTP/1.0",
        _ => "HTTP/1.1",
    };
    value(line, "{\"status\":", exchange.status);
    value(line, ",\"client\":", exchange.client);
    for (key, field) in [
        (",\"method\":", Some(exchange.method.as_str().as_bytes())),
        (",\"scheme\":", Some(exchange.scheme().as_bytes())),
        (",\"host\":", Some(exchange.authority.as_bytes())),
        (",\"path\":", Some(exchange.uri.path().as_bytes())),
        (",\"protocol\":", Some(protocol.as_bytes())),
        (",\"error\":", exchange.error.as_deref().map(str::as_bytes)),
        (",\"user\":", exchange.user.as_ref().map(HeaderValue::as_bytes)),
        (",\"userAgent\":", exchange.user_agent.as_ref().map(HeaderValue::as_bytes)),
        (",\"route\":", exchange.rule.as_ref().map(|rule| rule.route.name.as_bytes())),
        (",\"service\":", exchange.chosen_backend().and_then(|it| it.service.as_deref()).map(str::as_bytes)),
    ] {
        field.into_iter().for_each(|field| text(line, key, &field[..field.len().min(MAX_FIELD_BYTES)]));
    }
    exchange.endpoint.into_iter().for_each(|endpoint| value(line, ",\"endpoint\":", endpoint));
    value(line, ",\"bytes\":", exchange.bytes);
    value(line, ",\"milliseconds\":", duration.as_millis() as u64);
    line.extend_from_slice(b"}\n");
}

fn value(line: &mut Vec<u8>, key: &str, value: impl Serialize) {
    line.extend_from_slice(key.as_bytes());
    let _ = serde_json::to_writer(line, &value);
}

fn text(line: &mut Vec<u8>, key: &str, text: &[u8]) {
    if text.iter().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\')) {
        [key.as_bytes(), b"\"", text, b"\""].into_iter().for_each(|part| line.extend_from_slice(part));
    } else {
        value(line, key, String::from_utf8_lossy(text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rotation_keeps_the_newest_files() {
        let directory = tempfile::tempdir().unwrap();
        let log = AccessLog::start(File::open(&directory).unwrap().into(), Clock::system());
        for _ in 0..5 {
            File::create(directory.path().join(FILE)).unwrap().set_len(MAX_FILE_BYTES + 1).unwrap();
            log.append(b"line\n").unwrap();
        }
        let mut names: Vec<_> = directory.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["0.log", "0.log.3", "0.log.4", "0.log.5"]);
    }
}
