//! Conversion of this node's pods to CRI messages.

use std::sync::Arc;

use corten_agent::PodView;
use corten_agent::ports::{ContainerState, Interface, PodState, PodUsage, Usage};
use corten_api::api::core::v1::Pod;
use corten_base::Timestamp;
use corten_grpc::cri;
use corten_grpc::cri::{
    ContainerAttributes, ContainerMetadata, ContainerStats, ContainerStatus, CpuUsage, ImageSpec,
    LinuxPodSandboxStatus, MemoryUsage, Namespace, NamespaceMode, NamespaceOption, NetworkInterfaceUsage, NetworkUsage,
    PodIp, PodSandboxAttributes, PodSandboxMetadata, PodSandboxNetworkStatus, PodSandboxStatus, ProcessUsage,
    UInt64Value,
};

use crate::labels::{CONTAINER_NAME, Labels, POD_NAME, POD_NAMESPACE, POD_UID, labels};

/// CRI status of a pod and its containers, from which all responses are built.
#[derive(Clone, Debug, Default)]
pub(super) struct CriPodView {
    pub(super) status: PodSandboxStatus,
    pub(super) containers: Vec<ContainerStatus>,
}

impl CriPodView {
    pub(super) fn sandbox(&self) -> cri::PodSandbox {
        let status = self.status.clone();
        cri::PodSandbox {
            id: status.id,
            metadata: status.metadata,
            state: status.state,
            created_at: status.created_at,
            labels: status.labels,
            annotations: status.annotations,
            runtime_handler: status.runtime_handler,
        }
    }

    pub(super) fn container(&self, status: &ContainerStatus) -> cri::Container {
        let status = status.clone();
        cri::Container {
            id: status.id,
            pod_sandbox_id: self.status.id.clone(),
            metadata: status.metadata,
            image: status.image,
            image_ref: status.image_ref,
            state: status.state,
            created_at: status.created_at,
            labels: status.labels,
            annotations: status.annotations,
            image_id: status.image_id,
        }
    }

    pub(super) fn stats(&self, usage: &PodUsage, now: Timestamp) -> cri::PodSandboxStats {
        let measured =
            |container: &ContainerStatus| Some(container_stats(container, usage.containers.get(&container.id)?, now));
        let mut interfaces = usage.network.iter().map(interface);
        let linux = cri::LinuxPodSandboxStats {
            cpu: Some(cpu(&usage.total, now)),
            memory: Some(memory(&usage.total, now)),
            network: Some(NetworkUsage {
                timestamp: nanoseconds(now),
                default_interface: interfaces.next(),
                interfaces: interfaces.collect(),
            }),
            process: Some(ProcessUsage {
                timestamp: nanoseconds(now),
                process_count: Some(UInt64Value { value: usage.total.processes }),
            }),
            containers: self.containers.iter().filter_map(measured).collect(),
        };
        let PodSandboxStatus { id, metadata, labels, annotations, .. } = self.status.clone();
        let attributes = PodSandboxAttributes { id, metadata, labels, annotations };
        cri::PodSandboxStats { attributes: Some(attributes), linux: Some(linux) }
    }
}

pub(super) fn container_stats(container: &ContainerStatus, usage: &Usage, now: Timestamp) -> ContainerStats {
    let ContainerStatus { id, metadata, labels, annotations, .. } = container.clone();
    let attributes = ContainerAttributes { id, metadata, labels, annotations };
    let (cpu, memory) = (Some(cpu(usage, now)), Some(memory(usage, now)));
    ContainerStats { attributes: Some(attributes), cpu, memory, writable_layer: None }
}

/// One of the agent's pods: its runtime state, and the agent's view if the agent still tracks it.
pub(super) struct AgentPod<'a> {
    pub(super) state: &'a PodState,
    pub(super) view: Option<Arc<PodView>>,
}

