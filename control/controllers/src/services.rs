//! Service backends: the pods that a Service selects, and their ports.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use corten_api::IntOrString;
use corten_api::api::core::v1::{ObjectReference, Pod, Service, ServicePort, ServiceSpec};
use corten_api::ip_family::IpFamily;
use corten_api::meta::ObjectMeta;
use corten_api::well_known::{LISTENING_CONDITION, NOT_READY_FALLBACK_ANNOTATION};
use corten_base::Timestamp;
use corten_client::{Informer, Key, Queue, Selecting};
use kube::ResourceExt;

use crate::pods::{is_active, is_ready, is_terminal, ready_transition_time};

/// Annotation with the time of the pod change behind the last endpoints update. Clients use it to measure propagation
/// latency.
pub(crate) const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// An endpoint port: name, protocol, application protocol, number.
pub(crate) type Port = (String, String, Option<String>, i32);

/// A pod behind a service.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Backend {
    pub(crate) ip: String,
    pub(crate) node: Option<String>,
    pub(crate) hostname: Option<String>,
    pub(crate) ready: bool,
    pub(crate) serving: bool,
    pub(crate) terminating: bool,
    pub(crate) target: ObjectReference,
}

/// Enqueues a Service when it or a pod that it selects changes.
pub(crate) fn enqueue_services_on_change(queue: &Queue, services: &Informer<Service>, pods: &Informer<Pod>) {
    let service_queue = queue.clone();
    services.on_change(move |old, new| service_queue.add(Key::from_object(new.or(old).unwrap_or(&Service::default()))));
    let (pod_queue, service_cache) = (queue.clone(), services.clone());
    pods.on_change(move |old, new| {
        if let (Some(old), Some(new)) = (old, new)
            && endpoint_fields(old) == endpoint_fields(new)
        {
            return;
        }
        let services = [old, new].into_iter().flatten().flat_map(|pod| service_cache.selecting(&pod.metadata));
        services.for_each(|service| pod_queue.add(Key::from_object(&*service)));
    });
}

/// Returns the pod fields that endpoints depend on.
fn endpoint_fields(pod: &Pod) -> impl PartialEq + use<> {
    (
        pod.metadata.labels.clone(),
        pod.metadata.deletion_timestamp.clone(),
        IpFamily::ALL.map(|family| family.pod_ip(pod).map(str::to_owned)),
        is_ready(pod),
        is_terminal(pod),
        is_silent(pod),
    )
}

/// Returns the pods that a Service selects.
pub(crate) fn selected_pods(service: &Service, pods: &Informer<Pod>) -> Vec<Arc<Pod>> {
    let namespace = service.namespace().unwrap_or_default();
    service.selector().map(|selector| pods.labelled(&namespace, &selector)).unwrap_or_default()
}

/// Returns the backends of one family, grouped by ports and sorted by address. `None` if the Service has no selector or
/// is an ExternalName.
pub(crate) fn backends(
    service: &Service,
    family: IpFamily,
    pods: &[Arc<Pod>],
) -> Option<BTreeMap<Vec<Port>, Vec<Backend>>> {
    let spec = service.spec.as_ref()?;
    let selector = service.selector()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return None;
    }
    let mut groups: BTreeMap<Vec<Port>, Vec<Backend>> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| selector.matches_optional(pod.metadata.labels.as_ref()) && !is_terminal(pod)) {
        if let Some(backend) = backend(spec, service, family, pod) {
            groups.entry(ports(spec, pod)).or_default().push(backend);
        }
    }
    let has_fallback = service.annotations().get(NOT_READY_FALLBACK_ANNOTATION).is_some_and(|value| value == "true");
    if has_fallback && !groups.values().flatten().any(|backend| backend.serving) {
        let silent = pods.iter().filter(|pod| is_silent(pod) && !is_terminal(pod));
        let silent: HashSet<&str> = silent.filter_map(|pod| family.pod_ip(pod)).collect();
        groups
            .values_mut()
            .flatten()
            .for_each(|backend| backend.ready |= !backend.terminating && !silent.contains(&*backend.ip));
    }
    groups.values_mut().for_each(|group| group.sort_by(|left, right| left.ip.cmp(&right.ip)));
    Some(groups)
}

