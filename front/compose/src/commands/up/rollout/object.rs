//! The object that takes the place of a live workload. Pure.

use serde_json::json;

use crate::commands::live::{self, Settings, revision};
use crate::json::{clean, container_mut, template_mut};
use crate::names;
use crate::object::{Kind, Object};
use crate::translate::{Workload, availability};

/// How long a new pod must be ready before an old one stops, so that one that crashes at once replaces nothing.
const MIN_READY_SECONDS: u64 = 2;
/// How long a new pod gets no traffic during an update if nothing tells when it is ready.
const WARM_UP_SECONDS: u64 = 3;

/// Returns whether the live workload must be deleted first. As under Compose, `up` runs a finished Job again.
pub(in crate::commands) fn must_replace(workload: &Workload, live: &Object) -> bool {
    let has_ended = live::has_finished(live, []);
    let is_resized = live.scale() != workload.replicas;
    live.kind() != workload.object.kind()
        || live::is_rolled_back(live)
        || (workload.is_job() && (has_ended || is_resized || revision(live) != workload.revision))
}

/// Returns a workload's object with the settings that depend on the live one.
pub(in crate::commands) fn updated_object(
    workload: &Workload,
    live: Option<&Object>,
    is_serving: bool,
) -> anyhow::Result<Object> {
    let mut object = workload.object.json().clone();
    Settings::of(workload).write(&mut object);
    template_mut(&mut object)["metadata"]["annotations"][names::REVISION] = json!(workload.revision);
    let Some(live) = live.filter(|_| workload.object.kind() == Kind::Deployment) else { return Object::new(object) };
    let spec = &mut object["spec"];
    let is_changed = revision(live) != workload.revision;
    if !is_changed {
        availability::keep(live.template_json(), &mut spec["template"]);
    } else if !is_serving {
        // The broken pods need not stay until the new ones are ready. Recreate also waits for those of a dead node.
        spec["strategy"] = match workload.is_stateless {
            true => json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": "100%"}}),
            false => json!({"type": "Recreate"}),
        };
    }
    let is_rolling = is_serving && workload.stops_first.is_none();
    if spec["minReadySeconds"].is_null() && is_rolling {
        spec["minReadySeconds"] =
            if is_changed { json!(MIN_READY_SECONDS) } else { live.spec_json()["minReadySeconds"].clone() };
    }
    let container = workload.object.container();
    let has_hook = container.lifecycle.as_ref().is_some_and(|hooks| hooks.post_start.is_some());
    if container.readiness_probe.is_none() && container.startup_probe.is_none() && !has_hook {
        container_mut(&mut spec["template"])["lifecycle"]["postStart"] = match is_changed {
            true => json!(is_rolling.then(|| json!({"sleep": {"seconds": WARM_UP_SECONDS}}))),
            false => live.template_json()["spec"]["containers"][0]["lifecycle"]["postStart"].clone(),
        };
    }
    Object::new(clean(object))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::translate::tests::convert;

    #[test]
    fn a_service_of_an_earlier_release_gets_new_settings_only_with_a_change() {
        let manifests = convert("services: {a: {image: i, ports: ['80:80']}}").expect("valid");
        let workload = &manifests.workloads[0];
        let current = updated_object(workload, None, false).unwrap();
        let mut earlier = current.json().clone();
        availability::keep(&json!(null), &mut earlier["spec"]["template"]);
        let earlier = Object::new(clean(earlier)).unwrap();
        assert_ne!(earlier, current);
        // The revision does not cover the settings.
        let mut unlabelled = earlier.template_json().clone();
        unlabelled["metadata"]["annotations"][names::REVISION].take();
        assert_eq!(names::hash(clean(unlabelled).to_string().as_bytes()), workload.revision);
        for live in [&earlier, &current] {
            assert_eq!(updated_object(workload, Some(live), true).unwrap(), *live);
        }
        let other = earlier
            .edited(|json| json["spec"]["template"]["metadata"]["annotations"][names::REVISION] = json!("other"));
        let updated = updated_object(workload, Some(&other.unwrap()), true).unwrap();
        assert_eq!(updated.template_json(), current.template_json());
    }
}
