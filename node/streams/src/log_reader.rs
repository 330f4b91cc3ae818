//! Reads CRI-format log files in rotation order, and follows them with inotify.
//!
//! A line is `<RFC 3339 time> <stdout|stderr> <F|P> <text>`; `P` marks a partial line. Source: CRI's logging format
//! (k8s.io/design-proposals-archive/node/kubelet-cri-logging.md).

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::mem::MaybeUninit;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::inotify;
use tokio::io::unix::AsyncFd;

use crate::fds;
use crate::log_files::{self, Next};

const CHUNK: u64 = 64 * 1024;
/// Initial number of bytes read from the end of a file to find its tail. Larger than any entry.
const TAIL_WINDOW: u64 = 64 * 1024;
/// Poll interval during rotation, between the rename of the old file and the creation of the new one.
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Poll interval for a file that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// One entry of a log.
#[derive(Clone, Copy, Debug)]
pub struct LogEntry<'a> {
    /// RFC 3339 time.
    pub time: &'a [u8],
    /// Whether it is from stderr.
    pub is_stderr: bool,
    /// Whether the next entry of its stream continues the line.
    pub is_partial: bool,
    /// The container's output, with its newline unless the entry is partial.
    pub text: &'a [u8],
}

impl<'a> LogEntry<'a> {
    /// Parses the result of [`LogReader::read`], skipping damaged entries.
    pub fn parse_all(entries: &'a [u8]) -> impl Iterator<Item = Self> {
        entries.split_inclusive(|&byte| byte == b'\n').filter_map(Self::parse)
    }

    fn parse(entry: &'a [u8]) -> Option<Self> {
        let mut fields = entry.splitn(4, |&byte| byte == b' ');
        let (time, stream, tag, text) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
        let is_partial = tag.starts_with(b"P");
        let text = text.strip_suffix(b"\n").filter(|_| is_partial).unwrap_or(text);
        Some(Self { time, is_stderr: stream == b"stderr", is_partial, text })
    }
}

/// A position in a log.
pub struct LogReader {
    path: PathBuf,
    file: File,
    /// The start of an entry that is being written.
    pending: Vec<u8>,
    watch: Option<Watch>,
}

impl LogReader {
    /// Opens a log at its start or at its last `tail` lines. `None` if it has no file.
    pub fn open(path: &Path, tail: Option<usize>) -> io::Result<Option<Self>> {
        Ok(open_at_start(path, tail)?.map(|file| Self {
            path: path.to_owned(),
            file,
            pending: Vec::new(),
            watch: None,
        }))
    }

    /// Returns the next complete entries; `None` at the current end of the log.
    pub fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        while self.fill()? == 0 {
            match log_files::next(&self.path, &self.file)? {
                Next::Same => return Ok(None),
                // Entries may have been written just before the rotation.
                Next::Rotated(_) if self.fill()? > 0 => break,
                // The watch on the rotated file yields no more events.
                Next::Rotated(next) => (self.file, self.watch) = (next, None),
                Next::Pending => {
                    self.watch = None;
                    return Ok(None);
                }
            }
        }
        let complete = self.pending.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1);
        let rest = self.pending.split_off(complete);
        Ok(Some(std::mem::replace(&mut self.pending, rest)))
    }

    fn fill(&mut self) -> io::Result<usize> {
        self.file.by_ref().take(CHUNK).read_to_end(&mut self.pending)
    }

    /// Waits until there may be more to read.
    pub async fn changed(&mut self) -> io::Result<()> {
        if let Some(watch) = &mut self.watch {
            return watch.changed().await;
        }
        match Watch::new(&self.path) {
            // Returns at once, because something may have been written since the last read.
            Ok(watch) => self.watch = Some(watch),
            // Rotation is in progress; the new file will appear shortly.
            Err(error) if error.kind() == io::ErrorKind::NotFound => tokio::time::sleep(ROTATION_POLL_INTERVAL).await,
            // The inotify limit is reached.
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
        Ok(())
    }
}

