//! Decides which pods are replaced early, and when. Pure.
//!
//! A node that does not respond may only be cut off, so the pod must be one that can run twice.

use std::time::Duration;

use corten_api::api::apps::v1::{Deployment, ReplicaSet};
use corten_api::api::core::v1::{Pod, Taint, Volume};
use corten_api::placement::ReplaceAfter;
use corten_api::well_known::{HOSTNAME_LABEL, UNREACHABLE_TAINT};

use crate::owners::{controller, is_controlled_by};
use crate::taint_eviction::{Tolerated, toleration_time};

/// The toleration that admission adds by default.
const DEFAULT_TOLERATION: Duration = Duration::from_secs(300);

/// Returns the time for which a pod waits for its node. A longer toleration than the default overrides the cluster's.
pub(super) fn delay(pod: &Pod, cluster: Option<Duration>) -> Option<Duration> {
    match ReplaceAfter::of(&pod.metadata) {
        ReplaceAfter::Delay(delay) => Some(delay),
        ReplaceAfter::Never => None,
        ReplaceAfter::Unset | ReplaceAfter::Invalid => cluster
            .filter(|_| matches!(tolerated(pod, "NoExecute"), Tolerated::For(time) if time <= DEFAULT_TOLERATION)),
    }
}

/// Says why a pod cannot be replaced while it may still be running.
pub(super) fn obstacle(pod: &Pod, set: Option<&ReplicaSet>, deployment: Option<&Deployment>) -> Option<String> {
    let Some(set) = set.filter(|set| is_controlled_by(&pod.metadata, &set.metadata)) else {
        return Some("it does not belong to a Deployment or a ReplicaSet".to_owned());
    };
    if let Some(owner) = controller(&set.metadata) {
        let Some(deployment) = deployment.filter(|it| is_controlled_by(&set.metadata, &it.metadata)) else {
            return Some(format!("it is not known whether its {} allows two instances", owner.kind));
        };
        let strategy = deployment.spec.as_ref().and_then(|spec| spec.strategy.as_ref()?.type_.as_deref());
        if strategy == Some("Recreate") {
            return Some("its Deployment has the strategy Recreate".to_owned());
        }
    }
    if let Some(volume) = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).find(|it| !is_disposable(it)) {
        return Some(format!("its volume {} may hold state", volume.name));
    }
    let template = set.spec.as_ref().and_then(|spec| spec.template.as_ref()?.spec.as_ref());
    let is_pinned = template.is_some_and(|spec| {
        spec.node_name.as_ref().is_some_and(|name| !name.is_empty())
            || spec.node_selector.as_ref().is_some_and(|labels| labels.contains_key(HOSTNAME_LABEL))
    });
    (is_pinned || tolerated(pod, "NoSchedule") != Tolerated::For(Duration::ZERO))
        .then(|| "its replacement could be placed on the same node".to_owned())
}

fn tolerated(pod: &Pod, effect: &str) -> Tolerated {
    toleration_time(pod, &[Taint { key: UNREACHABLE_TAINT.to_owned(), effect: effect.to_owned(), ..Taint::default() }])
}

fn is_disposable(volume: &Volume) -> bool {
    volume.empty_dir.is_some()
        || volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
        || volume.image.is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_annotation_overrides_tolerations_and_long_tolerations_override_the_cluster() {
        let seconds = |annotation: Option<&str>, toleration: Value, cluster: Option<u64>| {
            let pod = json!({
                "metadata": {"annotations": annotation.map(|value| json!({"corten.dev/replace-after": value}))},
                "spec": {"containers": [], "tolerations": [
                    {"key": UNREACHABLE_TAINT, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": toleration},
                ]},
            });
            delay(&serde_json::from_value(pod).expect("a pod"), cluster.map(Duration::from_secs)).map(|it| it.as_secs())
        };
        assert_eq!(seconds(None, json!(300), None), None);
        assert_eq!(seconds(None, json!(300), Some(10)), Some(10));
        assert_eq!(seconds(None, json!(3600), Some(10)), None);
        assert_eq!(seconds(None, Value::Null, Some(10)), None);
        assert_eq!(seconds(Some("1m"), Value::Null, Some(10)), Some(60));
        assert_eq!(seconds(Some("never"), json!(300), Some(10)), None);
        assert_eq!(seconds(Some("soon"), json!(300), Some(10)), Some(10));
    }
}
