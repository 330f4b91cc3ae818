//! Scheduling priorities of the store's threads.

use thread_priority::unix::{
    NormalThreadSchedulePolicy, RealtimeThreadSchedulePolicy, ThreadSchedulePolicy, set_thread_priority_and_policy,
    thread_native_id,
};
use thread_priority::{ThreadPriority, ThreadPriorityValue};

/// Gives this thread real-time priority. All writers wait for it and it mostly sleeps; under normal scheduling on a
/// busy host it wakes a tick late (4 ms measured) after each sync. Without permission for this, commits are slower
/// under load.
pub(super) fn set_realtime_priority() {
    let priority = ThreadPriorityValue::try_from(1).map(ThreadPriority::Crossplatform).unwrap_or(ThreadPriority::Min);
    let policy = ThreadSchedulePolicy::Realtime(RealtimeThreadSchedulePolicy::RoundRobin);
    if let Err(error) = set_thread_priority_and_policy(thread_native_id(), priority, policy) {
        tracing::debug!(?error, "cannot set real-time priority for the write-ahead log thread");
    }
}

/// Resets this thread to normal scheduling; it inherits the real-time policy of its parent.
pub(super) fn set_normal_priority() {
    let policy = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Other);
    if let Err(error) = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, policy) {
        tracing::debug!(?error, "cannot reset the scheduling policy of the checkpoint thread");
    }
    // `ThreadPriority::Min` is the lowest priority of that policy; restore the default nice value for this thread only.
    if let Err(error) = rustix::process::setpriority_process(None, 0) {
        tracing::debug!(?error, "cannot reset the nice value of the checkpoint thread");
    }
}