/// Opens the first file to read, positioned at the start of the log or of its last `tail` lines.
fn open_at_start(log: &Path, tail: Option<usize>) -> io::Result<Option<File>> {
    let mut files = Vec::new();
    for path in log_files::list(log) {
        match File::open(path) {
            Ok(file) => files.push(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let Some(mut left) = tail else { return Ok(files.into_iter().next()) };
    let mut oldest = None;
    while let Some(mut file) = files.pop() {
        let starts_mid_line = files.last_mut().map_or(Ok(false), ends_mid_line)?;
        let (offset, found) = tail_offset(&mut file, left, starts_mid_line)?;
        file.seek(SeekFrom::Start(offset))?;
        oldest = Some(file);
        left -= found;
        if left == 0 {
            break;
        }
    }
    Ok(oldest)
}

/// Returns whether the file ends with a partial line, which the next file continues.
fn ends_mid_line(file: &mut File) -> io::Result<bool> {
    let start = file.metadata()?.len().saturating_sub(TAIL_WINDOW);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_WINDOW).read_to_end(&mut bytes)?;
    let last = bytes.split_inclusive(|&byte| byte == b'\n').next_back();
    Ok(last.and_then(LogEntry::parse).is_some_and(|entry| entry.is_partial))
}

/// Returns the offset of the last `lines` lines and the number of lines found, which may be fewer. `starts_mid_line`
/// means that the file starts with the rest of a partial line.
fn tail_offset(file: &mut File, lines: usize, starts_mid_line: bool) -> io::Result<(u64, usize)> {
    let size = file.metadata()?.len();
    if lines == 0 {
        return Ok((size, 0));
    }
    let mut window = TAIL_WINDOW;
    loop {
        let start = size.saturating_sub(window);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.by_ref().take(size - start).read_to_end(&mut bytes)?;
        let mut starts = Vec::new();
        let mut offset = 0;
        let mut complete = start == 0 && !starts_mid_line;
        for entry in bytes.split_inclusive(|&byte| byte == b'\n') {
            if complete {
                starts.push(start + offset as u64);
            }
            // The next entry starts a line if this one is not partial. The window's first entry may be truncated, so it
            // is ignored.
            complete = (start == 0 || offset > 0) && LogEntry::parse(entry).is_some_and(|entry| !entry.is_partial);
            offset += entry.len();
        }
        if starts.len() >= lines {
            return Ok((starts[starts.len() - lines], lines));
        }
        if start == 0 {
            return Ok((0, starts.len()));
        }
        window *= 4;
    }
}

/// inotify watch that fires when a file is written to or renamed.
struct Watch(AsyncFd<std::os::fd::OwnedFd>);

impl Watch {
    fn new(path: &Path) -> io::Result<Self> {
        let fd = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC)?;
        inotify::add_watch(&fd, path, inotify::WatchFlags::MODIFY | inotify::WatchFlags::MOVE_SELF)?;
        Ok(Self(fds::register(fd)?))
    }

    async fn changed(&mut self) -> io::Result<()> {
        let mut guard = self.0.readable().await?;
        let mut space = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(guard.get_inner(), &mut space);
        // Drain the queue: one wake-up covers all pending events.
        while events.next().is_ok() {}
        guard.clear_ready();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const LOG: &str = "\
2026-11-24T02:00:00.000000001Z stdout F one\n\
2026-11-24T02:00:01.000000001Z stdout P tw\n\
2026-11-24T02:00:01.000000002Z stdout F o\n\
2026-11-24T02:00:02.000000001Z stderr F three\n";

    #[test]
    fn tail_counts_lines_not_partial_entries() {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(LOG.as_bytes()).expect("written");
        for (lines, want) in
            [(0, ""), (1, "three\n"), (2, "two\nthree\n"), (3, "one\ntwo\nthree\n"), (9, "one\ntwo\nthree\n")]
        {
            let (offset, found) = tail_offset(&mut file, lines, false).expect("readable");
            assert_eq!(found, lines.min(3));
            let offset = usize::try_from(offset).expect("small");
            let out: Vec<u8> =
                LogEntry::parse_all(&LOG.as_bytes()[offset..]).flat_map(|entry| entry.text).copied().collect();
            assert_eq!(String::from_utf8_lossy(&out), want, "{lines}");
        }
    }

    #[test]
    fn tail_spans_rotated_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("0.log");
        for (name, lines) in [("0.log.1", 1..4), ("0.log.2", 4..6), ("0.log", 6..8)] {
            let text: String = lines.map(|line| format!("2026-11-24T02:00:00Z stdout F {line}\n")).collect();
            std::fs::write(dir.path().join(name), text).expect("written");
        }
        for (tail, first) in [(None, "1\n"), (Some(1), "7\n"), (Some(3), "5\n"), (Some(6), "2\n"), (Some(99), "1\n")] {
            let mut text = String::new();
            open_at_start(&log, tail).expect("readable").expect("a file").read_to_string(&mut text).expect("read");
            assert!(text.lines().next().is_some_and(|line| format!("{line}\n").ends_with(first)), "{tail:?}: {text}");
        }
        assert!(open_at_start(&dir.path().join("1.log"), None).expect("readable").is_none());
    }

    #[test]
    fn tail_starts_at_a_line_boundary_across_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("0.log");
        let entry = |tag: &str, text: &str| format!("2026-11-24T02:00:00Z stdout {tag} {text}\n");
        let border = entry("P", "tw");
        let long = entry("P", &"x".repeat(16 << 10)).repeat(9) + &entry("F", "x");
        std::fs::write(dir.path().join("0.log.1"), entry("F", "one") + &border).expect("written");
        std::fs::write(&log, entry("F", "o") + &long).expect("written");
        for (tail, want) in [(1, long), (2, border.clone()), (3, entry("F", "one") + &border)] {
            let mut text = String::new();
            open_at_start(&log, Some(tail))
                .expect("readable")
                .expect("a file")
                .read_to_string(&mut text)
                .expect("read");
            assert!(text == want, "{tail}: {} bytes", text.len());
        }
    }

    #[test]
    fn the_tail_of_a_large_file_is_found_from_its_end() {
        let mut file = tempfile::tempfile().expect("a file");
        for number in 0..20_000 {
            writeln!(file, "2026-11-24T02:00:00.000000001Z stdout F line {number}").expect("written");
        }
        let (offset, _) = tail_offset(&mut file, 5000, false).expect("readable");
        file.seek(SeekFrom::Start(offset)).expect("sought");
        let mut rest = String::new();
        file.read_to_string(&mut rest).expect("read");
        assert_eq!(rest.lines().count(), 5000);
        assert!(rest.starts_with("2026-11-24T02:00:00.000000001Z stdout F line 15000\n"));
    }
}
