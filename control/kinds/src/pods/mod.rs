//! Pod strategy.

mod app_armor;
mod columns;
mod containers;
mod defaults;
mod env;
mod label_keys;
mod options;
mod overlaps;
mod paths;
mod probes;
mod resize;
mod resources;
mod scheduling;
mod security;
mod status;
mod strict;
pub(crate) mod template;
mod update;
mod validate;
mod volumes;
mod warnings;

use corten_api::api::core::v1::{Pod, PodCondition, PodSpec, PodStatus};
use corten_api::field::FieldErrors;
use corten_api::meta::Time;
use corten_api::names::Names;
use corten_api::quantity::Quantity;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of, selector_value, value_at};
use crate::{ColumnHead, Deletion, ProxyTarget, Subresource, WriteContext};

pub(crate) use scheduling::validate_toleration;

pub(crate) struct Pods;

impl Kind for Pods {
    type Object = Pod;

    const NAMES: Names<'static> = Names { short: &["po"], categories: &["all"], ..names_of::<Pod>("pod") };
    const SUBRESOURCES: &'static [Subresource] = &[
        Subresource::Status,
        Subresource::Binding,
        Subresource::Eviction,
        Subresource::Log,
        Subresource::Exec,
        Subresource::Attach,
        Subresource::PortForward,
        Subresource::EphemeralContainers,
        Subresource::Resize,
        Subresource::Proxy,
    ];
    const PROXY_TARGET: Option<ProxyTarget> = Some(ProxyTarget::Pod);
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = columns::COLUMNS;
    const GENERATION: bool = true;
    const FIELDS: &'static [&'static str] = &[
        "spec.nodeName",
        "spec.host",
        "spec.restartPolicy",
        "spec.schedulerName",
        "spec.serviceAccountName",
        "spec.hostNetwork",
        "status.phase",
        "status.podIP",
        "status.podIPs",
        "status.nominatedNodeName",
    ];

    fn cells(pod: &Pod, now: Timestamp) -> Vec<Value> {
        columns::cells(pod, now)
    }

    fn completed(pod: &Pod) -> Option<(&'static str, &'static str)> {
        match pod.status.as_ref()?.phase.as_deref()? {
            "Succeeded" => Some(("Succeeded", "The pod has completed successfully.")),
            "Failed" => Some(("Failed", "The pod failed.")),
            _ => None,
        }
    }

    fn default(pod: &mut Pod) {
        defaults::pod(pod.spec.get_or_insert_default());
    }

    fn prepare(new: &mut Pod, old: Option<&Pod>, cx: &WriteContext<'_>) -> Result<(), Status> {
        if old.is_none() {
            cx.warnings.extend(app_armor::apply_annotations(new));
            label_keys::merge_into_selectors(new);
            let spec = new.spec.get_or_insert_default();
            let qos = qos_class(spec).to_owned();
            let conditions = scheduling_gated_condition(spec, cx.now).map(|condition| vec![condition]);
            new.status = Some(PodStatus {
                phase: Some("Pending".to_owned()),
                qos_class: Some(qos),
                conditions,
                ..PodStatus::default()
            });
        }
        Ok(())
    }

    fn prepare_status(new: &mut Pod, old: &Pod, _cx: &WriteContext<'_>) -> Result<(), Status> {
        if let Some(before) = &old.status {
            status::prepare(new.status.get_or_insert_default(), before);
        }
        Ok(())
    }

    fn validate(pod: &Pod, old: Option<&Pod>, errs: &mut FieldErrors) {
        let Some(spec) = &pod.spec else { return errs.required("spec", "") };
        validate::pod(spec, errs);
        if old.is_some() || !strict::is_from_template(&pod.metadata) {
            strict::validate_annotations(&pod.metadata, spec, "metadata.annotations", errs);
            strict::validate_spec(spec, "spec", errs);
        }
        match old.and_then(|old| old.spec.as_ref()) {
            None => {
                validate::new_pod(spec, errs);
                options::validate(&pod.metadata, spec, "metadata", errs);
            }
            Some(before) => update::validate(spec, before, errs),
        }
        validate_mirror_annotation(pod, old, errs);
        if let Some(old) = old {
            app_armor::validate_update(pod, old, errs);
            options::validate_update(pod, old, errs);
        }
    }

    fn warnings(pod: &Pod, old: Option<&Pod>) -> Vec<String> {
        // Warn only on create: the client that updates a pod is seldom its author.
        if old.is_none() { warnings::pod(pod) } else { Vec::new() }
    }

    fn prepare_subresource(
        subresource: Subresource,
        new: &Pod,
        old: &Pod,
        _cx: &WriteContext<'_>,
    ) -> Result<Option<Pod>, Status> {
        // A subresource update changes nothing else, not even labels.
        let mut pod = old.clone();
        match subresource {
            Subresource::EphemeralContainers => {
                let spec = pod.spec.get_or_insert_default();
                spec.ephemeral_containers = new.spec.as_ref().and_then(|spec| spec.ephemeral_containers.clone());
            }
            Subresource::Resize => {
                resize::prepare(pod.spec.get_or_insert_default(), &new.spec.clone().unwrap_or_default());
            }
            _ => return Ok(None),
        }
        defaults::pod(pod.spec.get_or_insert_default());
        Ok(Some(pod))
    }

    fn validate_subresource(subresource: Subresource, new: &Pod, old: &Pod, errs: &mut FieldErrors) {
        let (Some(spec), Some(before)) = (&new.spec, &old.spec) else { return };
        let is_static =
            |pod: &Pod| pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MIRROR_ANNOTATION));
        match subresource {
            Subresource::EphemeralContainers if is_static(old) => {
                errs.forbidden("", "static pods do not support ephemeral containers");
            }
            Subresource::EphemeralContainers => {
                validate::pod(spec, errs);
                update::validate_ephemeral(spec, before, errs);
            }
            Subresource::Resize if is_static(old) => errs.forbidden("", "static pods cannot be resized"),
            Subresource::Resize => {
                validate::pod(spec, errs);
                strict::validate_spec(spec, "spec", errs);
                resize::validate(spec, before, errs);
            }
            _ => {}
        }
    }

    fn validate_status(new: &Pod, old: &Pod, errs: &mut FieldErrors) {
        if let (Some(status), Some(before), Some(spec)) = (&new.status, &old.status, &old.spec) {
            status::validate(status, before, spec, errs);
        }
        validate_mirror_annotation(new, Some(old), errs);
        app_armor::validate_update(new, old, errs);
        options::validate_update(new, old, errs);
    }

    fn deletion(object: &Value, grace: Option<i64>) -> Deletion {
        let phase = value_at(object, "status.phase").as_str().unwrap_or_default();
        let unscheduled = value_at(object, "spec.nodeName").as_str().is_none_or(str::is_empty);
        if unscheduled || phase == "Succeeded" || phase == "Failed" {
            return Deletion::Immediate;
        }
        let default_grace = value_at(object, "spec.terminationGracePeriodSeconds").as_i64().unwrap_or(30);
        match grace.unwrap_or(default_grace) {
            0 => Deletion::Immediate,
            // As upstream: a negative period means one second.
            seconds => Deletion::Graceful { seconds: seconds.max(1) },
        }
    }

    fn field(object: &Value, name: &str) -> String {
        match (name, selector_value(value_at(object, name))) {
            ("spec.hostNetwork", text) if text.is_empty() => "false".to_owned(),
            // The pre-v1 name of `spec.nodeName`.
            ("spec.host", _) => selector_value(value_at(object, "spec.nodeName")),
            // As in upstream, this selector is accepted but its value is always empty.
            ("status.podIPs", _) => String::new(),
            (_, text) => text,
        }
    }
}

