//! Background volume operations that may outlast their caller: CSI calls, network mounts and attachments.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// How long a pod worker waits before reporting the step that is still pending.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Description of what an operation is currently waiting for, used in messages.
#[derive(Clone)]
pub(super) struct Step(Arc<Mutex<&'static str>>);

impl Step {
    pub(super) fn new(what: &'static str) -> Self {
        Self(Arc::new(Mutex::new(what)))
    }

    pub(super) fn set(&self, what: &'static str) {
        *self.0.lock() = what;
    }

    fn get(&self) -> &'static str {
        *self.0.lock()
    }
}

/// Pod UID and the volume's path in the pod directory.
pub(super) type Key = (String, PathBuf);

struct Operation {
    task: AbortOnDropHandle<()>,
    done: watch::Receiver<Option<Result<(), String>>>,
    step: Step,
}

/// Volume operations in progress.
#[derive(Default)]
pub(super) struct PendingOperations(Mutex<HashMap<Key, Operation>>);

impl PendingOperations {
    /// Waits for the operation with this key, starting it unless it is already running. On timeout this returns an
    /// error but the operation continues: a later call gets its result, and `on_late_result` is called when it
    /// finishes.
    pub(super) async fn wait(
        &self,
        key: Key,
        step: Step,
        work: BoxFuture<'static, Result<(), String>>,
        on_late_result: impl FnOnce() + Send + 'static,
    ) -> Result<(), String> {
        let (mut done, step) = {
            let mut operations = self.0.lock();
            let operation = operations.entry(key.clone()).or_insert_with(|| start(step, work, on_late_result));
            (operation.done.clone(), operation.step.clone())
        };
        let waited = tokio::time::timeout(WAIT_TIMEOUT, done.wait_for(Option::is_some)).await;
        let result = match waited {
            Ok(Ok(result)) => result.clone().unwrap_or(Ok(())),
            Ok(Err(_)) => Err("the operation was aborted".to_owned()),
            Err(_) => return Err(format!("still waiting for {} after {WAIT_TIMEOUT:?}", step.get())),
        };
        self.0.lock().remove(&key);
        result
    }

    /// Aborts all operations of a pod. Requests already sent to drivers or servers continue there.
    pub(super) async fn stop(&self, uid: &str) {
        let operations: Vec<Operation> =
            self.0.lock().extract_if(|(pod_uid, _), _| pod_uid == uid).map(|(_, operation)| operation).collect();
        for operation in operations {
            operation.task.abort();
            let _ = operation.task.await;
        }
    }
}

fn start(
    step: Step,
    work: BoxFuture<'static, Result<(), String>>,
    on_late_result: impl FnOnce() + Send + 'static,
) -> Operation {
    let (sender, done) = watch::channel(None);
    let task = tokio::spawn(async move {
        sender.send_replace(Some(work.await));
        // One receiver is stored in the map; if it is the only one, no caller is waiting.
        if sender.receiver_count() == 1 {
            on_late_result();
        }
    });
    Operation { task: AbortOnDropHandle::new(task), done, step }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_operation_continues_and_a_later_call_gets_its_result() {
        let (operations, began, late) =
            (PendingOperations::default(), Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let wait = |uid: &str, seconds: u64, result: Result<(), String>| {
            let (began, late) = (Arc::clone(&began), Arc::clone(&late));
            let work = async move {
                began.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                result
            };
            let late = move || {
                late.fetch_add(1, Ordering::Relaxed);
            };
            operations.wait((uid.to_owned(), PathBuf::from("v")), Step::new("the server"), work.boxed(), late)
        };
        assert_eq!(wait("quick", 1, Err("no".to_owned())).await, Err("no".to_owned()));
        assert_eq!(wait("quick", 1, Ok(())).await, Ok(()), "the operation was restarted");
        assert_eq!(late.load(Ordering::Relaxed), 0);
        let slow = wait("slow", 15, Ok(())).await;
        assert_eq!(slow, Err("still waiting for the server after 10s".to_owned()));
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(late.load(Ordering::Relaxed), 1, "the late result is signalled");
        assert_eq!(wait("slow", 99, Err("not asked".to_owned())).await, Ok(()));
        assert_eq!(began.load(Ordering::Relaxed), 3);
        let _ = wait("gone", 15, Ok(())).await;
        operations.stop("gone").await;
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(late.load(Ordering::Relaxed), 1, "a stopped operation is not signalled");
    }
}
