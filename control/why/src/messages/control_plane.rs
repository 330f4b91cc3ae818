//! The messages of the API server, the scheduler and the controllers.

use super::between;

/// Why the API server has refused an object.
pub(crate) enum Rejection<'a> {
    QuotaExceeded { quota: &'a str, limited: &'a str },
    QuotaNeedsResources(&'a str),
    PodSecurity(&'a str),
    Policy(&'a str),
    WebhookUnavailable(&'a str),
    Webhook(&'a str),
    MissingServiceAccount(&'a str),
    LimitRange,
    RequestAboveLimit,
}

impl<'a> Rejection<'a> {
    pub(crate) fn parse(message: &'a str) -> Option<Self> {
        let named = |before, after, code: fn(&'a str) -> Self| between(message, before, after).map(code);
        let has = |phrases| super::has_phrase(message, phrases);
        let limited = between(message, "limited: ", " ").unwrap_or_default();
        between(message, "exceeded quota: ", ",")
            .map(|quota| Self::QuotaExceeded { quota, limited })
            .or(named("failed quota: ", ":", Self::QuotaNeedsResources))
            .or(named("violates PodSecurity \"", "\"", Self::PodSecurity))
            .or(named("ValidatingAdmissionPolicy '", "'", Self::Policy))
            .or(named("failed calling webhook \"", "\"", Self::WebhookUnavailable))
            .or(named("admission webhook \"", "\"", Self::Webhook))
            .or(named("serviceaccount \"", "\" not found", Self::MissingServiceAccount))
            .or(has(&[" usage per ", "limit to request ratio"]).then_some(Self::LimitRange))
            .or(has(&["resources.requests…must be less than or equal to"]).then_some(Self::RequestAboveLimit))
    }
}

codes! {
    /// A filter of the scheduler that nodes have failed.
    Filter {
        PodAntiAffinity: ["anti-affinity"],
        PodAffinity: ["pod affinity"],
        TopologySpread: ["topology spread"],
        Resources: ["Insufficient ", "Too many pods"],
        HostPorts: ["free ports"],
        StorageCapacity: ["enough free storage"],
        NodeAffinity: ["affinity/selector"],
        Taints: ["taint", "were unschedulable"],
        UnboundClaim: ["volumes to bind"],
        VolumeAffinity: ["PersistentVolume's node affinity"],
        AnyVolume: ["olume"],
        AnyClaim: ["persistentvolumeclaim", "PersistentVolumeClaim"],
    }
}

/// Returns the part of the scheduler's message that is about its filters.
pub(crate) fn filter_results(message: &str) -> &str {
    message.split(" preemption: ").next().unwrap_or_default().trim_end_matches(" no new claims to deallocate,")
}

/// Whether the only rule about other pods that has failed is one for whose topology key the nodes have no label.
pub(crate) fn lacks_topology_label(message: &str) -> bool {
    message.contains("missing required label") && message.matches("node(s) didn't match pod").count() == 1
}

pub(crate) fn insufficient_resources(message: &str) -> Vec<&str> {
    let names = message.split("Insufficient ").skip(1).filter_map(|rest| rest.split([',', ' ']).next());
    names.map(|name| name.trim_end_matches('.')).collect()
}

/// Returns what nodes need in order to create a volume. The scheduler's condition has no field for a code.
pub(crate) fn volume_remedy(message: &str) -> Option<&str> {
    between(message, "cannot create the volume (", ")")
}

/// Whether a message says that a volume is in use elsewhere, and cannot be shared.
pub(crate) fn is_exclusive_volume(message: &str) -> bool {
    super::has_phrase(message, &["ReadWriteOncePod", "Multi-Attach"])
}

pub(crate) fn is_missing_class(message: &str, class: &str) -> bool {
    message.ends_with(&format!("{class:?} not found"))
}

/// Returns the resource whose request an autoscaler misses, and the pod that lacks it.
pub(crate) fn missing_request(message: &str) -> Option<(&str, &str)> {
    Some((between(message, "missing request for ", " ")?, between(message, " of Pod ", " ").unwrap_or_default()))
}

pub(crate) fn is_scaled_on_memory(message: &str) -> bool {
    message.contains("memory")
}

/// Returns the plural names and groups that remain in a terminating namespace, among other words.
pub(crate) fn remaining_resources(message: &str) -> Vec<(&str, &str)> {
    message.split([' ', ',']).map(|name| name.split_once('.').unwrap_or((name, ""))).collect()
}
