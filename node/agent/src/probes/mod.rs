//! Startup, liveness and readiness probes.
//!
//! Each probe of a running container has one task, which sleeps until the next run is due. It sends the pod worker an
//! update when the results reach a threshold and the probe's state changes.
//! - Liveness and readiness probes wait for the startup probe.
//! - A failed liveness or startup probe reports once and stops: its container is about to be killed.
//! - During a container's first second, probes are retried after 10, 20, 40… ms, so that the pod becomes Ready
//!   promptly.
//!
//! After an agent restart, the probe state of a long-running container is unknown, and its first probe is delayed by a
//! random fraction of the period. Until then the worker keeps the state recorded in the pod status.
//!
//! Lifecycle hooks (`hooks`) use the same handlers, but run once.

mod exec;
mod grpc;
pub(crate) mod hooks;
mod http;
pub(crate) mod listening;
mod metrics;
mod prober;
mod resolver;
mod result;
mod tcp;
mod thresholds;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::{Container, Pod, Probe};
use corten_base::{Clock, Random, Timestamp};
use corten_client::Recorder;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::ports::Runtime;
pub(crate) use metrics::ProbeMetrics;
use prober::Prober;

/// Probe type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ProbeKind {
    /// Checks whether the container has started.
    Startup,
    /// Checks whether the container must be restarted.
    Liveness,
    /// Checks whether the container can serve requests.
    Readiness,
}

impl ProbeKind {
    const ALL: [Self; 3] = [Self::Startup, Self::Liveness, Self::Readiness];

    fn probe_in(self, container: &Container) -> Option<&Probe> {
        match self {
            Self::Startup => container.startup_probe.as_ref(),
            Self::Liveness => container.liveness_probe.as_ref(),
            Self::Readiness => container.readiness_probe.as_ref(),
        }
    }

    /// Returns the capitalized name used in events and metrics.
    fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

/// State of a probe after applying its thresholds. Sent when first known and on every change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbeUpdate {
    /// Name of the container.
    pub(crate) container: String,
    /// Runtime container ID.
    pub(crate) id: String,
    /// Probe type.
    pub(crate) kind: ProbeKind,
    /// Whether the probe is passing.
    pub(crate) healthy: bool,
}

/// A running container to probe.
#[derive(Clone, Debug)]
pub(crate) struct RunningContainer {
    /// Container name in the pod spec.
    pub(crate) name: String,
    /// Runtime container ID.
    pub(crate) id: String,
    /// Start time.
    pub(crate) started_at: Timestamp,
    /// Whether the startup probe is known to have succeeded, for example before an agent restart.
    pub(crate) started: bool,
    /// Whether the container is terminating.
    pub(crate) terminating: bool,
    /// Pod IP; the node's address for host-network pods.
    pub(crate) pod_ip: Option<IpAddr>,
}

/// Dependencies shared by all probers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ProbeContext {
    /// Runs commands in containers.
    pub(crate) runtime: Arc<dyn Runtime>,
    /// Event recorder.
    pub(crate) recorder: Arc<Recorder>,
    /// Measures container age.
    pub(crate) clock: Clock,
    /// Source of jitter for first runs.
    pub(crate) random: Random,
    /// Probe result counters.
    pub(crate) counts: Arc<ProbeMetrics>,
    /// Where a backup records its pauses.
    pub(crate) pause_file: Option<std::path::PathBuf>,
}

/// Probe manager of one pod.
pub(crate) struct Probes {
    context: ProbeContext,
    updates: mpsc::UnboundedSender<ProbeUpdate>,
    /// Keyed by container ID.
    running: HashMap<String, ContainerProbes>,
}

/// Probe tasks of one container.
struct ContainerProbes {
    started: watch::Sender<bool>,
    tasks: HashMap<ProbeKind, AbortOnDropHandle<()>>,
}

impl Probes {
    /// Creates a manager with no running probes.
    pub(crate) fn new(context: ProbeContext, updates: mpsc::UnboundedSender<ProbeUpdate>) -> Self {
        Self { context, updates, running: HashMap::new() }
    }

    /// Reports a container that [`Self::sync`] knows as ready once `wait` ends, unless it has a readiness probe.
    pub(crate) fn ready_after<F>(&mut self, container: &RunningContainer, wait: impl FnOnce() -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Some(probes) = self.running.get_mut(&container.id) else { return };
        probes.tasks.entry(ProbeKind::Readiness).or_insert_with(|| {
            let RunningContainer { name, id, .. } = container.clone();
            let update = ProbeUpdate { container: name, id, kind: ProbeKind::Readiness, healthy: true };
            let (wait, updates) = (wait(), self.updates.clone());
            AbortOnDropHandle::new(tokio::spawn(async move {
                wait.await;
                let _ = updates.send(update);
            }))
        });
    }

    /// Starts and stops probe tasks to match `running`. Terminating containers keep only their readiness probe.
    pub(crate) fn sync(&mut self, pod: &Arc<Pod>, running: &[RunningContainer]) {
        self.running.retain(|id, _| running.iter().any(|container| container.id == *id));
        for container in running {
            let Some(spec) = container_named(pod, &container.name) else { continue };
            let probes = self.running.entry(container.id.clone()).or_insert_with(|| {
                let started = container.started || spec.startup_probe.is_none();
                let probers = |kind: ProbeKind| {
                    let probe = kind.probe_in(spec).filter(|_| !(kind == ProbeKind::Startup && started));
                    probe.map(|probe| (kind, probe.clone()))
                };
                let configured: Vec<(ProbeKind, Probe)> = ProbeKind::ALL.into_iter().filter_map(probers).collect();
                let sender = watch::Sender::new(started);
                let tasks = configured.into_iter().map(|(kind, probe)| {
                    let prober = Prober {
                        context: self.context.clone(),
                        updates: self.updates.clone(),
                        pod: Arc::clone(pod),
                        spec: spec.clone(),
                        running: container.clone(),
                        kind,
                        probe,
                        started: sender.clone(),
                    };
                    (kind, AbortOnDropHandle::new(tokio::spawn(prober.run())))
                });
                ContainerProbes { tasks: tasks.collect(), started: sender }
            });
            if container.started {
                probes.started.send_if_modified(|started| !std::mem::replace(started, true));
                probes.tasks.remove(&ProbeKind::Startup);
            }
            if container.terminating {
                probes.tasks.retain(|kind, _| *kind == ProbeKind::Readiness);
            }
        }
    }
}

/// Finds a regular container or sidecar by name. Other containers are not probed.
fn container_named<'a>(pod: &'a Pod, name: &str) -> Option<&'a Container> {
    let spec = pod.spec.as_ref()?;
    let sidecars = spec.init_containers.iter().flatten().filter(|container| crate::resources::is_sidecar(container));
    spec.containers.iter().chain(sidecars).find(|container| container.name == name)
}
