//! Allocation of devices and exclusive CPUs to a pod.

use std::time::Duration;

use super::super::admission::Rejection;
use super::super::images::next_delay;
use super::super::model::{Sandbox, final_phase};
use super::Worker;
use crate::allocation_error::AllocationError;
use crate::api_pod::is_terminal;

/// Retry interval for resources that are about to be released.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REASON: &str = "UnexpectedAdmissionError";

/// How to proceed after an allocation error, with its message.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// Retry shortly.
    Wait,
    /// Retry with backoff.
    BackOff(String),
    /// Continue without the resource.
    Continue(String),
    /// Fail the pod, so that its controller creates a replacement.
    Reject(String),
}

fn outcome(error: AllocationError, has_run: bool, is_running: bool) -> Outcome {
    match error {
        AllocationError::Transient => Outcome::Wait,
        // Shared CPUs are better than terminating a running pod.
        AllocationError::Cpus(why) if is_running => Outcome::Continue(why),
        // It was admitted before, and its devices may return.
        AllocationError::Devices(why) if has_run => Outcome::BackOff(why),
        AllocationError::Devices(why) | AllocationError::DevicesLost(why) | AllocationError::Cpus(why) => {
            Outcome::Reject(why)
        }
    }
}

impl Worker {
    /// Allocates devices and CPUs. Returns whether the pod can proceed; otherwise it is retried or rejected.
    pub(super) async fn allocate(&mut self) -> bool {
        let has_run = self.observed.slots.values().any(|slot| slot.newest.is_some());
        let is_running = self.observed.any_running();
        let Err(error) = self.try_allocate(is_running).await else { return true };
        match outcome(error, has_run, is_running) {
            Outcome::Wait => self.observed.sandbox = Sandbox::Failed { until: self.now() + RETRY_INTERVAL },
            Outcome::BackOff(why) => {
                let delay = next_delay(self.sandbox_delay);
                self.sandbox_delay = Some(delay);
                self.observed.sandbox = Sandbox::Failed { until: self.now() + delay };
                self.events.warning(None, REASON, why);
            }
            Outcome::Continue(why) => {
                self.events.warning(None, REASON, format!("{why}: the pod uses the shared CPU pool"));
                return true;
            }
            Outcome::Reject(why) => {
                // Upstream's message.
                let message = format!("Allocate failed due to {why}, which is unexpected");
                self.events.warning(None, REASON, message.clone());
                self.observed.rejection = Some(Rejection { reason: REASON.to_owned(), message });
            }
        }
        false
    }

    async fn try_allocate(&self, is_running: bool) -> Result<(), AllocationError> {
        let needs_nothing = |uid: &str| {
            let pod = self.shared.desired_pods().into_iter().find(|pod| pod.metadata.uid.as_deref() == Some(uid));
            // A pod deleted from the API server may still be terminating here.
            pod.is_none_or(|pod| is_terminal(&pod))
        };
        self.shared.devices.allocate(&self.pod, is_running, needs_nothing).await?;
        self.shared.cpus.allocate(&self.pod, needs_nothing)
    }

    /// Releases a terminated pod's devices and CPUs. Other pods may need them as soon as its termination is visible.
    pub(super) fn release_resources(&self) {
        if final_phase(&self.pod, &self.observed).is_some() && !self.observed.any_running() {
            self.shared.devices.retain(|uid| uid != self.uid);
            self.shared.cpus.retain(|uid| uid != self.uid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_errors_lead_to_retry_fallback_or_rejection() {
        let why = || "why".to_owned();
        let (new, has_run, runs) = ((false, false), (true, false), (true, true));
        for (error, past, expected) in [
            (AllocationError::Transient, new, Outcome::Wait),
            (AllocationError::Transient, runs, Outcome::Wait),
            (AllocationError::Devices(why()), new, Outcome::Reject(why())),
            (AllocationError::Devices(why()), has_run, Outcome::BackOff(why())),
            (AllocationError::Devices(why()), runs, Outcome::BackOff(why())),
            (AllocationError::DevicesLost(why()), has_run, Outcome::Reject(why())),
            (AllocationError::Cpus(why()), new, Outcome::Reject(why())),
            (AllocationError::Cpus(why()), has_run, Outcome::Reject(why())),
            (AllocationError::Cpus(why()), runs, Outcome::Continue(why())),
        ] {
            let shown = format!("{error:?} {past:?}");
            assert_eq!(outcome(error, past.0, past.1), expected, "{shown}");
        }
    }
}