impl AgentPod<'_> {
    pub(super) fn to_cri(&self) -> CriPodView {
        let ips = self.view.iter().flat_map(|view| view.ips.iter().map(ToString::to_string));
        let PodState { uid, namespace, name, .. } = self.state;
        let metadata =
            PodSandboxMetadata { name: name.clone(), uid: uid.clone(), namespace: namespace.clone(), attempt: 0 };
        let status = PodSandboxStatus {
            id: uid.clone(),
            metadata: Some(metadata),
            state: phase(!self.state.broken).into(),
            created_at: self.created_at(),
            network: Some(network(ips)),
            linux: Some(linux(self.namespaces())),
            labels: self.labels(),
            annotations: self.annotations(),
            runtime_handler: String::new(),
        };
        CriPodView {
            status,
            containers: self.state.containers.iter().map(|container| self.container(container)).collect(),
        }
    }

    fn pod(&self) -> Option<&Pod> {
        self.view.as_deref().map(|view| &*view.pod)
    }

    fn namespaces(&self) -> NamespaceOption {
        let spec = self.pod().and_then(|pod| pod.spec.as_ref());
        let mode = |of_node: bool| if of_node { NamespaceMode::Node } else { NamespaceMode::Pod }.into();
        let pid = match spec.map(|spec| (spec.host_pid, spec.share_process_namespace)) {
            Some((Some(true), _)) => NamespaceMode::Node,
            Some((_, Some(true))) => NamespaceMode::Pod,
            _ => NamespaceMode::Container,
        };
        NamespaceOption {
            network: mode(self.state.netns.is_none()),
            pid: pid.into(),
            ipc: mode(spec.and_then(|spec| spec.host_ipc) == Some(true)),
            ..NamespaceOption::default()
        }
    }

    fn standard_labels(&self) -> Labels {
        let PodState { uid, namespace, name, .. } = self.state;
        labels([(POD_NAME, name), (POD_NAMESPACE, namespace), (POD_UID, uid)])
    }

    fn labels(&self) -> Labels {
        let pod_labels = self.pod().and_then(|pod| pod.metadata.labels.clone()).unwrap_or_default();
        pod_labels.into_iter().chain(self.standard_labels()).collect()
    }

    fn annotations(&self) -> Labels {
        self.pod().and_then(|pod| pod.metadata.annotations.clone()).unwrap_or_default().into_iter().collect()
    }

    /// Returns the creation time in nanoseconds. Never 0, which means unset.
    fn created_at(&self) -> i64 {
        let started = self.pod().and_then(|pod| pod.status.as_ref()?.start_time.as_ref()).map(|time| time.0);
        let first = self.state.containers.iter().map(|container| container.started_at).min();
        started.or(first).map_or(1, nanoseconds).max(1)
    }

    fn container(&self, state: &ContainerState) -> ContainerStatus {
        let log = self.view.as_deref().and_then(|view| view.container(&state.name));
        let log = log.map(|view| view.log_dir.join(format!("{}.log", state.attempt)));
        // Callers in containers can reach the log directory, but not the link to it in the data directory.
        let log = log.map(|path| path.canonicalize().unwrap_or(path));
        let mut labels = self.standard_labels();
        labels.insert(CONTAINER_NAME.to_owned(), state.name.clone());
        ContainerStatus {
            metadata: Some(ContainerMetadata { name: state.name.clone(), attempt: state.attempt }),
            created_at: nanoseconds(state.started_at),
            image: Some(ImageSpec { image: state.image.clone(), ..ImageSpec::default() }),
            image_ref: state.image.clone(),
            image_id: state.image.clone(),
            labels,
            log_path: log.map(|path| path.to_string_lossy().into_owned()).unwrap_or_default(),
            ..process_status(state)
        }
    }
}

/// Returns the process-related status fields of a started container.
pub(super) fn process_status(container: &ContainerState) -> ContainerStatus {
    let user = container.user.clone().map(|user| cri::LinuxContainerUser {
        uid: user.uid.into(),
        gid: user.gid.into(),
        supplemental_groups: user.groups.into_iter().map(i64::from).collect(),
    });
    let exit = container.exit.as_ref();
    let reason = exit.map_or("", |exit| match (exit.oom_killed, exit.code) {
        (true, _) => "OOMKilled",
        (false, 0) => "Completed",
        (false, _) => "Error",
    });
    let state =
        if exit.is_some() { cri::ContainerState::ContainerExited } else { cri::ContainerState::ContainerRunning };
    ContainerStatus {
        id: container.id.clone(),
        state: state.into(),
        started_at: nanoseconds(container.started_at),
        finished_at: exit.map_or(0, |exit| nanoseconds(exit.at)),
        exit_code: exit.map_or(0, |exit| exit.code),
        reason: reason.to_owned(),
        user: user.map(|user| cri::ContainerUser { linux: Some(user) }),
        ..ContainerStatus::default()
    }
}

pub(super) fn phase(is_ready: bool) -> cri::PodSandboxState {
    if is_ready { cri::PodSandboxState::SandboxReady } else { cri::PodSandboxState::SandboxNotready }
}

pub(super) fn linux(options: NamespaceOption) -> LinuxPodSandboxStatus {
    LinuxPodSandboxStatus { namespaces: Some(Namespace { options: Some(options) }) }
}

