//! Removes manifests that have no tag and that no workload names, on request or after the retention period.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use corten_admin_api::repositories::Pruned;
use corten_base::Clock;

use crate::error::Result;
use crate::graph::{Digests, Graph};
use crate::handlers::Handlers;
use crate::names::{Digest, Name};
use crate::orphans::Hidden;
use crate::repository::Repository;
use crate::{User, Verb};

const MAX_RETENTION_INTERVAL: Duration = Duration::from_secs(60 * 60);
const MIN_RETENTION_INTERVAL: Duration = Duration::from_secs(1);
/// The retention for [`Prune::replaced_in`] if the registry has none. It outlasts the default snapshots.
const DEFAULT_RETENTION: Duration = Duration::from_hours(7 * 24);

/// A request to prune.
#[derive(Clone, Debug, Default)]
pub struct Prune {
    /// A repository, or the first components of several; `None` for all in which the user may delete.
    pub prefix: Option<String>,
    /// Keeps the manifests that were pushed or had a tag within this time.
    pub older_than: Duration,
    /// Applies the retention to this one repository, and deletes nothing else.
    pub replaced_in: Option<String>,
    /// The digests of manifests to keep.
    pub keep: BTreeSet<String>,
    /// Only reports.
    pub dry_run: bool,
}

/// How long manifests without a tag are kept.
#[derive(Clone, Copy)]
struct Policy {
    /// After they lost their tag.
    untagged: Duration,
    /// After a push by digest.
    never_tagged: Duration,
    /// After a push by digest, if an older index lists them. A new one may be about to.
    push_grace: Duration,
}

impl Policy {
    fn retention(time: Duration, push_grace: Duration) -> Self {
        Self { untagged: time, never_tagged: Duration::MAX, push_grace }
    }
}

/// The time since a manifest was pushed, and since it lost a tag.
struct Age {
    pushed: Duration,
    untagged: Option<Duration>,
}

/// Prunes those of the repositories that a user's request selects.
pub(crate) async fn prune_selected(
    handlers: &Handlers,
    names: Vec<Name>,
    user: &dyn User,
    request: &Prune,
) -> Vec<Pruned> {
    let push_grace = handlers.limits.push_grace;
    let retention = handlers.limits.retention.unwrap_or(DEFAULT_RETENTION);
    let policy = match request.replaced_in {
        Some(_) => Policy::retention(retention.max(request.older_than), push_grace),
        None => Policy { untagged: request.older_than, never_tagged: request.older_than.max(push_grace), push_grace },
    };
    let mut results = Vec::new();
    let is_named = |name: &Name| {
        request.prefix.as_ref().is_none_or(|prefix| format!("{name}/").starts_with(&format!("{prefix}/")))
            && request.replaced_in.as_ref().is_none_or(|only| only == name.as_str())
    };
    for name in names {
        if is_named(&name) {
            let hidden = handlers.hidden(&name, user);
            results.push(prune(handlers, &name, policy, Some(hidden), request.clone()).await);
        }
    }
    let is_selected = |name: &Name| {
        is_named(name) && user.sees_orphans(name.as_str()) && user.authorize(Verb::Delete, name.as_str()).is_ok()
    };
    if !request.dry_run
        && let Err(error) = handlers.forget_deleted_orphans(&is_selected).await
    {
        tracing::warn!(error = error.message, "cannot remove the records of deleted images");
    }
    results
}

/// Removes the manifests that lost their tags more than `retention` ago, until it is dropped.
pub(crate) async fn enforce_retention(handlers: Arc<Handlers>, retention: Duration) {
    let policy = Policy::retention(retention, handlers.limits.push_grace);
    loop {
        tokio::time::sleep((retention / 4).clamp(MIN_RETENTION_INTERVAL, MAX_RETENTION_INTERVAL)).await;
        let names = handlers.storage.repositories(|_| Ok(true)).await;
        let names = names.inspect_err(|error| tracing::warn!(error = error.message, "cannot list the repositories"));
        for name in names.unwrap_or_default() {
            if let Some(error) = prune(&handlers, &name, policy, None, Prune::default()).await.error {
                tracing::warn!(repository = %name, error, "cannot apply --registry-retention");
            }
        }
        if let Err(error) = handlers.forget_deleted_orphans(&|_| true).await {
            tracing::warn!(error = error.message, "cannot remove the records of deleted images");
        }
    }
}

