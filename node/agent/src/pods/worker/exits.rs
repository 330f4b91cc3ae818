//! Handles the exit of a container or of the whole sandbox.

use std::path::PathBuf;

use corten_api::pod_options::PodOptions;
use kube::ResourceExt;

use super::{SIGKILL, UNKNOWN_EXIT_CODE, Worker};
use crate::api_pod::{ContainerKind, container_named, containers};
use crate::files;
use crate::pods::adopt::adopt_missed;
use crate::pods::model::{Sandbox, restarts_all};
use crate::pods::status::reason_of;
use crate::pods::termination;
use crate::ports::{Exit, PodState, PortError};

impl Worker {
    pub(super) fn on_exit(&mut self, id: &str, exit: Exit) {
        let slots = &mut self.observed.slots;
        let Some((name, slot)) =
            slots.iter_mut().find(|(_, slot)| slot.newest.as_ref().is_some_and(|newest| newest.id == id))
        else {
            return;
        };
        if slot.exit().is_some() {
            return;
        }
        self.hooks.remove(id);
        let name = name.clone();
        tracing::debug!(container = name, code = exit.code, "container exited");
        let listed = container_named(&self.pod, &name);
        if let Some((kind, _)) = &listed {
            self.shared.lookup.metrics().count_exit(*kind, exit.code, reason_of(&exit));
        }
        let outdated =
            listed.as_ref().is_some_and(|(_, container)| slot.restart_reason(&self.pod, container).is_some());
        let restart_all = listed.as_ref().is_some_and(|(_, container)| restarts_all(container, exit.code));
        let is_ephemeral = listed.is_some_and(|(kind, _)| kind == ContainerKind::Ephemeral);
        // A container that exits with 0 on its stop signal has not finished.
        let is_interrupted = slot.stopping.is_some() && PodOptions::of(&self.pod).finish.is_some();
        slot.record_exit(exit);
        slot.force_restart |= is_interrupted;
        if outdated || (self.observed.restarting_all && !is_ephemeral) {
            // The agent stopped it.
            slot.delay = None;
            slot.force_restart = true;
        }
        self.observed.restarting_all |= restart_all && self.observed.stop.is_none();
        self.read_termination_message(&name);
    }

    /// Reads the termination message of an exited container.
    pub(super) fn read_termination_message(&mut self, name: &str) {
        let Some(container) = self.container(name) else { return };
        let Some(slot) = self.observed.slots.get_mut(name).filter(|slot| slot.termination.message.is_none()) else {
            return;
        };
        let Some(newest) = slot.newest.clone().filter(|newest| newest.exit.is_some()) else { return };
        let (log, file) = self.attempt_files(name, newest.attempt);
        let message = termination::message(&container, &newest, &file, &log);
        if let Some(slot) = self.observed.slots.get_mut(name) {
            slot.termination.message = message;
        }
    }

    /// Returns the paths of an attempt's log and termination message.
    pub(super) fn attempt_files(&self, name: &str, attempt: u32) -> (PathBuf, PathBuf) {
        let log = self.log_dir(name).join(format!("{attempt}.log"));
        (log, files::termination_log(&self.shared.config.pod_dir(&self.uid), name, attempt))
    }

    /// Handles a lost sandbox: all containers have exited with an unknown status.
    pub(super) fn on_sandbox_lost(&mut self) {
        let now = self.now();
        for slot in self.observed.slots.values_mut().filter(|slot| slot.is_running()) {
            slot.record_exit(Exit { code: UNKNOWN_EXIT_CODE, signal: SIGKILL, oom_killed: false, at: now });
        }
        for slot in self.observed.slots.values_mut().filter(|slot| slot.newest.is_some()) {
            slot.stale = true;
            if slot.exit().is_some_and(|exit| exit.code == 0) {
                slot.delay = None;
            }
        }
        self.observed.sandbox = Sandbox::Failed { until: now };
        self.observed.limits = None;
        self.reattach_network = true;
        self.events.normal(None, "SandboxChanged", "Pod sandbox changed, it will be killed and re-created.");
    }

    /// Makes the worker and the runtime agree on what runs in a sandbox. Creating a sandbox replaces a lost one, and the
    /// event of that loss may then come late or never.
    pub(super) async fn reconcile_containers(&mut self, sandbox: &PodState) -> Result<(), PortError> {
        if sandbox.containers.is_empty() && self.observed.any_running() {
            self.on_sandbox_lost();
        }
        adopt_missed(&mut self.observed, &self.pod, sandbox, self.shared.config.clock.now());
        for container in sandbox.containers.iter().filter(|container| container.exit.is_none()) {
            // It would hold the ports of its replacement.
            if self.observed.slots.get(&container.name).is_some_and(|slot| slot.exit().is_some()) {
                self.shared.config.runtime.kill(&self.uid, &container.id).await?;
            }
        }
        Ok(())
    }

    /// Marks all containers, which have exited, for a restart regardless of their restart policies.
    pub(super) fn restart_all(&mut self) {
        self.observed.restarting_all = false;
        for (kind, container) in self.pod.spec.iter().flat_map(containers) {
            let slot = self.observed.slots.get_mut(&container.name).filter(|_| kind != ContainerKind::Ephemeral);
            if let Some(slot) = slot.filter(|slot| slot.newest.is_some()) {
                slot.stale = true;
                slot.force_restart = true;
            }
        }
    }

    pub(super) fn record_backoff_events(&mut self) {
        let now = self.now();
        for (name, slot) in &self.observed.slots {
            let waits = slot.restart_at().is_some_and(|until| until > now) && self.observed.stop_deadline().is_none();
            let Some(attempt) = slot.newest.as_ref().map(|newest| newest.attempt).filter(|_| waits) else { continue };
            if self.backoff_reported.insert(name.clone(), attempt) != Some(attempt) {
                let pod = format!("{}_{}({})", self.pod.name_any(), self.pod.namespace().unwrap_or_default(), self.uid);
                let message = format!("Back-off restarting failed container {name} in pod {pod}");
                self.events.warning(Some(name), "BackOff", message);
            }
        }
    }
}
