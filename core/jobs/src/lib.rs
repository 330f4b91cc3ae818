//! Runs background jobs. A job is one idempotent pass; the driver decides when to run it, retries it, gives it a span
//! and remembers its result.

use std::sync::Arc;
use std::time::Duration;

pub use async_trait::async_trait;
use corten_admin_api::jobs::{JobFailure, JobState, JobStatus};
use corten_base::{Backoff, Clock, Tasks};
use futures::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Instrument;

/// Passes fail briefly during every election and restart, so only a failure that lasts this long is a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);
const MAX_ERROR_CHARACTERS: usize = 1000;

/// A background job. Its pass can be dropped at any `await`, when the process stops or the server ceases to lead.
#[async_trait]
pub trait Job: Send + 'static {
    /// Brings the world in line with what it should be. After an error, the driver tries again.
    async fn pass(&mut self) -> anyhow::Result<Next>;

    /// Returns once an input has changed since the last return. It must be cancel-safe.
    async fn changed(&mut self) {
        std::future::pending::<()>().await;
    }

    /// Returns the delays after consecutive failures. A job whose pass is expensive chooses longer ones.
    fn backoff(&self) -> Backoff {
        Backoff::new(Duration::from_millis(200), 2, Duration::from_secs(5))
    }
}

/// When a job needs its next pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// After a change.
    OnChange,
    /// After a change or this delay, whichever comes first.
    After(Duration),
}

/// Where a job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunsOn {
    /// In every process that adds it.
    Each,
    /// On the server that leads. Two may briefly believe that they do, so the job's writes must be conditional.
    Leader,
}

/// The jobs of a process. Clones share them.
#[derive(Clone)]
pub struct Jobs {
    tasks: Tasks,
    clock: Clock,
    is_leader: watch::Sender<bool>,
    statuses: Arc<Mutex<Vec<JobStatus>>>,
}

impl Jobs {
    /// Creates a driver that runs its jobs as `tasks`. The process does not lead until [`Self::set_leader`] says so.
    #[must_use]
    pub fn new(tasks: Tasks, clock: Clock) -> Self {
        Self { tasks, clock, is_leader: watch::Sender::new(false), statuses: Arc::default() }
    }

    /// Starts a job. Its first pass begins at once, or when this server leads.
    pub fn add(&self, name: &'static str, runs_on: RunsOn, job: impl Job) {
        self.add_boxed(name, runs_on, Box::new(job));
    }

    /// Lists a component that has its own loop, and returns the function that sets its state.
    pub fn track(&self, name: &'static str) -> impl Fn(JobState) + Send + Sync + use<> {
        let entry = self.register(name);
        move |state| entry.update(|status| status.state = state)
    }

    /// Starts or stops the jobs of the leader.
    pub fn set_leader(&self, is_leader: bool) {
        self.is_leader.send_if_modified(|was_leader| std::mem::replace(was_leader, is_leader) != is_leader);
    }

    /// Returns the jobs by name.
    #[must_use]
    pub fn list(&self) -> Vec<JobStatus> {
        let mut statuses = self.statuses.lock().clone();
        statuses.sort_by(|a, b| a.name.cmp(&b.name));
        statuses
    }

    fn add_boxed(&self, name: &'static str, runs_on: RunsOn, mut job: Box<dyn Job>) {
        let (entry, mut is_leader) = (self.register(name), self.is_leader.subscribe());
        let is_due = move |is_leader: &bool| *is_leader || runs_on == RunsOn::Each;
        let terms = async move {
            while is_leader.wait_for(is_due).await.is_ok() {
                tokio::select! {
                    biased;
                    () = async { drop(is_leader.wait_for(|is_leader| !is_due(is_leader)).await) } => {}
                    () = entry.drive(&mut *job) => {}
                }
                entry.update(|status| status.state = JobState::Standby);
            }
        };
        self.tasks.spawn_until_stopped(name, terms.instrument(tracing::info_span!("job", name)));
    }

    fn register(&self, name: &str) -> Entry {
        let mut statuses = self.statuses.lock();
        let state = JobState::Standby;
        statuses.push(JobStatus { name: name.to_owned(), state, last_success: None, last_failure: None });
        Entry { jobs: self.clone(), index: statuses.len() - 1 }
    }
}

/// One job's place in the list.
struct Entry {
    jobs: Jobs,
    index: usize,
}

impl Entry {
    /// Runs passes until the future is dropped.
    async fn drive(&self, job: &mut dyn Job) {
        let mut failing: Option<Failing> = None;
        loop {
            if failing.is_none() {
                self.update(|status| status.state = JobState::Running);
            }
            let result = job.pass().await;
            let time = self.jobs.clock.now();
            let delay = match result {
                Ok(next) => {
                    if failing.take().is_some_and(|failing| failing.has_warned) {
                        tracing::info!("the job works again");
                    }
                    self.update(|status| (status.state, status.last_success) = (JobState::Waiting, Some(time)));
                    if let Next::After(delay) = next { Some(delay) } else { None }
                }
                Err(error) => {
                    let error: String = format!("{error:#}").chars().take(MAX_ERROR_CHARACTERS).collect();
                    let start = || Failing { since: Instant::now(), backoff: job.backoff(), has_warned: false };
                    let delay = failing.get_or_insert_with(start).count(&error);
                    let failure = Some(JobFailure { time, error });
                    self.update(|status| (status.state, status.last_failure) = (JobState::Retrying, failure));
                    Some(delay)
                }
            };
            tokio::select! {
                () = job.changed() => {}
                Some(()) = OptionFuture::from(delay.map(tokio::time::sleep)) => {}
            }
        }
    }

    fn update(&self, change: impl FnOnce(&mut JobStatus)) {
        change(&mut self.jobs.statuses.lock()[self.index]);
    }
}

/// A series of failed passes.
struct Failing {
    since: Instant,
    backoff: Backoff,
    has_warned: bool,
}

impl Failing {
    /// Logs another failure, and returns the delay until the next pass.
    fn count(&mut self, error: &str) -> Duration {
        if self.since.elapsed() >= WARN_AFTER && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(error, "the job keeps failing; retrying");
        } else {
            tracing::debug!(error, "the job has failed; retrying");
        }
        self.backoff.next_delay()
    }
}

#[cfg(test)]
mod tests;