async fn prune(handlers: &Handlers, name: &Name, policy: Policy, hidden: Option<Hidden>, request: Prune) -> Pruned {
    let collector = Arc::clone(&handlers.collector);
    let work = move |repository: &Repository| {
        let graph = Graph::read(repository)?;
        // File times come from the system's clock.
        let ages = ages(repository, &graph, Clock::system().now().into())?;
        let mut expired = expired(&graph, &ages, policy);
        expired.retain(|digest| hidden.as_ref().is_none_or(|hidden| !hidden.contains(digest)));
        expired.retain(|digest| !request.keep.contains(&digest.to_string()));
        let expired = graph.unreferenced(&expired);
        let unused = graph.unused(&expired, &*collector.workloads)?;
        let garbage = collector.garbage(repository, &graph, unused, Digests::new())?;
        let bytes = repository.size_of(&garbage.blobs)?;
        let manifests: Vec<_> = garbage.manifests.iter().map(Digest::to_string).collect();
        if !request.dry_run && !manifests.is_empty() {
            collector.remove(repository, &garbage)?;
            tracing::info!(repository = %repository.name, manifests = manifests.len(), bytes, "pruned untagged manifests");
        }
        Ok(Pruned { in_use: expired.len() - manifests.len(), manifests, bytes, ..Pruned::default() })
    };
    let result = match handlers.catch_up(name).await {
        Ok(()) => handlers.storage.with_manifests(name, work).await,
        Err(error) => Err(error),
    };
    let pruned = result.unwrap_or_else(|error| Pruned { error: Some(error.message), ..Pruned::default() });
    Pruned { repository: name.to_string(), ..pruned }
}

fn ages(repository: &Repository, graph: &Graph, now: SystemTime) -> Result<BTreeMap<Digest, Age>> {
    let since = |time| now.duration_since(time).unwrap_or_default();
    let mut ages = BTreeMap::new();
    for digest in &graph.manifests {
        let untagged = repository.untagged_at(digest)?.map(since);
        ages.insert(digest.clone(), Age { pushed: since(repository.pushed_at(digest)?), untagged });
    }
    Ok(ages)
}

/// Returns the manifests that their age does not protect.
fn expired(graph: &Graph, ages: &BTreeMap<Digest, Age>, policy: Policy) -> Digests {
    // The time since the last push of a manifest's index or subject.
    let mut parents: BTreeMap<&Digest, Duration> = BTreeMap::new();
    for (digest, age) in ages {
        for dependent in graph.dependents.get(digest).into_iter().flatten() {
            parents.entry(dependent).and_modify(|newest| *newest = age.pushed.min(*newest)).or_insert(age.pushed);
        }
    }
    let is_expired = |digest: &Digest, age: &Age| match (age.untagged, parents.get(digest)) {
        (Some(untagged), _) => untagged >= policy.untagged,
        (None, Some(parent)) => age.pushed >= policy.push_grace.min(*parent) || graph.referrers.contains(digest),
        (None, None) => age.pushed >= policy.never_tagged,
    };
    ages.iter().filter(|(digest, age)| is_expired(digest, age)).map(|(digest, _)| digest.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_counts_from_the_loss_of_the_tag_and_spares_pushes_in_progress() {
        let digest = |name: &str| Digest::of(name.as_bytes());
        let seconds = Duration::from_secs;
        // Name, seconds since the push and since the loss of the tag, and whether it has expired.
        let rows = [
            ("index", 30, Some(20), true),
            ("child", 31, None, true),
            ("child of the next index too", 5, None, false),
            ("just replaced", 9000, Some(5), false),
            ("pushed by digest", 9000, None, false),
        ];
        let mut graph = Graph::default();
        graph.dependents.insert(digest("index"), vec![digest(rows[1].0), digest(rows[2].0)]);
        let ages = rows.map(|(name, pushed, untagged, _)| {
            (digest(name), Age { pushed: seconds(pushed), untagged: untagged.map(seconds) })
        });
        let policy = Policy { untagged: seconds(10), never_tagged: Duration::MAX, push_grace: seconds(3600) };
        let expired = expired(&graph, &ages.into(), policy);
        for (name, .., is_expired) in rows {
            assert_eq!(expired.contains(&digest(name)), is_expired, "{name}");
        }
    }
}
