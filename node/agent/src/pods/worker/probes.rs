//! Keeps the probes of running containers going, and acts on their results.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Container, Pod};
use corten_api::pod_options::PodOptions;
use tokio_util::task::AbortOnDropHandle;

use super::{Message, Worker};
use crate::api_pod::{containers, grace_of};
use crate::config::Config;
use crate::probes::{ProbeKind, ProbeUpdate, RunningContainer, listening};

/// After this time, a pod that awaits its listener counts as listening.
const LISTENER_TIMEOUT: Duration = Duration::from_secs(60);

impl Worker {
    pub(super) fn sync_probes(&mut self) {
        let running: Vec<RunningContainer> = self
            .observed
            .slots
            .iter()
            .filter(|(_, slot)| slot.is_up())
            .filter_map(|(name, slot)| {
                let newest = slot.newest.as_ref()?;
                Some(RunningContainer {
                    name: name.clone(),
                    id: newest.id.clone(),
                    started_at: newest.started_at,
                    started: slot.started,
                    terminating: slot.stopping.is_some() || self.observed.stop.is_some(),
                    pod_ip: self.observed.ips.first().copied(),
                })
            })
            .collect();
        self.probes.sync(&self.pod, &running);
        self.await_listener(running.first());
        for container in running.iter().filter(|container| !self.observed.slots[&container.name].ready) {
            self.probes.ready_after(container, || {
                let ports = awaited_ports(&self.shared.config, &self.pod);
                let (network, uid) = (Arc::clone(&self.shared.config.network), self.uid.clone());
                async move { listening::wait_for_listener(&*network, &uid, &ports).await }
            });
        }
    }

    /// Watches for the listener of a pod whose options ask for that, once for each attempt of its first container.
    fn await_listener(&mut self, container: Option<&RunningContainer>) {
        if self.listener.as_ref().map(|(id, _)| id) == container.map(|container| &container.id) {
            return;
        }
        self.observed.is_listening = false;
        self.listener = container.zip(PodOptions::of(&self.pod).await_listener).map(|(container, ports)| {
            let network = Arc::clone(&self.shared.config.network);
            let uid = self.uid.clone();
            let message = Message::Listening { id: container.id.clone() };
            let task = self.spawn(async move {
                listening::poll(&*network, &uid, &ports, LISTENER_TIMEOUT).await;
                message
            });
            (container.id.clone(), AbortOnDropHandle::new(task))
        });
    }

    /// Whether a container is ready as soon as it runs.
    pub(super) fn starts_ready(&self, container: &Container) -> bool {
        let is_regular = self.pod.spec.iter().flat_map(|spec| &spec.containers).any(|it| it.name == container.name);
        container.readiness_probe.is_none() && (!is_regular || awaited_ports(&self.shared.config, &self.pod).is_empty())
    }

    pub(super) fn on_probe_result(&mut self, verdict: ProbeUpdate) {
        let ProbeUpdate { container, id, kind, healthy } = verdict;
        tracing::debug!(container, ?kind, healthy, "probe result changed");
        let spec = self.pod.spec.clone().unwrap_or_default();
        let Some((_, container_spec)) = containers(&spec).find(|(_, candidate)| candidate.name == container) else {
            return;
        };
        let Some(slot) = self.observed.slots.get_mut(&container) else { return };
        if !slot.is_running() || slot.newest.as_ref().is_none_or(|newest| newest.id != id) {
            return;
        }
        let probe = match kind {
            ProbeKind::Readiness => {
                slot.ready = healthy;
                return;
            }
            ProbeKind::Startup if healthy => {
                slot.started = true;
                return;
            }
            ProbeKind::Liveness if healthy => return,
            ProbeKind::Startup => ("startup", &container_spec.startup_probe),
            ProbeKind::Liveness => ("liveness", &container_spec.liveness_probe),
        };
        if slot.stopping.is_none() {
            let seconds = probe.1.as_ref().and_then(|probe| probe.termination_grace_period_seconds);
            let grace = seconds.map_or_else(|| grace_of(&spec), |seconds| Duration::from_secs(seconds.unsigned_abs()));
            let policy = container_spec.restart_policy.as_deref().or(spec.restart_policy.as_deref());
            // It restarts even if it exits with 0.
            slot.force_restart = policy != Some("Never");
            let what = if slot.force_restart { ", will be restarted" } else { "" };
            let why = format!("Container {container} failed {} probe{what}", probe.0);
            self.stop_container(&container, self.now() + grace, &why);
        }
    }
}

fn awaited_ports(config: &Config, pod: &Pod) -> Vec<u16> {
    listening::awaited_ports(pod, &config.services.selecting(&pod.metadata))
}