/// Whether a pod's node still waits for it to listen.
fn is_silent(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == LISTENING_CONDITION && condition.status == "False")
}

/// Returns the trigger time of an endpoints update: the earliest readiness transition among the pods whose address and
/// readiness are not yet in `published`. If nothing has been published, returns the Service's creation time.
pub(crate) fn trigger_time(
    service: &Service,
    family: IpFamily,
    pods: &[Arc<Pod>],
    published: Option<&HashSet<(&str, bool)>>,
) -> Option<Timestamp> {
    let Some(published) = published else { return service.metadata.creation_timestamp.as_ref().map(|time| time.0) };
    let is_new = |pod: &&Arc<Pod>| {
        family.pod_ip(pod).is_some_and(|address| is_active(pod) && !published.contains(&(address, is_ready(pod))))
    };
    pods.iter().filter(is_new).filter_map(|pod| ready_transition_time(pod)).min()
}

/// Sets or removes the trigger time annotation.
pub(crate) fn set_trigger_time(endpoints: &mut ObjectMeta, time: Option<Timestamp>) {
    let annotations = endpoints.annotations.get_or_insert_default();
    match time {
        Some(time) => annotations.insert(TRIGGER_TIME_ANNOTATION.to_owned(), time.to_string()),
        None => annotations.remove(TRIGGER_TIME_ANNOTATION),
    };
    endpoints.annotations.take_if(|annotations| annotations.is_empty());
}

fn backend(spec: &ServiceSpec, service: &Service, family: IpFamily, pod: &Pod) -> Option<Backend> {
    let ip = family.pod_ip(pod)?.to_owned();
    let pod_spec = pod.spec.as_ref()?;
    let serving = is_ready(pod);
    let terminating = pod.metadata.deletion_timestamp.is_some();
    let named = pod_spec.subdomain.as_deref() == service.metadata.name.as_deref();
    Some(Backend {
        ip,
        node: pod_spec.node_name.clone(),
        hostname: pod_spec.hostname.clone().filter(|name| named && !name.is_empty()),
        ready: spec.publish_not_ready_addresses == Some(true) || (serving && !terminating),
        serving,
        terminating,
        target: ObjectReference {
            kind: Some("Pod".to_owned()),
            namespace: pod.namespace(),
            name: Some(pod.name_any()),
            uid: pod.uid(),
            ..ObjectReference::default()
        },
    })
}

/// Resolves the Service's target ports for this pod, skipping named ports that the pod lacks.
fn ports(spec: &ServiceSpec, pod: &Pod) -> Vec<Port> {
    let number = |port: &ServicePort| match port.target_port.as_ref() {
        None => Some(port.port),
        Some(IntOrString::Int(number)) => Some(*number),
        Some(IntOrString::String(name)) => {
            let containers = pod.spec.iter().flat_map(|spec| {
                let sidecars =
                    spec.init_containers.iter().flatten().filter(|c| c.restart_policy.as_deref() == Some("Always"));
                spec.containers.iter().chain(sidecars)
            });
            let mut container_ports = containers.flat_map(|container| container.ports.iter().flatten());
            let found = container_ports.find(|candidate| {
                candidate.name.as_deref() == Some(name)
                    && candidate.protocol.as_deref().unwrap_or("TCP") == port.protocol.as_deref().unwrap_or("TCP")
            });
            found.map(|candidate| candidate.container_port)
        }
    };
    let all = spec.ports.iter().flatten();
    all.filter_map(|port| {
        let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        Some((port.name.clone().unwrap_or_default(), protocol, port.app_protocol.clone(), number(port)?))
    })
    .collect()
}
