//! Probe worker: runs one probe of one container periodically.

use std::sync::Arc;
use std::time::Duration;

use corten_api::IntOrString;
use corten_api::api::core::v1::{Container, HTTPGetAction, Pod, Probe};
use corten_base::pause;
use corten_client::reference;
use tokio::sync::{mpsc, watch};

use super::result::ProbeResult;
use super::thresholds::{Thresholds, WARM_UP};
use super::{ProbeContext, ProbeKind, ProbeUpdate, RunningContainer, exec, grpc, http, tcp};
use crate::env::expand;

/// Resolution of the jitter before the first run.
const JITTER_STEPS: u32 = 1000;
/// Maximum attempts for a probe that cannot be run, as upstream.
const MAX_ATTEMPTS: u32 = 3;
/// Time after which a probe that a backup's pause may have failed runs again.
const PAUSE_RETRY: Duration = Duration::from_millis(500);

pub(super) struct Prober {
    pub(super) context: ProbeContext,
    pub(super) updates: mpsc::UnboundedSender<ProbeUpdate>,
    pub(super) pod: Arc<Pod>,
    pub(super) spec: Container,
    pub(super) running: RunningContainer,
    pub(super) kind: ProbeKind,
    pub(super) probe: Probe,
    /// Whether the container has started. Set by the startup probe.
    pub(super) started: watch::Sender<bool>,
}

impl Prober {
    pub(super) async fn run(self) {
        if self.kind != ProbeKind::Startup && self.started.subscribe().wait_for(|started| *started).await.is_err() {
            return;
        }
        let mut thresholds = Thresholds::new(&self.probe);
        let jitter = u32::try_from(self.context.random.below(JITTER_STEPS as usize)).unwrap_or(0);
        let waited_for_start = self.spec.startup_probe.is_some() && !self.running.started;
        // No jitter after a startup probe: such containers do not all start probing at once.
        let jitter = if waited_for_start && self.kind != ProbeKind::Startup { 0 } else { jitter };
        tokio::time::sleep(thresholds.first_delay(self.age(), jitter, JITTER_STEPS)).await;
        loop {
            // Take the age before probing, because a probe that times out adds to it.
            let age = self.age();
            let start = self.context.clock.now();
            let result = self.probe_with_retries(thresholds.timeout).await;
            let has_failed = matches!(result, ProbeResult::Unhealthy(_) | ProbeResult::Unknown(_));
            if has_failed
                && self
                    .context
                    .pause_file
                    .as_ref()
                    .is_some_and(|file| pause::overlaps(file, start, self.context.clock.now()))
            {
                tokio::time::sleep(PAUSE_RETRY).await;
                continue;
            }
            self.context.counts.record(&self.pod, &self.spec.name, self.kind, &result);
            let healthy = match &result {
                ProbeResult::Healthy | ProbeResult::Warning(_) => true,
                ProbeResult::Unhealthy(_) => false,
                ProbeResult::Unknown(_) => {
                    if age >= WARM_UP {
                        self.record_event(&result);
                    }
                    tokio::time::sleep(thresholds.delay_after_unknown(age)).await;
                    continue;
                }
            };
            let outcome = thresholds.record(healthy, age);
            if outcome.record_event {
                self.record_event(&result);
            }
            if let Some(healthy) = outcome.new_state {
                let (container, id) = (self.running.name.clone(), self.running.id.clone());
                let update = ProbeUpdate { container, id, kind: self.kind, healthy };
                if self.updates.send(update).is_err() {
                    return;
                }
                match (self.kind, healthy) {
                    (ProbeKind::Startup, true) => {
                        self.started.send_replace(true);
                        return;
                    }
                    (ProbeKind::Startup | ProbeKind::Liveness, false) => return,
                    _ => {}
                }
            }
            tokio::time::sleep(outcome.next).await;
        }
    }

    fn age(&self) -> Duration {
        self.context.clock.since(self.running.started_at)
    }

    async fn probe_with_retries(&self, timeout: Duration) -> ProbeResult {
        let mut result = self.probe_once(timeout).await;
        for _ in 1..MAX_ATTEMPTS {
            if !matches!(result, ProbeResult::Unknown(_)) {
                break;
            }
            result = self.probe_once(timeout).await;
        }
        result
    }

