//! Log files in the CRI format: `<RFC 3339 time> <stream> <F|P> <text>`.
//!
//! A full file is rotated to `<name>.1`, `<name>.2` and so on (higher is newer), and the oldest files are deleted.
//! Rotating in the writer means that heavy logging cannot outrun it and no daemon is needed.
//!
//! Spec: <https://github.com/kubernetes/design-proposals-archive/blob/main/node/kubelet-cri-logging.md>

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use corten_shim::LogLimits;

/// Maximum bytes of text per log line. Longer lines are split into partial lines, as upstream does.
const MAX_LINE_BYTES: usize = 16 << 10;
/// Buffer size in bytes at which formatted lines are flushed.
const FLUSH_THRESHOLD: usize = 64 << 10;

/// The log of one container.
pub(crate) struct Log {
    path: PathBuf,
    file: Option<File>,
    limits: LogLimits,
    /// Bytes in the file.
    size: u64,
    /// Unterminated lines of stdout and stderr.
    partial: [Vec<u8>; 2],
    /// Formatted lines not yet flushed. Reused, because allocating costs more than copying the data.
    out: Vec<u8>,
    /// Whether a carriage return at the end of a line is logged. A terminal ends lines with CR LF; containerd logs
    /// neither, and Docker both.
    pub(crate) keeps_carriage_returns: bool,
}

impl Log {
    pub(crate) fn open(path: &Path, limits: LogLimits) -> io::Result<Self> {
        let (partial, out) = ([Vec::new(), Vec::new()], Vec::new());
        let mut log =
            Self { path: path.to_owned(), file: None, limits, size: 0, partial, out, keeps_carriage_returns: false };
        log.reopen()?;
        Ok(log)
    }

    /// Reopens the log path, for use after the file was moved away.
    pub(crate) fn reopen(&mut self) -> io::Result<()> {
        let file = OpenOptions::new().create(true).append(true).mode(0o640).open(&self.path)?;
        self.size = file.metadata()?.len();
        self.file = Some(file);
        Ok(())
    }

    /// Renames the current file, deletes the oldest ones and opens a new one.
    fn rotate(&mut self) -> io::Result<()> {
        let (Some(dir), Some(name)) = (self.path.parent(), self.path.file_name()) else { return Ok(()) };
        let prefix = format!("{}.", name.to_string_lossy());
        let mut numbers: Vec<u64> = std::fs::read_dir(dir)?
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.strip_prefix(&prefix)?.parse().ok())
            .collect();
        numbers.sort_unstable();
        let next = numbers.last().map_or(1, |last| last + 1);
        let rotated_path = |number: u64| dir.join(format!("{prefix}{number}"));
        match std::fs::rename(&self.path, rotated_path(next)) {
            // An earlier rotation renamed the file but failed to create a new one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        for old in numbers.into_iter().filter(|number| number + self.limits.files <= next + 1) {
            let _ = std::fs::remove_file(rotated_path(old));
        }
        self.reopen()
    }

    /// Logs container output. `stream` is 0 for stdout and 1 for stderr.
    pub(crate) fn write(&mut self, stream: usize, bytes: &[u8], now: i64) {
        let head = line_prefix(stream, now);
        let ending: &[u8] = if self.keeps_carriage_returns { b"" } else { b"\r" };
        for chunk in bytes.split_inclusive(|&byte| byte == b'\n') {
            let (text, ends) = chunk.strip_suffix(b"\n").map_or((chunk, false), |text| (text, true));
            let partial = &mut self.partial[stream];
            if ends && partial.is_empty() && text.len() <= MAX_LINE_BYTES {
                push_line(&mut self.out, &head, without_ending(text, ending), true);
            } else {
                partial.extend_from_slice(text);
                let mut rest = partial.as_slice();
                while let Some((text, more)) =
                    rest.split_at_checked(MAX_LINE_BYTES).filter(|(_, more)| !more.is_empty())
                {
                    push_line(&mut self.out, &head, text, false);
                    rest = more;
                }
                let done = partial.len() - rest.len();
                if ends {
                    push_line(&mut self.out, &head, without_ending(rest, ending), true);
                    partial.clear();
                } else {
                    partial.drain(..done);
                }
            }
            if self.out.len() >= FLUSH_THRESHOLD {
                self.flush();
            }
        }
        self.flush();
    }

    /// Writes the unterminated last line of a closed stream.
    pub(crate) fn finish(&mut self, stream: usize, now: i64) {
        let rest = std::mem::take(&mut self.partial[stream]);
        if !rest.is_empty() {
            push_line(&mut self.out, &line_prefix(stream, now), &rest, false);
            self.flush();
        }
    }

    /// Writes the buffer to the file. Errors are ignored: a full disk drops log lines but does not stop containers.
    fn flush(&mut self) {
        if self.out.is_empty() {
            return;
        }
        if self.size >= self.limits.size {
            // If rotation fails, keep appending to the current file.
            let _ = self.rotate();
        }
        if let Some(file) = &mut self.file {
            let _ = file.write_all(&self.out);
            self.size += self.out.len() as u64;
        }
        self.out.clear();
    }
}