pub(super) fn nanoseconds(at: Timestamp) -> i64 {
    i64::try_from(at.as_nanosecond()).unwrap_or(i64::MAX)
}

fn cpu(usage: &Usage, now: Timestamp) -> CpuUsage {
    let usage_core_nano_seconds = Some(UInt64Value { value: usage.cpu_nanos });
    CpuUsage { timestamp: nanoseconds(now), usage_core_nano_seconds, usage_nano_cores: None }
}

fn memory(usage: &Usage, now: Timestamp) -> MemoryUsage {
    let number = |value| Some(UInt64Value { value });
    MemoryUsage {
        timestamp: nanoseconds(now),
        working_set_bytes: number(usage.working_set),
        available_bytes: None,
        usage_bytes: number(usage.memory),
        rss_bytes: number(usage.rss),
        page_faults: number(usage.faults),
        major_page_faults: number(usage.major_faults),
    }
}

fn interface(stats: &Interface) -> NetworkInterfaceUsage {
    let number = |value| Some(UInt64Value { value });
    NetworkInterfaceUsage {
        name: stats.name.clone(),
        rx_bytes: number(stats.received[0]),
        rx_errors: number(stats.received[2]),
        tx_bytes: number(stats.sent[0]),
        tx_errors: number(stats.sent[2]),
    }
}

/// Returns whether `labels` contains every pair in `selector`.
pub(super) fn matches_labels(labels: &Labels, selector: &Labels) -> bool {
    selector.iter().all(|(name, value)| labels.get(name) == Some(value))
}

/// Returns the item with this ID or ID prefix; `None` if the prefix is ambiguous.
pub(super) fn by_prefix<T>(all: impl IntoIterator<Item = T>, prefix: &str, id: impl Fn(&T) -> &str) -> Option<T> {
    let mut found = None;
    let mut is_ambiguous = false;
    for item in all {
        if id(&item) == prefix {
            return Some(item);
        }
        if !prefix.is_empty() && id(&item).starts_with(prefix) {
            is_ambiguous = found.replace(item).is_some();
        }
    }
    found.filter(|_| !is_ambiguous)
}

/// Returns the network status of a pod. The first address is the primary one.
pub(super) fn network(mut ips: impl Iterator<Item = String>) -> PodSandboxNetworkStatus {
    PodSandboxNetworkStatus { ip: ips.next().unwrap_or_default(), additional_ips: ips.map(|ip| PodIp { ip }).collect() }
}

#[cfg(test)]
mod tests {
    use corten_agent::ports::Exit;

    use super::*;

    #[test]
    fn exact_id_matches_after_longer_ones() {
        assert_eq!(by_prefix(["a-10", "a-11", "a-1"], "a-1", |id| id), Some("a-1"));
    }

    #[test]
    fn unique_id_prefixes_match() {
        let find = |prefix: &str| by_prefix(["abc", "abd", "x"], prefix, |id| id);
        assert_eq!(["abc", "x", "abd"].map(find), [Some("abc"), Some("x"), Some("abd")]);
        assert_eq!(["ab", "", "y"].map(find), [None; 3]);
    }

    #[test]
    fn pod_unknown_to_the_agent_is_still_listed() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let container = ContainerState {
            id: "c1".to_owned(),
            name: "main".to_owned(),
            attempt: 2,
            image: "sha256:1".to_owned(),
            mounted: Vec::new(),
            pid: None,
            user: None,
            started_at: at(5),
            exit: Some(Exit { code: 137, signal: 9, oom_killed: true, at: at(9) }),
        };
        let state = PodState {
            uid: "u1".to_owned(),
            namespace: "demo".to_owned(),
            name: "web".to_owned(),
            netns: None,
            containers: vec![container],
            broken: true,
        };
        let view = AgentPod { state: &state, view: None }.to_cri();
        let sandbox = view.sandbox();
        assert_eq!((sandbox.id.as_str(), sandbox.created_at), ("u1", 5_000_000_000));
        assert_eq!(sandbox.state(), cri::PodSandboxState::SandboxNotready);
        assert!(matches_labels(&sandbox.labels, &labels([(POD_NAME, "web"), (POD_NAMESPACE, "demo")])));
        assert!(!matches_labels(&sandbox.labels, &labels([(POD_NAME, "other")])));
        let status = &view.containers[0];
        assert_eq!((status.state(), status.exit_code), (cri::ContainerState::ContainerExited, 137));
        assert_eq!((status.reason.as_str(), status.finished_at), ("OOMKilled", 9_000_000_000));
        assert_eq!(view.container(status).pod_sandbox_id, "u1");
    }
}
