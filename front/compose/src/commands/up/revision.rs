//! Decides which services get new pods although their settings are the same. Pure, except for the random suffix.
//!
//! A restart appends a suffix to the revision in the pod template. Later commands keep it while the hash before it is
//! the same, so they replace nothing.

use std::collections::BTreeMap;

use corten_base::Random;
use serde_json::Value;

use crate::commands::live;
use crate::json::{clean, container_mut, template_mut};
use crate::names;
use crate::object::Object;
use crate::translate::Workload;

/// Why services are restarted, by the name of their workload.
pub(in crate::commands) type Restarts = BTreeMap<String, &'static str>;

/// Returns the part of a revision that the settings determine.
pub(in crate::commands) fn hash(revision: &str) -> &str {
    revision.split('.').next().unwrap_or_default()
}

/// Adds the services that restart with those in `restarts`, because they depend on them with `restart: true`. Each
/// workload must come after its dependencies.
pub(in crate::commands) fn add_dependents(workloads: &[Workload], restarts: &mut Restarts) {
    for workload in workloads {
        let followed = workload.object.pod_annotation(names::DEPENDENCIES);
        let is_followed = |other: &Workload| {
            restarts.contains_key(&other.id) && followed.split(',').any(|known| known == hash(&other.revision))
        };
        if workloads.iter().any(is_followed) {
            restarts.entry(workload.id.clone()).or_insert("a dependency restarts");
        }
    }
}

/// Gives each workload whose settings are those of the live one either the live revision, or a new one if it is in
/// `restarts`. Adds those whose containers have finished to `restarts`. `parts` are the pods and ReplicaSets.
pub(in crate::commands) fn align(
    workloads: &mut [Workload],
    live: &[Object],
    parts: &[Object],
    restarts: &mut Restarts,
) -> anyhow::Result<()> {
    for workload in workloads {
        let is_same = |old: &&Object| {
            old.name() == workload.id
                && old.kind() == workload.object.kind()
                && hash(live::revision(old)) == hash(&workload.revision)
        };
        let Some(old) = live.iter().find(is_same) else { continue };
        if live::has_finished(old, parts) || (workload.is_job() && old.is_stopped()) {
            restarts.entry(workload.id.clone()).or_insert("its container has exited");
        }
        if restarts.contains_key(&workload.id) {
            workload.revision = format!("{}.{}", hash(&workload.revision), Random::system().suffix(8));
        } else {
            live::revision(old).clone_into(&mut workload.revision);
            workload.object =
                workload.object.edited(|json| keep_pull_settings(old.template_json(), template_mut(json)))?;
        }
    }
    Ok(())
}

/// Keeps the way in which a running service gets its image. The revision does not cover it, so that neither `--pull`
/// nor `docker login` restarts a service whose image is the same.
fn keep_pull_settings(live: &Value, template: &mut Value) {
    for field in ["image", "imagePullPolicy"] {
        container_mut(template)[field] = live["spec"]["containers"][0][field].clone();
    }
    template["spec"]["imagePullSecrets"] = live["spec"]["imagePullSecrets"].clone();
    template["metadata"]["annotations"][names::IMAGE] = live["metadata"]["annotations"][names::IMAGE].clone();
    *template = clean(template.take());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::translate::tests::convert;

    #[test]
    fn a_restart_reaches_dependents_and_outlasts_the_next_up() {
        let file = "services: {a: {image: i}, b: {image: i, depends_on: [a]},
            c: {image: i, depends_on: {a: {condition: service_started, restart: true}}}}";
        let up = |live: &[Object], mut restarts: Restarts| {
            let mut workloads = convert(file).unwrap().workloads;
            add_dependents(&workloads, &mut restarts);
            align(&mut workloads, live, &[], &mut restarts).unwrap();
            let applied = workloads.into_iter().map(|workload| {
                let revision = json!(workload.revision);
                workload
                    .object
                    .edited(|json| template_mut(json)["metadata"]["annotations"][names::REVISION] = revision)
                    .unwrap()
            });
            applied.collect::<Vec<Object>>()
        };
        let mut first = up(&[], Restarts::new());
        first[1] = first[1].edited(|json| container_mut(template_mut(json))["image"] = json!("i@sha256:1")).unwrap();
        let second = up(&first, [("a".to_owned(), "forced")].into());
        assert_eq!(first.iter().zip(&second).map(|(old, new)| old == new).collect::<Vec<_>>(), [false, true, false]);
        assert_eq!(up(&second, Restarts::new()), second);
    }
}
