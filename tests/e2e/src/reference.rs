//! The public CRDs and sample objects of the reference data.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use corten_testkit::Program;
use serde::Deserialize;
use serde_json::Value;

/// The contents of the archives.
#[derive(Default)]
pub struct Reference {
    /// CustomResourceDefinitions.
    pub definitions: Vec<Value>,
    /// Objects of these definitions.
    pub samples: Vec<Sample>,
}

/// A dry-run create, with the response that was recorded from kube-apiserver.
#[derive(Deserialize)]
pub struct Sample {
    /// The file that the object comes from.
    pub file: String,
    /// Path and query.
    pub path: String,
    /// The object.
    pub request: Value,
    /// HTTP status.
    pub code: u16,
}

impl Reference {
    /// Reads the data in `$CORTEN_REFERENCE_DATA`. Returns `None` if that is not set.
    pub fn load() -> Result<Option<Self>> {
        let Some(data) = std::env::var_os("CORTEN_REFERENCE_DATA") else { return Ok(None) };
        let unpacked = tempfile::tempdir()?;
        for archive in ["gateway-api.tar.xz", "operator-crds.tar.xz"] {
            Program::new(["tar", "-C"])
                .args([unpacked.path(), "-xf".as_ref(), &Path::new(&data).join(archive)])
                .run()?;
        }
        let mut projects = entries(&unpacked.path().join("operator-crds"))?;
        projects.push(unpacked.path().join("gateway-api"));
        let mut reference = Self::default();
        for project in projects.iter().filter(|path| path.is_dir()) {
            for file in entries(&project.join("crds"))? {
                let documents: Vec<Value> = serde_saphyr::from_multiple(&fs::read_to_string(&file)?)
                    .with_context(|| format!("cannot parse {}", file.display()))?;
                let definitions = documents.into_iter().filter(|object| object["kind"] == "CustomResourceDefinition");
                reference.definitions.extend(definitions);
            }
            for line in fs::read_to_string(project.join("upstream-answers.jsonl"))?.lines() {
                reference.samples.push(serde_json::from_str(line)?);
            }
        }
        Ok(Some(reference))
    }
}

/// Returns the entries of a directory, sorted.
pub(crate) fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
