//! Decides which services get new pods although their settings are the same. Pure, except for the random suffix.
//!
//! A restart appends a suffix to the revision in the pod template. Later commands keep it while the hash before it is
//! the same, so they replace nothing.

use std::collections::BTreeMap;

use corten_base::Random;
use serde_json::Value;

use crate::cluster::Kind;
use crate::commands::live;
use crate::json::{annotation, clean, name};
use crate::translate::{Workload, names};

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
        let followed = annotation(&workload.object["spec"]["template"], names::DEPENDENCIES);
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
pub(in crate::commands) fn align(workloads: &mut [Workload], live: &[Value], parts: &[Value], restarts: &mut Restarts) {
    for workload in workloads {
        let is_same = |old: &&Value| {
            name(old) == workload.id
                && Kind::of(old) == Kind::of(&workload.object)
                && hash(live::revision(old)) == hash(&workload.revision)
        };
        let Some(old) = live.iter().find(is_same) else { continue };
        if live::has_finished(old, parts) || (workload.is_job() && live::is_stopped(old)) {
            restarts.entry(workload.id.clone()).or_insert("its container has exited");
        }
        if restarts.contains_key(&workload.id) {
            workload.revision = format!("{}.{}", hash(&workload.revision), Random::system().suffix(8));
        } else {
            live::revision(old).clone_into(&mut workload.revision);
            keep_pull_settings(&old["spec"]["template"], &mut workload.object["spec"]["template"]);
        }
    }
}

/// Keeps the way in which a running service gets its image. The revision does not cover it, so that neither `--pull`
/// nor `docker login` restarts a service whose image is the same.
fn keep_pull_settings(live: &Value, template: &mut Value) {
    for field in ["image", "imagePullPolicy"] {
        template["spec"]["containers"][0][field] = live["spec"]["containers"][0][field].clone();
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
        let up = |live: &[Value], mut restarts: Restarts| {
            let mut workloads = convert(file).unwrap().workloads;
            add_dependents(&workloads, &mut restarts);
            align(&mut workloads, live, &[], &mut restarts);
            let applied = workloads.into_iter().map(|mut workload| {
                workload.object["spec"]["template"]["metadata"]["annotations"][names::REVISION] =
                    json!(workload.revision);
                workload.object
            });
            applied.collect::<Vec<Value>>()
        };
        let mut first = up(&[], Restarts::new());
        first[1]["spec"]["template"]["spec"]["containers"][0]["image"] = json!("i@sha256:1");
        let second = up(&first, [("a".to_owned(), "forced")].into());
        assert_eq!(first.iter().zip(&second).map(|(old, new)| old == new).collect::<Vec<_>>(), [false, true, false]);
        assert_eq!(up(&second, Restarts::new()), second);
    }
}
