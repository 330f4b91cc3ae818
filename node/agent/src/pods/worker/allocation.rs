//! Allocation of devices and exclusive CPUs to a pod.

use std::time::Duration;

use super::super::admission::Refusal;
use super::super::images::next_delay;
use super::super::is_over;
use super::super::model::{Sandbox, Slot, final_phase};
use super::Worker;
use crate::devices::Lack;

/// Retry interval for resources that are about to be released.
const AGAIN: Duration = Duration::from_millis(200);
const REASON: &str = "UnexpectedAdmissionError";

/// How to proceed after an allocation error, with its message.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// Retry shortly.
    Wait,
    /// Retry with backoff.
    BackOff(String),
    /// Continue without the resource.
    GoOn(String),
    /// Fail the pod, so that its controller creates a replacement.
    Refuse(String),
}

fn outcome(lack: Lack, has_run: bool, runs: bool) -> Outcome {
    match lack {
        Lack::Passing => Outcome::Wait,
        // Shared CPUs are better than terminating a running pod.
        Lack::Processors(why) if runs => Outcome::GoOn(why),
        // It was admitted before, and its devices may return.
        Lack::Devices(why) if has_run => Outcome::BackOff(why),
        Lack::Devices(why) | Lack::Loss(why) | Lack::Processors(why) => Outcome::Refuse(why),
    }
}

impl Worker {
    /// Allocates devices and CPUs. Returns whether the pod can proceed; otherwise it is retried or rejected.
    pub(super) async fn allocate(&mut self) -> bool {
        let has_run = self.observed.slots.values().any(|slot| slot.newest.is_some());
        let runs = self.observed.slots.values().any(Slot::is_running);
        let Err(lack) = self.try_allocate(runs).await else { return true };
        match outcome(lack, has_run, runs) {
            Outcome::Wait => self.observed.sandbox = Sandbox::Failed { until: self.now() + AGAIN },
            Outcome::BackOff(why) => {
                let delay = next_delay(self.sandbox_delay);
                self.sandbox_delay = Some(delay);
                self.observed.sandbox = Sandbox::Failed { until: self.now() + delay };
                self.events.warning(None, REASON, why);
            }
            Outcome::GoOn(why) => {
                self.events.warning(None, REASON, format!("{why}: the pod uses the shared CPU pool"));
                return true;
            }
            Outcome::Refuse(why) => {
                // Upstream's message.
                let message = format!("Allocate failed due to {why}, which is unexpected");
                self.events.warning(None, REASON, message.clone());
                self.observed.refusal = Some(Refusal { reason: REASON.to_owned(), message });
            }
        }
        false
    }

    async fn try_allocate(&self, runs: bool) -> Result<(), Lack> {
        let needs_nothing = |uid: &str| {
            let pod = self.shared.bound().into_iter().find(|pod| pod.metadata.uid.as_deref() == Some(uid));
            // A pod deleted from the API server may still be terminating here.
            pod.is_none_or(|pod| is_over(&pod))
        };
        self.shared.devices.allocate(&self.pod, runs, needs_nothing).await?;
        self.shared.cpus.allocate(&self.pod, needs_nothing)
    }

    /// Releases a terminated pod's devices and CPUs. Other pods may need them as soon as its termination is visible.
    pub(super) fn give_back(&self) {
        if final_phase(&self.pod, &self.observed).is_some() && !self.observed.slots.values().any(Slot::is_running) {
            self.shared.devices.retain(|uid| uid != self.uid);
            self.shared.cpus.retain(|uid| uid != self.uid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_goes_on_waits_or_fails() {
        let why = || "why".to_owned();
        let (new, has_run, runs) = ((false, false), (true, false), (true, true));
        for (lack, past, expected) in [
            (Lack::Passing, new, Outcome::Wait),
            (Lack::Passing, runs, Outcome::Wait),
            (Lack::Devices(why()), new, Outcome::Refuse(why())),
            (Lack::Devices(why()), has_run, Outcome::BackOff(why())),
            (Lack::Devices(why()), runs, Outcome::BackOff(why())),
            (Lack::Loss(why()), has_run, Outcome::Refuse(why())),
            (Lack::Processors(why()), new, Outcome::Refuse(why())),
            (Lack::Processors(why()), has_run, Outcome::Refuse(why())),
            (Lack::Processors(why()), runs, Outcome::GoOn(why())),
        ] {
            let shown = format!("{lack:?} {past:?}");
            assert_eq!(outcome(lack, past.0, past.1), expected, "{shown}");
        }
    }
}
