//! Keeps expensive computations, such as CEL expressions, from stalling the runtime's other tasks.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};

const SLOW: Duration = Duration::from_millis(10);
/// After this many fast runs in a row, work runs inline again, which is cheaper.
const FAST_RUNS: u32 = 64;

/// Runs one kind of work outside the runtime's workers while it has recently been slow.
#[derive(Default)]
pub(crate) struct Offload {
    remaining: AtomicU32,
}

impl Offload {
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let was_slow =
            self.remaining.try_update(Ordering::Relaxed, Ordering::Relaxed, |runs| runs.checked_sub(1)).is_ok();
        let started = Instant::now();
        let result = if was_slow && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            tokio::task::block_in_place(work)
        } else {
            work()
        };
        if started.elapsed() > SLOW {
            self.remaining.store(FAST_RUNS, Ordering::Relaxed);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_once_the_work_was_slow() {
        let task = tokio::spawn(async {
            let offload = Offload::default();
            offload.run(|| std::thread::sleep(SLOW * 2));
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            offload.run(|| receiver.recv_timeout(Duration::from_secs(30)))
        });
        assert_eq!(task.await.expect("no panic"), Ok(()));
    }
}
