//! Searches the lines that were written before a query, on several threads. Blocks.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use corten_base::Timestamp;
use corten_log_query::{End, Line, Newest, Pattern, Query, Record};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::context::{self, Place, Progress};
use crate::files::{Log, Position};
use crate::pod::Pod;
use crate::scan::{Order, Scan};

const MAX_THREADS: usize = 4;

/// The logs that a query selects, each with the position at which the backlog ends and following begins.
#[derive(Default)]
pub(crate) struct Snapshot {
    /// Most recently written first, which raises the cutoff soonest.
    pub(crate) logs: Vec<(Log, Position)>,
    /// The end of the backlog's context, by index into `logs`.
    pub(crate) progress: HashMap<usize, Progress>,
    /// The first failure.
    failure: Mutex<Option<Record>>,
}

impl Snapshot {
    pub(crate) fn take(pods: &[Arc<Pod>], query: &Query) -> Self {
        let mut snapshot = Self::default();
        let mut logs = Vec::new();
        for pod in pods {
            let listed = Log::list(pod, &query.container).and_then(|list| {
                list.into_iter().try_for_each(|log| log.end().map(|(end, modified)| logs.push((modified, log, end))))
            });
            listed.unwrap_or_else(|error| snapshot.fail(pod, &error));
        }
        logs.sort_by_key(|(modified, ..)| Reverse(*modified));
        snapshot.logs = logs.into_iter().map(|(_, log, end)| (log, end)).collect();
        snapshot
    }

    /// Returns the newest matches, the first failure if there is one, and the end record.
    pub(crate) fn search(&mut self, query: &Query, pattern: &Pattern, cancel: &CancellationToken) -> Vec<Record> {
        let (newest, next) = (Mutex::new(Newest::new(query.limit)), AtomicUsize::new(0));
        let work = || {
            let (pattern, mut buffer) = (pattern.clone(), Vec::new());
            let (since, until) = (query.since.unwrap_or(Timestamp::MIN), query.until.unwrap_or(Timestamp::MAX));
            while query.limit > 0 && !cancel.is_cancelled() {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let Some((log, end)) = self.logs.get(index) else { break };
                let order = self.logs.len() - index;
                let scan = Scan {
                    log,
                    order,
                    pattern: &pattern,
                    since,
                    until,
                    newest: &newest,
                    cancel,
                    open_lines: [None, None],
                };
                scan.run(*end, &mut buffer).unwrap_or_else(|error| self.fail(&log.pod, &error));
            }
        };
        thread::scope(|scope| {
            let cores = thread::available_parallelism().map_or(1, NonZero::get);
            for _ in 1..cores.min(MAX_THREADS).min(self.logs.len()) {
                // If a thread cannot start, the others do its share.
                let _ = thread::Builder::new().name("log-search".to_owned()).spawn_scoped(scope, work);
            }
            work();
        });
        let mut newest = newest.into_inner();
        let mut truncated = newest.cutoff().is_some();
        if query.has_context() {
            newest = self.add_context(newest.into_lines().collect(), query, cancel);
            truncated |= newest.cutoff().is_some();
        }
        let lines = newest.into_lines().map(|(_, line)| Record::Line(line));
        lines.chain(self.failure.lock().take()).chain([Record::End { end: End { truncated } }]).collect()
    }

    /// A line near two matches goes with the later one, because the earlier one is the first to be dropped.
    fn add_context(&mut self, matches: Vec<(Order, Line)>, query: &Query, cancel: &CancellationToken) -> Newest<Order> {
        let mut taken = vec![BTreeSet::new(); self.logs.len()];
        for ((_, order, at), _) in &matches {
            taken[self.logs.len() - order].insert(*at);
        }
        let mut newest = Newest::new(query.limit);
        for (key @ (_, order, at), line) in matches.into_iter().rev() {
            if cancel.is_cancelled() || newest.cutoff().is_some() {
                break;
            }
            let index = self.logs.len() - order;
            let (log, end) = &self.logs[index];
            let previous = taken[index].range(..at).next_back().copied();
            let next = taken[index].range(at..).nth(1).copied();
            let place = Place { at, previous, next, after_previous: query.after_context, end: *end };
            let time = line.time;
            match context::surround(log, query, place, line) {
                Ok(group) => {
                    taken[index].insert(group.first);
                    self.progress.entry(index).or_insert(group.progress);
                    newest.push(time, key, || group.lines);
                }
                Err(error) => self.fail(&log.pod, &error),
            }
        }
        newest
    }

    fn fail(&self, pod: &Pod, error: &io::Error) {
        self.failure.lock().get_or_insert_with(|| unreadable(pod, error));
    }
}

/// Reports a pod whose logs cannot be read.
pub(crate) fn unreadable(pod: &Pod, error: &io::Error) -> Record {
    Record::error("", format!("cannot read the logs of pod {}/{}: {error}", pod.info.namespace, pod.info.name))
}