    async fn probe_once(&self, timeout: Duration) -> ProbeResult {
        let pod_ip = || self.running.pod_ip.map(|ip| ip.to_string()).unwrap_or_default();
        let host =
            |configured: Option<&String>| configured.filter(|host| !host.is_empty()).cloned().unwrap_or_else(pod_ip);
        if let Some(action) = &self.probe.exec {
            let command = self.command(action.command.as_deref().unwrap_or_default());
            let uid = self.pod.metadata.uid.as_deref().unwrap_or_default();
            exec::run(&self.context.runtime, uid, &self.running.id, &command, timeout).await
        } else if let Some(action) = &self.probe.http_get {
            match target(action, &self.spec, host(action.host.as_ref())) {
                Ok(target) => http::run(&target, timeout).await,
                Err(error) => ProbeResult::Unknown(error),
            }
        } else if let Some(action) = &self.probe.tcp_socket {
            match resolve_port(&action.port, &self.spec) {
                Ok(port) => tcp::run(&host(action.host.as_ref()), port, timeout).await,
                Err(error) => ProbeResult::Unknown(error),
            }
        } else if let Some(action) = &self.probe.grpc {
            let service = action.service.as_deref().unwrap_or_default();
            match u16::try_from(action.port) {
                Ok(port) => grpc::run(&pod_ip(), port, service, timeout).await,
                Err(_) => ProbeResult::Unknown(format!("invalid port number: {}", action.port)),
            }
        } else {
            ProbeResult::Unknown(format!("missing probe handler for container {}", self.spec.name))
        }
    }

    /// Expands variable references in the command, using only literal `env` values from the spec.
    fn command(&self, command: &[String]) -> Vec<String> {
        let variables = self.spec.env.as_deref().unwrap_or_default();
        let value = |name: &str| {
            let variable = variables.iter().rfind(|variable| variable.name == name)?;
            Some(variable.value.clone().unwrap_or_default())
        };
        command.iter().map(|text| expand(text, value)).collect()
    }

    /// Records a warning event for any result other than success.
    fn record_event(&self, result: &ProbeResult) {
        let kind = self.kind.name();
        let (reason, message) = match result {
            ProbeResult::Healthy => return,
            ProbeResult::Warning(why) => ("ProbeWarning", format!("{kind} probe warning: {why}")),
            ProbeResult::Unhealthy(why) => ("Unhealthy", format!("{kind} probe failed: {why}")),
            ProbeResult::Unknown(why) => {
                ("Unhealthy", format!("{kind} probe errored and resulted in unknown state: {why}"))
            }
        };
        let mut object = reference(&*self.pod);
        let is_main = self
            .pod
            .spec
            .as_ref()
            .is_some_and(|spec| spec.containers.iter().any(|container| container.name == self.spec.name));
        let list = if is_main { "containers" } else { "initContainers" };
        object.field_path = Some(format!("spec.{list}{{{}}}", self.spec.name));
        self.context.recorder.warning(&self.context.clock, object, reason, message);
    }
}

/// Builds the request target of an `httpGet` action for `host`.
pub(super) fn target(action: &HTTPGetAction, container: &Container, host: String) -> Result<http::Target, String> {
    let path = escape_path(action.path.as_deref().unwrap_or_default());
    let path = if path.starts_with('/') { path } else { format!("/{path}") };
    let headers = action.http_headers.iter().flatten().map(|header| (header.name.clone(), header.value.clone()));
    Ok(http::Target {
        https: action.scheme.as_deref().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https")),
        host,
        port: resolve_port(&action.port, container)?,
        path,
        headers: headers.collect(),
    })
}

/// Percent-encodes the bytes that a request target cannot contain. Existing escapes are kept.
fn escape_path(path: &str) -> String {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"<>`".contains(&byte);
    path.bytes()
        .map(|byte| if is_allowed(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

/// Resolves a port number or a named container port.
pub(super) fn resolve_port(port: &IntOrString, container: &Container) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let named = container.ports.iter().flatten().find(|port| port.name.as_deref() == Some(name));
            match named {
                Some(port) => port.container_port,
                None => name.parse().map_err(|_| format!("port {name} not found"))?,
            }
        }
    };
    u16::try_from(number).ok().filter(|port| *port > 0).ok_or_else(|| format!("invalid port number: {number}"))
}
