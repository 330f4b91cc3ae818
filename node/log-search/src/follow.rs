//! Reads the lines that are written after a snapshot, including those of later pods and attempts.
//!
//! A follower holds positions and no open files, so a slow client neither uses memory nor keeps deleted files on disk.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use corten_base::Timestamp;
use corten_log_query::{Context, Line, Pattern, Query, Record};
use tokio::sync::watch;

use crate::backlog::{Snapshot, unreadable};
use crate::catalog::Catalog;
use crate::context::{self, Place, Progress};
use crate::entry;
use crate::files::{BLOCK_BYTES, Log, MAX_ENTRY_BYTES, Position};
use crate::join::{Joined, Joiner};
use crate::notify::Notifier;
use crate::pod::Pod;

/// A batch ends with the pod at which it has read this much.
const BATCH_BYTES: usize = 1 << 20;

/// The state of one live query.
pub(crate) struct Follower {
    catalog: Arc<Catalog>,
    query: Arc<Query>,
    pattern: Pattern,
    pods: HashMap<u64, FollowedPod>,
    /// The pods that may have unread lines.
    queue: VecDeque<u64>,
    notifier: Notifier,
    changes: watch::Receiver<()>,
    /// A time just before `pods` was selected.
    refreshed: Timestamp,
}

struct FollowedPod {
    pod: Arc<Pod>,
    /// Earlier lines are skipped.
    since: Timestamp,
    /// By container and attempt.
    cursors: HashMap<(String, u32), Cursor>,
    has_failed: bool,
}

#[derive(Default)]
struct Cursor {
    position: Position,
    joiner: Joiner,
    progress: Progress,
    /// The last line that was read.
    latest: Option<Position>,
    /// The container has exited, and everything is read.
    is_finished: bool,
}

/// The output of one [`Follower::read`].
struct Batch<'a> {
    query: &'a Query,
    pattern: &'a Pattern,
    lines: Vec<Line>,
    errors: Vec<Record>,
    bytes_read: usize,
}

impl Follower {
    /// Continues where `snapshot` ends. It was taken of `pods`, which were selected just after `started`.
    pub(crate) fn new(
        catalog: Arc<Catalog>,
        query: Arc<Query>,
        pattern: Pattern,
        pods: Vec<Arc<Pod>>,
        snapshot: Snapshot,
        started: Timestamp,
    ) -> Self {
        let since = query.since.unwrap_or(Timestamp::MIN);
        let queue = pods.iter().filter(|pod| pod.live_dir.is_some()).map(|pod| pod.id).collect();
        let mut pods: HashMap<_, _> = pods.into_iter().map(|pod| (pod.id, FollowedPod::new(pod, since))).collect();
        for (index, (log, position)) in snapshot.logs.into_iter().enumerate() {
            let progress = snapshot.progress.get(&index).copied().unwrap_or_default();
            if let Some(followed) = pods.get_mut(&log.pod.id) {
                followed
                    .cursors
                    .insert((log.container, log.attempt), Cursor { position, progress, ..Cursor::default() });
            }
        }
        let changes = catalog.changes();
        Self { catalog, query, pattern, pods, queue, notifier: Notifier::new(), changes, refreshed: started }
    }

    /// Whether [`Follower::read`] has more to do.
    pub(crate) fn has_unread(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Waits until there may be more to read.
    pub(crate) async fn wait(&mut self) {
        let has_unread = self.has_unread();
        let written = tokio::select! {
            // Pods that write without pause must not keep the others from being noticed.
            biased;
            written = self.notifier.changed() => written,
            _ = self.changes.changed() => Some(Vec::new()),
            () = std::future::ready(()), if has_unread => Some(Vec::new()),
        };
        let live = || self.pods.values().filter(|followed| followed.pod.live_dir.is_some());
        for id in written.unwrap_or_else(|| live().map(|followed| followed.pod.id).collect()) {
            enqueue(&mut self.queue, id);
        }
    }

    /// Returns the next matches, in the order of their times unless that would part them from their context. Blocks.
    pub(crate) fn read(&mut self, now: Timestamp) -> Vec<Record> {
        self.refresh(now);
        let mut batch =
            Batch { query: &self.query, pattern: &self.pattern, lines: Vec::new(), errors: Vec::new(), bytes_read: 0 };
        while batch.bytes_read < BATCH_BYTES
            && let Some(id) = self.queue.pop_front()
        {
            let Some(followed) = self.pods.get_mut(&id) else { continue };
            // Before reading, so that no write falls in between.
            followed.pod.live_dir.iter().for_each(|dir| self.notifier.watch(id, dir));
            match followed.read(&self.query.container, &mut batch) {
                Ok(true) => self.queue.push_back(id),
                Err(error) if !std::mem::replace(&mut followed.has_failed, true) => {
                    batch.errors.push(unreadable(&followed.pod, &error));
                }
                _ => {}
            }
        }
        if !self.query.has_context() {
            batch.lines.sort_by_key(|line| line.time);
        }
        batch.errors.into_iter().chain(batch.lines.into_iter().map(Record::Line)).collect()
    }

    /// Adds, updates and removes pods.
    fn refresh(&mut self, now: Timestamp) {
        self.changes.mark_unchanged();
        // A pod whose labels have just changed to match does not replay its past.
        let since = self.query.since.map_or(self.refreshed, |since| since.max(self.refreshed));
        let mut known = std::mem::take(&mut self.pods);
        for pod in self.catalog.select(&self.query) {
            let followed = known.remove(&pod.id);
            if followed.as_ref().is_none_or(|followed| !Arc::ptr_eq(&followed.pod, &pod)) {
                enqueue(&mut self.queue, pod.id);
            }
            let followed = followed.unwrap_or_else(|| FollowedPod::new(Arc::clone(&pod), since));
            self.pods.insert(pod.id, FollowedPod { pod, ..followed });
        }
        self.refreshed = now;
    }
}

fn enqueue(queue: &mut VecDeque<u64>, id: u64) {
    if !queue.contains(&id) {
        queue.push_back(id);
    }
}

impl FollowedPod {
    fn new(pod: Arc<Pod>, since: Timestamp) -> Self {
        Self { pod, since, cursors: HashMap::new(), has_failed: false }
    }

