//! Keeps a restored Job from removing a preview that has been made permanent. Pure.

use serde_json::Value;

use crate::json::{is_terminating, name, namespace};
use crate::objects::{self, Edit, Objects};
use crate::restore::previews::is_expiry;
use crate::views::{Object, Reference};

const JOBS: &str = "jobs";

/// Describes the previews that will expire.
pub(super) fn warnings<'a>(saved: &'a Objects, current: Option<&'a Objects>) -> impl Iterator<Item = String> + use<'a> {
    let expires =
        move |job: &Value| is_expiry(job) && !current.is_some_and(|current| is_permanent(job, saved, current));
    saved.list(JOBS).filter(expires).map(|job| {
        format!(
            "the Job {}/{} removes its preview when that expires, which may be at once",
            namespace(&job),
            name(&job)
        )
    })
}

/// Removes the Jobs of the projects that are no longer previews, and the references to them.
pub(super) fn keep_permanent(saved: &Objects, current: &Objects) -> Vec<Edit> {
    let mut edits = Vec::new();
    for job in saved.list(JOBS).filter(|job| is_expiry(job) && is_permanent(job, saved, current)) {
        edits.push((objects::key(JOBS, &format!("{}/{}", namespace(&job), name(&job))), None));
        for (key, mut object) in saved.entries_in(namespace(&job)).filter(|(_, object)| is_owner(&job, object)) {
            let owners = object["metadata"]["ownerReferences"].as_array_mut();
            owners.into_iter().for_each(|owners| owners.retain(|owner| Reference(owner).name() != name(&job)));
            edits.push((key.clone(), Some(object)));
        }
    }
    edits
}

/// Whether an object that the Job owned exists without it.
fn is_permanent(job: &Value, saved: &Objects, current: &Objects) -> bool {
    let mut owned = saved.entries_in(namespace(job)).filter(|(_, object)| is_owner(job, object));
    owned.any(|(key, _)| current.at(key).is_some_and(|object| !is_owner(job, &object) && !is_terminating(&object)))
}

fn is_owner(job: &Value, object: &Value) -> bool {
    Object(object).owners().iter().any(|owner| owner.kind() == "Job" && owner.name() == name(job))
}
