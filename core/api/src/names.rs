//! Resource names and scope of a kind.

use std::fmt;

/// The names of one kind in one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Names<'a> {
    /// API group; empty for the core group.
    pub group: &'a str,
    /// API version, such as `v1`.
    pub version: &'a str,
    /// Kind, such as `Pod`.
    pub kind: &'a str,
    /// Resource: the plural in URLs, such as `pods`.
    pub plural: &'a str,
    /// Singular, such as `pod`.
    pub singular: &'a str,
    /// Short names, such as `po`.
    pub short: &'a [&'a str],
    /// Categories, such as `all`.
    pub categories: &'a [&'a str],
}

impl<'a> Names<'a> {
    /// Names without a singular, short names or categories, which only discovery needs.
    #[must_use]
    pub const fn new(group: &'a str, version: &'a str, kind: &'a str, plural: &'a str) -> Self {
        Self { group, version, kind, plural, singular: "", short: &[], categories: &[] }
    }

    /// `v1` or `apps/v1`.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_owned() } else { format!("{}/{}", self.group, self.version) }
    }

    /// Returns the group-qualified resource used in messages: `pods` or `deployments.apps`.
    #[must_use]
    pub fn qualified_resource(&self) -> String {
        if self.group.is_empty() { self.plural.to_owned() } else { format!("{}.{}", self.plural, self.group) }
    }
}

impl fmt::Display for Names<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.api_version(), self.plural)
    }
}

/// Whether a resource is namespaced or cluster-scoped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Names are unique in the cluster.
    Cluster,
    /// Names are unique within a namespace.
    Namespaced,
}

/// Orders API versions from the most preferred: `v2`, `v1`, `v1beta2`, `v1alpha1`, then other names alphabetically.
#[must_use]
pub fn compare_versions(left: &str, right: &str) -> std::cmp::Ordering {
    version_rank(right).cmp(&version_rank(left)).then_with(|| left.cmp(right))
}

/// Returns stability, major and minor number of a version with the conventional form.
fn version_rank(version: &str) -> Option<(u8, u64, u64)> {
    let numbers = version.strip_prefix('v')?;
    for (stability, word) in [(0, "alpha"), (1, "beta")] {
        if let Some((major, minor)) = numbers.split_once(word) {
            return Some((stability, major.parse().ok()?, minor.parse().ok()?));
        }
    }
    Some((2, numbers.parse().ok()?, 0))
}

/// Whether a name is safe in the path of a request to the API.
#[must_use]
pub fn is_object_name(name: &str) -> bool {
    let is_letter = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    name.len() <= 253 && name.starts_with(is_letter) && name.chars().all(|it| is_letter(it) || it == '-' || it == '.')
}

#[cfg(test)]
mod tests {
    #[test]
    fn versions_are_ordered_by_stability_and_number() {
        let ordered = ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"];
        let mut versions = ordered;
        versions.reverse();
        versions.sort_by(|left, right| super::compare_versions(left, right));
        assert_eq!(versions, ordered);
    }
}
