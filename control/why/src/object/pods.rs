//! The summary that is kept of every pod. Most pods of a large cluster are healthy, and nothing more is kept of them.

use std::borrow::Cow;
use std::fmt::Write;
use std::net::Ipv4Addr;

use corten_api::IntOrString;
use jiff::Timestamp;
use serde::Deserialize;

use super::{Object, is_negative};

/// How long a past failure, such as a restart, is still reported.
pub(crate) const RECENT_SECONDS: i64 = 600;

#[derive(Default)]
pub(crate) struct PodSummary {
    /// When it became ready, if it is.
    pub(crate) ready_since: Option<Timestamp>,
    /// Whether it has succeeded or failed.
    pub(crate) is_finished: bool,
    pub(crate) node: String,
    pub(crate) address: Option<Ipv4Addr>,
    pub(crate) ports: Vec<Port>,
    /// The TCP ports to which its readiness probes connect. They are open while it is ready.
    pub(crate) probed_ports: Vec<i32>,
    /// The PersistentVolumeClaims that it uses.
    pub(crate) claims: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) container_port: i32,
    protocol: Option<String>,
}

impl Port {
    pub(crate) fn protocol(&self) -> &str {
        self.protocol.as_deref().unwrap_or("TCP")
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Spec<'a> {
    #[serde(borrow)]
    node_name: Cow<'a, str>,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
    volumes: Vec<Volume<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    ports: Vec<Port>,
    readiness_probe: Option<Probe>,
}

impl Container {
    fn probed_port(&self) -> Option<i32> {
        let handler = self.readiness_probe.as_ref()?.handler.as_ref().filter(|handler| handler.host.is_empty())?;
        match &handler.port {
            IntOrString::Int(number) => Some(*number),
            IntOrString::String(name) => Some(self.ports.iter().find(|port| port.name == *name)?.container_port),
        }
    }
}

#[derive(Deserialize)]
struct Probe {
    #[serde(rename = "httpGet", alias = "tcpSocket", alias = "grpc")]
    handler: Option<Handler>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Handler {
    host: String,
    port: IntOrString,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Volume<'a> {
    #[serde(borrow)]
    name: Cow<'a, str>,
    persistent_volume_claim: Option<Claim>,
    ephemeral: Option<serde::de::IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Claim {
    claim_name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Status<'a> {
    #[serde(borrow)]
    phase: Cow<'a, str>,
    #[serde(borrow, rename = "podIP")]
    pod_ip: Cow<'a, str>,
    reason: String,
    conditions: Vec<Condition<'a>>,
    container_statuses: Vec<ContainerStatus>,
    init_container_statuses: Vec<ContainerStatus>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Condition<'a> {
    #[serde(borrow)]
    r#type: Cow<'a, str>,
    #[serde(borrow)]
    status: Cow<'a, str>,
    #[serde(borrow)]
    last_transition_time: Option<&'a serde_json::value::RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ContainerStatus {
    state: State,
    last_state: State,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct State {
    waiting: Option<Detail>,
    terminated: Option<Detail>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Detail {
    reason: String,
    exit_code: i64,
    finished_at: Option<Timestamp>,
}

/// Fills in `pod.pod`. Returns `None` if the pod is healthy, and else a text that is equal for pods in the same state.
pub(super) fn summarize(pod: &mut Object, spec: Spec<'_>, status: &Status<'_>, now: Timestamp) -> Option<String> {
    let ready = status.conditions.iter().find(|condition| condition.r#type == "Ready" && condition.status == "True");
    let since = |ready: &Condition<'_>| ready.last_transition_time?.get().trim_matches('"').parse().ok();
    let claim = |volume: Volume<'_>| match (volume.persistent_volume_claim, volume.ephemeral) {
        (Some(claim), _) => Some(claim.claim_name),
        (None, ephemeral) => ephemeral.map(|_| format!("{}-{}", pod.name, volume.name)),
    };
    pod.pod = PodSummary {
        ready_since: ready.map(|ready| since(ready).unwrap_or(Timestamp::UNIX_EPOCH)),
        is_finished: status.phase == "Succeeded" || status.phase == "Failed",
        node: spec.node_name.to_string(),
        address: status.pod_ip.parse().ok(),
        probed_ports: spec.containers.iter().filter_map(Container::probed_port).collect(),
        ports: spec.containers.into_iter().chain(spec.init_containers).flat_map(|container| container.ports).collect(),
        claims: spec.volumes.into_iter().filter_map(claim).collect(),
    };
    let is_within =
        |time: Option<Timestamp>, seconds| time.is_some_and(|time| now.duration_since(time).as_secs() < seconds);
    let containers = || status.init_container_statuses.iter().chain(&status.container_statuses);
    let mut restarts = containers().filter_map(|container| container.last_state.terminated.as_ref());
    let has_bad_condition =
        status.conditions.iter().any(|condition| condition.status == "True" && is_negative(&condition.r#type));
    let is_stable =
        ready.is_some() && !has_bad_condition && !restarts.any(|exit| is_within(exit.finished_at, RECENT_SECONDS));
    if pod.deleted.is_none() && (is_stable || status.phase == "Succeeded") {
        return None;
    }
    let (is_new, is_deleted) = (is_within(pod.created, 60), pod.deleted.map(|time| is_within(Some(time), 60)));
    let mut state = format!("{} {} {} {is_new} {is_deleted:?}", status.phase, status.reason, ready.is_some());
    let mut has_own_cause = false;
    for container in containers() {
        let (current, last) = (&container.state, &container.last_state);
        for detail in [&current.waiting, &current.terminated, &last.terminated].into_iter().flatten() {
            has_own_cause |= !["ContainerCreating", "PodInitializing", "Completed"].contains(&detail.reason.as_str());
            let _ = write!(state, " {}{}", detail.reason, detail.exit_code);
        }
    }
    if !has_own_cause {
        state += &spec.node_name;
    }
    Some(state)
}
