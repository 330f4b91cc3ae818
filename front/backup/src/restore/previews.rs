//! Restores the expiry of previews. A Job without pods owns a preview's objects, and its TTL removes them.

use corten_api::well_known::COMPOSE_PROJECT_LABEL;
use corten_base::Timestamp;
use serde_json::Value;

use super::namespace::Prepared;
use crate::cluster::Cluster;
use crate::json::{self, is_terminating, name};
use crate::views::{Job, Object, Reference};

pub(super) fn is_expiry(object: &Value) -> bool {
    json::kind(object) == "Job" && Job(object).completions() == Some(0) && Job(object).ttl_seconds().is_some()
}

/// Shortens the TTL of a preview to what was left of it at the time of the backup.
pub(super) fn deduct_elapsed(object: &mut Value, backup_time: Timestamp) {
    if is_expiry(object)
        && let Ok(start) = Object(object).created().parse::<Timestamp>()
    {
        let elapsed = backup_time.duration_since(start).as_secs().try_into().unwrap_or(0);
        let left = Job(object).ttl_seconds().map(|ttl| ttl.saturating_sub(elapsed));
        Job::set_ttl_seconds(object, left);
    }
}

/// Leaves out the Jobs of projects that are no longer previews. Compose would make such a Job the owner of their data.
pub(super) fn keep_permanent(cluster: &Cluster, objects: &mut Vec<Prepared>) -> anyhow::Result<()> {
    let mut obsolete = Vec::new();
    for job in objects.iter().filter(|prepared| is_expiry(&prepared.object)) {
        if cluster.current(&job.object)?.is_some() {
            continue;
        }
        let job_name = name(&job.object);
        let dependents =
            objects.iter().filter(|other| other.owners.iter().any(|owner| Reference(owner).uid() == job.uid));
        let present = present_objects(cluster, &job.object, dependents)?;
        for current in &present {
            let is_owned = Object(current).owners().iter().any(|owner| owner.name() == job_name);
            anyhow::ensure!(
                !is_owned && !is_terminating(current),
                "the preview of the Job {job_name} is being removed: wait until it is gone"
            );
        }
        if present.is_empty() {
            let ttl = Job(&job.object).ttl_seconds().unwrap_or_default();
            say!("The Job {job_name} removes its preview {ttl} s after the restore.");
        } else {
            say!("Left out: Job {job_name}: its project is no longer a preview");
            obsolete.push(job.uid.clone());
        }
    }
    objects.retain(|prepared| !obsolete.contains(&prepared.uid));
    Ok(())
}

/// Returns the `saved` objects of a preview that exist, and the claims that its project has got since.
fn present_objects<'a>(
    cluster: &Cluster,
    job: &Value,
    saved: impl Iterator<Item = &'a Prepared>,
) -> anyhow::Result<Vec<Value>> {
    let project_of =
        |object: &Value| Some(json::label(object, COMPOSE_PROJECT_LABEL).to_owned()).filter(|name| !name.is_empty());
    let mut present = Vec::new();
    let mut project = None;
    for Prepared { object, .. } in saved {
        present.extend(cluster.current(object)?);
        project = project.or(project_of(object));
    }
    let namespace = json::namespace(job);
    let claims = cluster.list(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims"))?;
    present.extend(claims.into_iter().filter(|claim| project.is_some() && project_of(claim) == project));
    Ok(present)
}
