//! Counters of pod starts, container starts and container exits.

use std::collections::BTreeMap;

use corten_base::metrics::{Exposition, MetricType};

use super::Metrics;
use crate::api_pod::ContainerKind;

/// The counters. All labels come from small sets, so their number is bounded.
#[derive(Default)]
pub(super) struct Lifecycle {
    pods: Starts,
    user_namespaced_pods: Starts,
    /// By container type.
    containers: BTreeMap<&'static str, u64>,
    /// By container type and reason.
    container_errors: BTreeMap<(&'static str, &'static str), u64>,
    /// By container type, exit code and reason.
    exits: BTreeMap<(&'static str, i32, &'static str), u64>,
}

#[derive(Default)]
struct Starts {
    attempts: u64,
    errors: u64,
}

impl Metrics {
    /// Counts an attempt to create a sandbox.
    pub(crate) fn count_pod_start(&self, has_user_namespace: bool, has_failed: bool) {
        let Lifecycle { pods, user_namespaced_pods, .. } = &mut self.0.lock().lifecycle;
        for starts in [pods].into_iter().chain(has_user_namespace.then_some(user_namespaced_pods)) {
            starts.attempts += 1;
            starts.errors += u64::from(has_failed);
        }
    }

    /// Counts an attempt to start a container, with the reason if it failed.
    pub(crate) fn count_container_start(&self, kind: ContainerKind, error: Option<&'static str>) {
        let lifecycle = &mut self.0.lock().lifecycle;
        *lifecycle.containers.entry(container_type(kind)).or_default() += 1;
        if let Some(reason) = error {
            *lifecycle.container_errors.entry((container_type(kind), reason)).or_default() += 1;
        }
    }

    /// Counts the exit of a container.
    pub(crate) fn count_exit(&self, kind: ContainerKind, code: i32, reason: &'static str) {
        *self.0.lock().lifecycle.exits.entry((container_type(kind), code, reason)).or_default() += 1;
    }
}

impl Lifecycle {
    pub(super) fn collect(&self, out: &mut Exposition) {
        for (name, what, starts) in [
            ("pods", "pod sandboxes", &self.pods),
            ("user_namespaced_pods", "pod sandboxes with a user namespace", &self.user_namespaced_pods),
        ] {
            let help = format!("Number of attempts to create {what}");
            out.family(&format!("kubelet_started_{name}_total"), MetricType::Counter, &help);
            out.count(&[], starts.attempts);
            let help = format!("Number of failures to create {what}");
            out.family(&format!("kubelet_started_{name}_errors_total"), MetricType::Counter, &help);
            out.count(&[], starts.errors);
        }
        out.family("kubelet_started_containers_total", MetricType::Counter, "Number of attempts to start containers");
        for (kind, count) in &self.containers {
            out.count(&[("container_type", kind)], *count);
        }
        out.family("kubelet_started_containers_errors_total", MetricType::Counter, "Number of failed container starts");
        for ((kind, reason), count) in &self.container_errors {
            out.count(&[("code", reason), ("container_type", kind)], *count);
        }
        out.family("kubelet_terminated_containers_total", MetricType::Counter, "Number of container exits");
        for ((kind, code, reason), count) in &self.exits {
            out.count(&[("container_type", kind), ("exit_code", &code.to_string()), ("reason", reason)], *count);
        }
    }
}

fn container_type(kind: ContainerKind) -> &'static str {
    match kind {
        ContainerKind::Init | ContainerKind::Sidecar => "init_container",
        ContainerKind::Main => "container",
        ContainerKind::Ephemeral => "ephemeral_container",
    }
}
