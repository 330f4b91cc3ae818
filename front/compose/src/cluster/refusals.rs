//! Classifies the API server's refusals by their messages, because all have the same status. Pure.

/// Whether Pod Security, a webhook or an admission policy has refused the object.
pub(crate) fn is_by_policy(message: &str) -> bool {
    ["violates PodSecurity", "denied the request", "denied request"].iter().any(|phrase| message.contains(phrase))
}

/// Whether a ResourceQuota or LimitRange requires other resources of a pod, however many pods there are.
pub(crate) fn is_for_resources(message: &str) -> bool {
    ["failed quota: ", " usage per ", "limit to request ratio"].iter().any(|phrase| message.contains(phrase))
}

/// Whether a ResourceQuota has no room at present.
pub(crate) fn is_over_quota(message: &str) -> bool {
    message.contains("exceeded quota: ")
}
