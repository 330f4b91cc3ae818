//! Warnings for overlapping file paths and empty sources in a volume.
//!
//! Wording and order: pkg/api/pod/warnings.go of Kubernetes v1.36.

use corten_api::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Volume, VolumeProjection};

use crate::Warnings;

/// Maximum number of files per volume to compare pairwise.
const MAX_COMPARED_FILES: usize = 256;

/// A source's description and its file paths.
type SourcePaths<'a> = (String, Vec<&'a str>);

/// Appends the warnings for a volume, stopping at `Warnings::MAX`.
pub(super) fn warnings(volume: &Volume, texts: &mut Vec<String>) {
    let (description, sources) = if let Some(map) = &volume.config_map {
        (format!("ConfigMap {:?}", map.name), vec![(String::new(), keys(&map.items))])
    } else if let Some(secret) = &volume.secret {
        let name = secret.secret_name.as_deref().unwrap_or_default();
        (format!("Secret {name:?}"), vec![(String::new(), keys(&secret.items))])
    } else if let Some(downward) = &volume.downward_api {
        ("DownwardAPI".to_owned(), vec![(String::new(), fields(&downward.items))])
    } else if let Some(projected) = &volume.projected {
        if texts.len() < Warnings::MAX && projected.sources.iter().flatten().any(|source| projection(source).is_empty())
        {
            texts.push(format!("volume {:?} (Projected) has no sources provided", volume.name));
        }
        ("Projected".to_owned(), projected.sources.iter().flatten().flat_map(projection).collect())
    } else {
        return;
    };
    let files =
        sources.iter().flat_map(|(from, paths)| paths.iter().map(move |path| (path.trim_end_matches('/'), from)));
    let files: Vec<(&str, &String)> = files.filter(|(path, _)| !path.is_empty()).take(MAX_COMPARED_FILES).collect();
    let shown = |(path, from): &(&str, &String)| {
        if from.is_empty() { format!("{path:?}") } else { format!("{path:?} ({from})") }
    };
    for (index, file) in files.iter().enumerate() {
        for other in files[..index].iter().filter(|other| is_within(file.0, other.0) || is_within(other.0, file.0)) {
            if texts.len() >= Warnings::MAX {
                return;
            }
            let (name, file, other) = (&volume.name, shown(file), shown(other));
            texts.push(format!("volume {name:?} ({description}): overlapping paths: {file} with {other}"));
        }
    }
}

fn is_within(inner: &str, outer: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn keys(items: &Option<Vec<KeyToPath>>) -> Vec<&str> {
    items.iter().flatten().map(|item| &*item.path).collect()
}

fn fields(items: &Option<Vec<DownwardAPIVolumeFile>>) -> Vec<&str> {
    items.iter().flatten().map(|item| &*item.path).collect()
}

fn projection(source: &VolumeProjection) -> Vec<SourcePaths<'_>> {
    let mut sources = Vec::new();
    if let Some(map) = &source.config_map {
        sources.push((format!("ConfigMap {:?}", map.name), keys(&map.items)));
    }
    if let Some(secret) = &source.secret {
        sources.push((format!("Secret {:?}", secret.name), keys(&secret.items)));
    }
    if let Some(downward) = &source.downward_api {
        sources.push(("DownwardAPI".to_owned(), fields(&downward.items)));
    }
    if let Some(token) = &source.service_account_token {
        sources.push(("ServiceAccountToken".to_owned(), vec![&*token.path]));
    }
    if let Some(bundle) = &source.cluster_trust_bundle {
        let name = bundle.name.as_ref().or(bundle.signer_name.as_ref()).map(String::as_str).unwrap_or_default();
        sources.push((format!("ClusterTrustBundle {name:?}"), vec![&*bundle.path]));
    }
    if let Some(certificate) = &source.pod_certificate {
        let files = [
            ("chain", &certificate.certificate_chain_path),
            ("key", &certificate.key_path),
            ("credential bundle", &certificate.credential_bundle_path),
        ];
        for (what, path) in files {
            sources.push((format!("PodCertificate {what}"), path.iter().map(String::as_str).collect()));
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn overlap_warnings_are_capped() {
        let items = vec![json!({"key": "k", "path": "x"}); 100];
        let volume = json!({"name": "v", "secret": {"secretName": "s", "items": items}});
        let volume: Volume = serde_json::from_value(volume).expect("a volume");
        let mut texts = Vec::new();
        (0..3).for_each(|_| warnings(&volume, &mut texts));
        assert_eq!(texts.len(), Warnings::MAX);
    }
}