    /// Reads one block of each container. Returns whether there may be more.
    fn read(&mut self, container: &str, batch: &mut Batch<'_>) -> io::Result<bool> {
        let logs = Log::list(&self.pod, container)?;
        self.cursors.retain(|(name, attempt), cursor| {
            !cursor.is_finished || logs.iter().any(|log| log.attempt == *attempt && log.container == *name)
        });
        let mut has_more = false;
        for attempts in logs.chunk_by(|a, b| a.container == b.container) {
            for log in attempts {
                let cursor = self.cursors.entry((log.container.clone(), log.attempt)).or_default();
                // Later attempts wait, which keeps a container's lines in order.
                if !cursor.is_finished && cursor.read(log, self.since, batch)? {
                    has_more = true;
                    break;
                }
            }
        }
        Ok(has_more)
    }
}

impl Cursor {
    /// Reads one block, or moves to the next file. Returns whether there may be more.
    fn read(&mut self, log: &Log, since: Timestamp, batch: &mut Batch<'_>) -> io::Result<bool> {
        // It was listed before this read, so the current file was complete by then.
        let next_file = log.files.range(self.position.file + 1..).next().copied();
        let file = log.open(self.position.file)?;
        let start = self.position;
        let block = match &file {
            Some(file) => read_block(file, &mut self.position.offset)?,
            None => Vec::new(),
        };
        batch.bytes_read += block.len();
        let mut lines = Vec::new();
        for (offset, entry) in entry::all(&block) {
            self.joiner.push(entry, Position { offset: start.offset + offset as u64, ..start }, &mut lines);
        }
        self.select(&lines, log, since, batch)?;
        match next_file {
            _ if !block.is_empty() => return Ok(true),
            Some(number) => {
                if self.position.file > 0 && (file.is_none() || number > self.position.file + 1) {
                    let (namespace, name) = (&log.pod.info.namespace, &log.pod.info.name);
                    let message =
                        format!("lines of pod {namespace}/{name} were rotated away before they could be sent");
                    batch.errors.push(Record::error("", message));
                }
                self.position = Position { file: number, offset: 0 };
                return Ok(true);
            }
            None if log.pod.has_exited(&log.container, log.attempt) => {
                let lines = self.joiner.finish();
                self.select(&lines, log, since, batch)?;
                self.is_finished = true;
            }
            None => {}
        }
        Ok(false)
    }

    /// Adds the matches and their context to the batch.
    fn select(&mut self, lines: &[Joined], log: &Log, since: Timestamp, batch: &mut Batch<'_>) -> io::Result<()> {
        for joined in lines.iter().filter(|line| line.time >= since) {
            let at = joined.position;
            let previous = self.progress.last;
            let is_adjacent = self.latest.replace(at).is_some_and(|latest| Some(latest) == previous);
            if batch.pattern.matches(&joined.text) {
                let line = log.line(joined.time, joined.stream, &joined.text);
                if batch.query.has_context() && !is_adjacent {
                    let place = Place { at, previous, next: None, after_previous: 0, end: at };
                    let group = context::surround(log, batch.query, place, line)?;
                    batch.bytes_read += group.lines.iter().map(Line::size).sum::<usize>();
                    batch.lines.extend(group.lines);
                } else {
                    batch.lines.push(Line { adjacent: batch.query.has_context(), ..line });
                }
                self.progress = Progress { last: Some(at), pending: batch.query.after_context };
            } else if let Some(pending) = self.progress.pending.checked_sub(1) {
                batch.lines.push(context::line(log, joined, Context::After));
                self.progress = Progress { last: Some(at), pending };
            }
        }
        Ok(())
    }
}

/// Reads complete entries at `offset`, and advances it. The result is empty at the end of the file.
fn read_block(file: &std::fs::File, offset: &mut u64) -> io::Result<Vec<u8>> {
    let available = usize::try_from(file.metadata()?.len().saturating_sub(*offset)).unwrap_or(usize::MAX);
    let mut size = BLOCK_BYTES;
    loop {
        let mut block = vec![0; size.min(available)];
        file.read_exact_at(&mut block, *offset)?;
        match memchr::memrchr(b'\n', &block) {
            Some(last) => block.truncate(last + 1),
            None if size >= available => block.clear(),
            // Part of an oversized entry, which is skipped.
            None if size >= MAX_ENTRY_BYTES => {}
            None => {
                size *= 2;
                continue;
            }
        }
        *offset += block.len() as u64;
        return Ok(block);
    }
}
