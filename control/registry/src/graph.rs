//! The references between the manifests of a repository, which decide what may be removed.
//!
//! A manifest keeps its dependents: the entries of an index, and the manifests whose subject it is.

use std::collections::{BTreeMap, BTreeSet};

use crate::Workloads;
use crate::error::Result;
use crate::names::Digest;
use crate::repository::Repository;

pub(crate) type Digests = BTreeSet<Digest>;

/// It has no layers, which could take as much memory as the manifests take disk space.
#[derive(Default)]
pub(crate) struct Graph {
    pub(crate) manifests: Digests,
    pub(crate) tagged: Digests,
    /// The manifests that have a subject.
    pub(crate) referrers: Digests,
    /// By manifest. A subject need not exist.
    pub(crate) dependents: BTreeMap<Digest, Vec<Digest>>,
    /// The config of each image, by which a pod's status names it.
    configs: BTreeMap<Digest, Digest>,
}

impl Graph {
    pub(crate) fn read(repository: &Repository) -> Result<Self> {
        let manifests = repository.manifest_digests()?.into_iter().collect();
        let mut graph =
            Self { manifests, tagged: repository.tags_by_manifest()?.into_keys().collect(), ..Self::default() };
        for digest in &graph.manifests {
            let Some(manifest) = repository.manifest(digest)? else { continue };
            // Clones of a digest share its text.
            let children: BTreeSet<_> =
                manifest.children.iter().filter_map(|child| graph.manifests.get(child)).collect();
            graph.dependents.entry(digest.clone()).or_default().extend(children.into_iter().cloned());
            if let Some(subject) = manifest.subject {
                graph.referrers.insert(digest.clone());
                graph.dependents.entry(subject).or_default().push(digest.clone());
            }
            graph.configs.extend(manifest.blobs.first().map(|config| (digest.clone(), config.clone())));
        }
        Ok(graph)
    }

    /// Returns those of `roots` that exist, and their dependents at any depth.
    pub(crate) fn reachable<'a>(&'a self, roots: impl IntoIterator<Item = &'a Digest>) -> Digests {
        let mut found: BTreeSet<&Digest> = roots.into_iter().collect();
        let mut pending: Vec<_> = found.iter().copied().collect();
        while let Some(digest) = pending.pop() {
            pending.extend(self.dependents.get(digest).into_iter().flatten().filter(|next| found.insert(*next)));
        }
        found.into_iter().filter(|digest| self.manifests.contains(digest)).cloned().collect()
    }

    /// Returns the candidates that neither a tag nor a manifest which is no candidate keeps.
    pub(crate) fn unreferenced(&self, candidates: &Digests) -> Digests {
        candidates - &self.reachable(self.manifests.difference(candidates).chain(&self.tagged))
    }

    /// Returns the candidates that no workload keeps.
    pub(crate) fn unused(&self, candidates: &Digests, workloads: &dyn Workloads) -> Result<Digests> {
        if candidates.is_empty() {
            return Ok(Digests::new());
        }
        let keys =
            |digest: &Digest| self.configs.get(digest).map(Digest::to_string).into_iter().chain([digest.to_string()]);
        let named = workloads.named(&candidates.iter().flat_map(keys).collect())?;
        let used = candidates.iter().filter(|digest| keys(digest).any(|key| named.contains(&key)));
        Ok(candidates - &self.reachable(used))
    }
}

/// Returns those of `blobs` that are not part of these manifests.
pub(crate) fn without_parts(repository: &Repository, mut blobs: Digests, manifests: &Digests) -> Result<Digests> {
    for digest in manifests {
        if blobs.is_empty() {
            break;
        }
        for part in repository.manifest(digest)?.iter().flat_map(|manifest| &manifest.blobs).chain([digest]) {
            blobs.remove(part);
        }
    }
    Ok(blobs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_dependents_of_a_deleted_index_are_orphans() {
        let digest = |name: &str| Digest::of(name.as_bytes());
        // Name, children, subject, and whether it is an orphan.
        let rows = [
            ("amd64", "", None, true),
            ("attestation", "", Some("amd64"), true),
            ("nested", "leaf", None, true),
            ("leaf", "", None, true),
            ("signature", "", Some("index"), true),
            ("tagged", "", None, false),
            ("shared", "", None, false),
            ("other index", "shared", None, false),
            ("sbom", "", Some("tagged"), false),
            ("early referrer", "", Some("not pushed yet"), false),
        ];
        let list = |names: &str| names.split_whitespace().map(digest).collect::<Vec<_>>();
        let mut graph = Graph { tagged: [digest("tagged")].into(), ..Graph::default() };
        for (name, children, subject, _) in rows {
            graph.manifests.insert(digest(name));
            graph.dependents.entry(digest(name)).or_default().extend(list(children));
            if let Some(subject) = subject {
                graph.dependents.entry(digest(subject)).or_default().push(digest(name));
            }
        }
        let orphans = graph.unreferenced(&graph.reachable(&list("index attestation amd64 nested tagged shared sbom")));
        for (name, _, _, is_orphan) in rows {
            assert_eq!(orphans.contains(&digest(name)), is_orphan, "{name}");
        }
    }
}