/// Returns the initial `PodScheduled` condition of a pod with scheduling gates.
fn scheduling_gated_condition(spec: &PodSpec, now: Timestamp) -> Option<PodCondition> {
    spec.scheduling_gates.as_ref().filter(|gates| !gates.is_empty())?;
    Some(PodCondition {
        type_: "PodScheduled".to_owned(),
        status: "False".to_owned(),
        reason: Some("SchedulingGated".to_owned()),
        message: Some("Scheduling is blocked due to non-empty scheduling gates".to_owned()),
        last_transition_time: Some(Time(now)),
        ..PodCondition::default()
    })
}

/// Marks a mirror pod: the API representation of a static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

fn validate_mirror_annotation(pod: &Pod, old: Option<&Pod>, errs: &mut FieldErrors) {
    let annotation = |pod: &Pod| pod.metadata.annotations.as_ref().and_then(|all| all.get(MIRROR_ANNOTATION).cloned());
    let path = format!("metadata.annotations[{MIRROR_ANNOTATION}]");
    let has_node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).is_some_and(|name| !name.is_empty());
    match (annotation(pod), old.map(annotation)) {
        (Some(value), None) if !has_node => {
            errs.invalid(path, value, "must set spec.nodeName if mirror pod annotation is set");
        }
        (Some(_), Some(None)) => errs.forbidden(path, "may not add mirror pod annotation"),
        (after, Some(Some(before))) if after.as_ref() != Some(&before) => {
            errs.forbidden(path, "may not remove or update mirror pod annotation");
        }
        _ => {}
    }
}

/// `Guaranteed`, `Burstable` or `BestEffort`. Spec: <https://kubernetes.io/docs/concepts/workloads/pods/pod-qos/>
fn qos_class(spec: &PodSpec) -> &'static str {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    // Pod-level resources, if set, take precedence over container resources.
    let pod_level = spec
        .resources
        .as_ref()
        .filter(|pod_level| pod_level.requests.iter().chain(&pod_level.limits).any(|all| !all.is_empty()));
    let requirements: Vec<_> = if pod_level.is_some() {
        vec![pod_level]
    } else {
        containers.map(|container| container.resources.as_ref()).collect()
    };
    let mut guaranteed = true;
    let mut has_resources = false;
    for resources in requirements {
        let resources = resources.cloned().unwrap_or_default();
        let (requests, limits) = (resources.requests.unwrap_or_default(), resources.limits.unwrap_or_default());
        for name in ["cpu", "memory"] {
            let amount =
                |text: Option<&_>| text.and_then(|text| Quantity::from_api(text).ok()).filter(|q| !q.is_zero());
            let (request, limit) = (amount(requests.get(name)), amount(limits.get(name)));
            has_resources |= request.is_some() || limit.is_some();
            guaranteed &= limit.is_some() && request == limit;
        }
    }
    match (has_resources, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}