/// Returns the timestamp and stream prefix of a log line.
fn line_prefix(stream: usize, now: i64) -> String {
    format!("{} {} ", rfc3339(now), if stream == 0 { "stdout" } else { "stderr" })
}

fn without_ending<'a>(text: &'a [u8], ending: &[u8]) -> &'a [u8] {
    text.strip_suffix(ending).unwrap_or(text)
}

fn push_line(out: &mut Vec<u8>, head: &str, text: &[u8], is_complete: bool) {
    out.extend_from_slice(head.as_bytes());
    out.extend_from_slice(if is_complete { b"F " } else { b"P " });
    out.extend_from_slice(text);
    out.push(b'\n');
}

/// Formats Unix nanoseconds as RFC 3339 in UTC, with nine fractional digits.
fn rfc3339(nanos: i64) -> String {
    let (seconds, nanos) = (nanos.div_euclid(1_000_000_000), nanos.rem_euclid(1_000_000_000));
    let (days, second) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
    // Days to a civil date: Howard Hinnant's algorithm, years starting in March.
    let shifted = days + 719_468;
    let (era, day_of_era) = (shifted.div_euclid(146_097), shifted.rem_euclid(146_097));
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{nanos:09}Z", second / 3600, second / 60 % 60, second % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_rfc3339() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000000000Z");
        assert_eq!(rfc3339(1_709_164_799_000_000_001), "2024-02-28T23:59:59.000000001Z");
        assert_eq!(rfc3339(1_709_164_800_000_000_000), "2024-02-29T00:00:00.000000000Z");
        assert_eq!(rfc3339(1_790_164_812_345_678_901), "2026-09-23T12:00:12.345678901Z");
    }

    #[test]
    fn lines_are_tagged_full_or_partial() {
        let path = std::env::temp_dir().join(format!("corten-shim-log-{}", std::process::id()));
        let mut log = Log::open(&path, LogLimits::default()).expect("opens");
        log.write(0, b"one\ntw", 0);
        log.write(1, b"err\n", 0);
        log.write(0, b"o\n", 0);
        log.write(0, &[b'x'; MAX_LINE_BYTES + 3], 0);
        log.finish(0, 0);
        let text = std::fs::read_to_string(&path).expect("reads");
        std::fs::remove_file(&path).expect("removed");
        let lines: Vec<String> = text.lines().map(|line| line[31..].chars().take(12).collect()).collect();
        assert_eq!(lines, ["stdout F one", "stderr F err", "stdout F two", "stdout P xxx", "stdout P xxx"]);
    }

    #[test]
    fn full_files_are_rotated_and_the_oldest_deleted() {
        let dir = std::env::temp_dir().join(format!("corten-shim-rotation-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("created");
        let mut log = Log::open(&dir.join("0.log"), LogLimits { size: 100, files: 3 }).expect("opens");
        for number in 0..12 {
            log.write(0, format!("line {number:02}\n").as_bytes(), 0);
        }
        let mut files: Vec<(String, Vec<String>)> = std::fs::read_dir(&dir)
            .expect("reads")
            .flatten()
            .map(|entry| {
                let text = std::fs::read_to_string(entry.path()).expect("reads");
                let lines = text.lines().filter_map(|line| line.rsplit(' ').next().map(str::to_owned)).collect();
                (entry.file_name().to_string_lossy().into_owned(), lines)
            })
            .collect();
        files.sort();
        std::fs::remove_dir_all(&dir).expect("removed");
        let shown: Vec<String> = files.iter().map(|(name, lines)| format!("{name}: {}", lines.join(" "))).collect();
        // A line has 47 bytes: three fill a file.
        assert_eq!(shown, ["0.log: 09 10 11", "0.log.2: 03 04 05", "0.log.3: 06 07 08"]);
    }
}
