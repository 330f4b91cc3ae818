//! Selects the manifest for this machine from an index, in containerd's order of preference.

use std::collections::BTreeSet;

use corten_distribution::{Error, MAX_DOCUMENT_BYTES, Result};

use crate::manifest::{self, Descriptor, Document, Manifest};
use crate::platform::Platform;

/// Indexes and manifests that are examined for one image.
const MAX_DOCUMENTS: usize = 64;

/// A document that [`select`] needs.
pub(crate) enum DocumentRequest {
    /// A manifest or index, by digest.
    Manifest(String),
    Config(Descriptor),
}

pub(crate) struct Selected {
    pub(crate) digest: String,
    pub(crate) manifest: Manifest,
    pub(crate) content: Vec<u8>,
}

/// Searches `roots` and the indexes nested in them, depth first.
///
/// An entry without a platform ranks last and is checked against its config. A single manifest outside any index is
/// accepted for any platform, because the host may have an emulator for it. `wanted` replaces this machine's platform.
pub(crate) async fn select<F>(
    name: &str,
    roots: Vec<Descriptor>,
    wanted: Option<&Platform>,
    mut load: impl FnMut(DocumentRequest) -> F,
) -> Result<Selected>
where
    F: Future<Output = Result<Vec<u8>>>,
{
    let wanted = &wanted.cloned().unwrap_or_else(Platform::native);
    let mut rejected = BTreeSet::new();
    let mut has_choice = roots.len() > 1;
    let mut stack = if has_choice { candidates(roots, wanted, &mut rejected) } else { roots };
    let mut bytes = 0;
    for _ in 0..MAX_DOCUMENTS {
        let Some(Descriptor { digest, platform, .. }) = stack.pop() else {
            let found = if rejected.is_empty() { "none".to_owned() } else { Vec::from_iter(rejected).join(", ") };
            return Err(Error::invalid(name, format!("no match for platform {wanted} (found: {found})")));
        };
        let content = load(DocumentRequest::Manifest(digest.clone())).await?;
        bytes += content.len() as u64;
        if bytes > MAX_DOCUMENT_BYTES {
            return Err(Error::invalid(name, format!("its indexes and manifests exceed {MAX_DOCUMENT_BYTES} bytes")));
        }
        match Document::parse(&format!("manifest {digest}"), &content)? {
            Document::Index(entries) => {
                has_choice = true;
                stack.extend(candidates(entries, wanted, &mut rejected));
            }
            Document::Manifest(manifest) => {
                if has_choice && platform.is_none() {
                    let config = load(DocumentRequest::Config(manifest.config.clone())).await?;
                    // The config of an artifact need not be JSON.
                    let platform: Platform = manifest::parse("image config", &config).unwrap_or_default();
                    if platform.rank(wanted).is_none() {
                        rejected.insert(platform.to_string());
                        continue;
                    }
                }
                return Ok(Selected { digest, manifest: *manifest, content });
            }
        }
    }
    Err(Error::invalid(name, format!("no image among its first {MAX_DOCUMENTS} indexes and manifests")))
}

/// The entries that run on `wanted`, best last. Adds the platforms of the others to `rejected`.
fn candidates(entries: Vec<Descriptor>, wanted: &Platform, rejected: &mut BTreeSet<String>) -> Vec<Descriptor> {
    let mut ranked = Vec::new();
    for Descriptor { digest, platform, .. } in entries {
        match platform.as_ref().map_or(Some(usize::MAX), |platform| platform.rank(wanted)) {
            Some(rank) => ranked.push((rank, Descriptor { digest, platform, ..Descriptor::default() })),
            None if rejected.len() < MAX_DOCUMENTS => rejected.extend(platform.map(|platform| platform.to_string())),
            None => {}
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(MAX_DOCUMENTS).rev().map(|(_, entry)| entry).collect()
}
