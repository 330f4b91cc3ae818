//! Validation of manifests and indexes. They are stored and served byte for byte.

use std::collections::{BTreeMap, BTreeSet};

use corten_image::{MAX_MANIFEST_VALUES, count_values};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::{Code, Result};
use crate::names::Digest;

const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const MEDIA_TYPES: [&str; 4] = [OCI_MANIFEST, OCI_INDEX, DOCKER_MANIFEST, DOCKER_LIST];
/// Prefixes of the media types of layers that clients do not push.
const NON_DISTRIBUTABLE: [&str; 2] =
    ["application/vnd.oci.image.layer.nondistributable.", "application/vnd.docker.image.rootfs.foreign."];

/// The fields of a manifest or index that the registry uses.
#[derive(Debug)]
pub(crate) struct Manifest {
    pub(crate) media_type: &'static str,
    /// The config, then the layers.
    pub(crate) blobs: Vec<Digest>,
    /// The blobs that the repository must have: all but the non-distributable layers that have `urls`.
    pub(crate) required_blobs: BTreeSet<Digest>,
    /// The entries of an index.
    pub(crate) children: Vec<Digest>,
    pub(crate) subject: Option<Digest>,
    pub(crate) artifact_type: Option<String>,
    annotations: BTreeMap<String, String>,
    size: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    schema_version: Option<u64>,
    media_type: Option<String>,
    artifact_type: Option<String>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
    subject: Option<Descriptor>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: Option<String>,
    digest: String,
    urls: Option<Vec<String>>,
}

impl Descriptor {
    fn is_external(&self) -> bool {
        let media_type = self.media_type.as_deref().unwrap_or_default();
        self.urls.as_ref().is_some_and(|urls| !urls.is_empty())
            && NON_DISTRIBUTABLE.iter().any(|prefix| media_type.starts_with(prefix))
    }

    fn digest(&self) -> Result<Digest> {
        let invalid = |_| Code::ManifestInvalid.error(format!("{:?} is not a digest", self.digest));
        Digest::parse(&self.digest).map_err(invalid)
    }
}

impl Manifest {
    /// Refuses a new document that would take much memory when it is parsed.
    pub(crate) fn check_complexity(content: &[u8]) -> Result<()> {
        let count = count_values(content);
        if count <= MAX_MANIFEST_VALUES {
            return Ok(());
        }
        let why = format!(
            "it has {count} JSON values, and the limit is {MAX_MANIFEST_VALUES}; use fewer annotations or entries"
        );
        Err(Code::ManifestInvalid.error(why).with_status(StatusCode::PAYLOAD_TOO_LARGE))
    }

    /// Parses a document. Its type is taken from `mediaType`, else from `content_type`, else from its fields.
    pub(crate) fn parse(content_type: &str, content: &[u8]) -> Result<Self> {
        let invalid = |why: &str| Code::ManifestInvalid.error(why);
        let document: Document = serde_json::from_slice(content).map_err(|error| invalid(&error.to_string()))?;
        if document.schema_version != Some(2) {
            return Err(invalid("schemaVersion must be 2; push the image with a current tool"));
        }
        let known = |name: &str| MEDIA_TYPES.into_iter().find(|known| *known == name);
        let declared = known(content_type.split(';').next().unwrap_or_default().trim());
        let media_type = match (non_empty(document.media_type), declared) {
            (Some(field), Some(header)) if field != header => {
                return Err(invalid(&format!("mediaType is {field:?}, but Content-Type is {header:?}")));
            }
            (Some(field), _) => known(&field).ok_or_else(|| invalid(&format!("mediaType {field:?} is unsupported")))?,
            (None, Some(header)) => header,
            (None, None) if document.manifests.is_some() => OCI_INDEX,
            (None, None) => OCI_MANIFEST,
        };
        // Clients would disagree about a document with the fields of both.
        match ([OCI_INDEX, DOCKER_LIST].contains(&media_type), &document.config, &document.layers, &document.manifests)
        {
            (true, None, None, _) | (false, Some(_), _, None) => {}
            (true, ..) => return Err(invalid("an index must have neither config nor layers")),
            (false, ..) => return Err(invalid("an image manifest must have a config, and no manifests")),
        }
        let layers = document.layers.iter().flatten();
        let blobs = document.config.iter().chain(layers.clone());
        let required = document.config.iter().chain(layers.filter(|layer| !layer.is_external()));
        Ok(Self {
            media_type,
            blobs: blobs.map(Descriptor::digest).collect::<Result<_>>()?,
            required_blobs: required.map(Descriptor::digest).collect::<Result<_>>()?,
            children: document.manifests.iter().flatten().map(Descriptor::digest).collect::<Result<_>>()?,
            subject: document.subject.as_ref().map(Descriptor::digest).transpose()?,
            artifact_type: non_empty(document.artifact_type).or_else(|| non_empty(document.config?.media_type)),
            annotations: document.annotations.unwrap_or_default(),
            size: content.len(),
        })
    }

    /// Returns the document's entry in a list of referrers.
    pub(crate) fn descriptor(&self, digest: &Digest) -> Value {
        let mut descriptor = json!({"mediaType": self.media_type, "digest": digest.as_str(), "size": self.size});
        if let Some(artifact_type) = &self.artifact_type {
            descriptor["artifactType"] = json!(artifact_type);
        }
        if !self.annotations.is_empty() {
            descriptor["annotations"] = json!(self.annotations);
        }
        descriptor
    }
}

fn non_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn media_types_are_resolved_and_ambiguous_documents_rejected() {
        let blob = json!({"digest": Digest::of(b"").as_str()});
        for (content_type, mut document, expected) in [
            ("", json!({"config": blob, "layers": null}), Ok(OCI_MANIFEST)),
            ("", json!({"manifests": []}), Ok(OCI_INDEX)),
            ("application/json", json!({"mediaType": DOCKER_LIST, "manifests": null}), Ok(DOCKER_LIST)),
            (&format!("{DOCKER_MANIFEST}; charset=utf-8"), json!({"config": blob}), Ok(DOCKER_MANIFEST)),
            (OCI_INDEX, json!({"mediaType": OCI_MANIFEST, "config": blob}), Err("but Content-Type")),
            ("text/html", json!({"mediaType": "text/html", "config": blob}), Err("is unsupported")),
            (OCI_INDEX, json!({"manifests": [], "layers": []}), Err("neither config nor layers")),
            (OCI_MANIFEST, json!({"config": blob, "manifests": []}), Err("no manifests")),
            (OCI_MANIFEST, json!({}), Err("must have a config")),
            (OCI_MANIFEST, json!({"config": {"digest": "../x"}}), Err("is not a digest")),
            ("", json!({"schemaVersion": 1, "fsLayers": []}), Err("schemaVersion must be 2")),
        ] {
            document.as_object_mut().unwrap().entry("schemaVersion").or_insert(json!(2));
            match (Manifest::parse(content_type, document.to_string().as_bytes()), expected) {
                (Ok(manifest), Ok(media_type)) => assert_eq!(manifest.media_type, media_type, "{document}"),
                (Err(error), Err(phrase)) => assert!(error.message.contains(phrase), "{document}: {error:?}"),
                (other, _) => panic!("{document}: {other:?}"),
            }
        }
    }
}
