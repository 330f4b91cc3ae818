//! The served groups and versions, local and remote, in order of preference.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use corten_api::names::compare_versions;

use super::group_priority;
use crate::aggregator::{ApiService, Remote};
use crate::storage::kinds::Kinds;

/// An API group; the core group has an empty name.
pub(super) struct Group<'a> {
    pub(super) name: &'a str,
    pub(super) versions: Vec<Version<'a>>,
}

/// A version of a group.
pub(super) struct Version<'a> {
    pub(super) name: &'a str,
    /// `None` if it is served here.
    pub(super) remote: Option<&'a Remote>,
    group_priority: i64,
    priority: i64,
}

/// Returns the priority of a local version within its group, as upstream.
pub(crate) fn version_priority(group: &str, version: &str, is_custom: bool) -> i32 {
    match (group, version) {
        ("", _) => 1,
        ("autoscaling", "v2") => 30,
        ("metrics.k8s.io", _) => 100,
        _ if is_custom => 100,
        _ => 15,
    }
}

/// Lists the groups. A remote APIService replaces the local version of the same name.
pub(super) fn groups<'a>(kinds: &'a Kinds, services: &'a [ApiService]) -> Vec<Group<'a>> {
    let mut by_name: BTreeMap<&str, BTreeMap<&str, Version<'_>>> = BTreeMap::new();
    for kind in kinds.all() {
        let (group, name) = (kind.names().group, kind.names().version);
        by_name.entry(group).or_default().entry(name).or_insert_with(|| Version {
            name,
            remote: None,
            group_priority: group_priority(group).into(),
            priority: version_priority(group, name, kind.custom().is_some()).into(),
        });
    }
    for ApiService { remote, group_priority, version_priority, .. } in services {
        let name = &remote.backend.version;
        let version =
            Version { name, remote: Some(remote), group_priority: *group_priority, priority: *version_priority };
        by_name.entry(&remote.backend.group).or_default().insert(name, version);
    }
    let mut all: Vec<Group<'_>> = by_name
        .into_iter()
        .map(|(name, versions)| Group { name, versions: versions.into_values().collect() })
        .collect();
    for Group { versions, .. } in &mut all {
        versions.sort_by(|left, right| {
            right.priority.cmp(&left.priority).then_with(|| compare_versions(left.name, right.name))
        });
    }
    all.sort_by_key(|group| Reverse(group.versions.iter().map(|version| version.group_priority).max()));
    all
}
