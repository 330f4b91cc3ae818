use std::collections::VecDeque;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::*;

/// Returns prepared results, and then never ends a pass.
#[derive(Clone)]
struct Scripted {
    results: Arc<Mutex<VecDeque<Option<Next>>>>,
    start: Instant,
    /// The milliseconds at which passes began.
    passes: Arc<Mutex<Vec<u128>>>,
    input: Arc<Notify>,
}

#[async_trait]
impl Job for Scripted {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        self.passes.lock().push(self.start.elapsed().as_millis());
        let result = self.results.lock().pop_front();
        match result {
            Some(result) => result.ok_or_else(|| anyhow::anyhow!("the cause").context("it failed")),
            None => std::future::pending().await,
        }
    }

    async fn changed(&mut self) {
        self.input.notified().await;
    }
}

fn start(runs_on: RunsOn, results: &[Option<Next>]) -> (Jobs, Scripted) {
    let jobs = Jobs::new(Tasks::new(), Clock::system());
    let results = Arc::new(Mutex::new(results.iter().copied().collect()));
    let job = Scripted { results, start: Instant::now(), passes: Arc::default(), input: Arc::default() };
    jobs.add("test", runs_on, job.clone());
    (jobs, job)
}

#[tokio::test(start_paused = true)]
async fn failures_back_off_and_a_success_starts_over() {
    let later = Some(Next::After(Duration::from_secs(1)));
    let (jobs, job) = start(RunsOn::Each, &[None, None, later, None, Some(Next::OnChange)]);
    sleep(Duration::from_millis(300)).await;
    assert_eq!((jobs.list()[0].state, jobs.list()[0].last_success), (JobState::Retrying, None));

    sleep(Duration::from_millis(59_700)).await;
    let [status] = &jobs.list()[..] else { panic!() };
    assert!(status.state == JobState::Waiting && status.last_success.is_some());
    assert_eq!(status.last_failure.as_ref().unwrap().error, "it failed: the cause");

    job.input.notify_one();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(*job.passes.lock(), [0, 200, 600, 1600, 1800, 60_000]);
}

#[tokio::test(start_paused = true)]
async fn the_pass_of_a_leader_ends_with_its_term() {
    let (jobs, job) = start(RunsOn::Leader, &[]);
    let mut states = Vec::new();
    for is_leader in [false, true, true, false, true] {
        jobs.set_leader(is_leader);
        sleep(Duration::from_secs(1)).await;
        states.push(jobs.list()[0].state);
    }
    use JobState::{Running, Standby};
    assert_eq!(states, [Standby, Running, Running, Standby, Running]);
    assert_eq!(*job.passes.lock(), [1000, 4000]);
}
