//! The fields of indexes, manifests and image configs that are used here.
//!
//! Parsing is as lenient as Go's, because builders rely on that: a field may be missing or `null`, and unused fields
//! may hold anything.

use std::collections::BTreeMap;

use corten_distribution::{Error, Result, SCHEMA_1};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::json::nullable;
use crate::platform::Platform;

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) digest: String,
    #[serde(default)]
    pub(crate) size: u64,
    pub(crate) platform: Option<Platform>,
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) urls: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) annotations: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) config: Descriptor,
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) layers: Vec<Descriptor>,
}

impl Manifest {
    pub(crate) fn blobs(&self) -> impl Iterator<Item = &Descriptor> {
        self.layers.iter().chain([&self.config])
    }
}

/// A manifest or an index, distinguished by content because `mediaType` is optional.
pub(crate) enum Document {
    Manifest(Box<Manifest>),
    Index(Vec<Descriptor>),
}

impl Document {
    pub(crate) fn parse(what: &str, bytes: &[u8]) -> Result<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Shape {
            manifests: Option<Vec<Descriptor>>,
            config: Option<IgnoredAny>,
            fs_layers: Option<IgnoredAny>,
        }
        match parse(what, bytes)? {
            Shape { fs_layers: Some(_), .. } => Err(Error::invalid(what, SCHEMA_1)),
            Shape { manifests: Some(_), config: Some(_), .. } => {
                Err(Error::invalid(what, "it is both an index and a manifest"))
            }
            Shape { manifests: Some(entries), .. } => Ok(Self::Index(entries)),
            Shape { .. } => parse(what, bytes).map(Self::Manifest),
        }
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct Config {
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) config: RunConfig,
    pub(crate) rootfs: RootFs,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct RunConfig {
    pub(crate) entrypoint: Option<Vec<String>>,
    pub(crate) cmd: Option<Vec<String>>,
    pub(crate) env: Option<Vec<String>>,
    #[serde(rename = "workingdir")]
    pub(crate) working_dir: Option<String>,
    pub(crate) user: Option<String>,
    #[serde(rename = "stopsignal")]
    pub(crate) stop_signal: Option<String>,
    pub(crate) volumes: Option<BTreeMap<String, IgnoredAny>>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct RootFs {
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) diff_ids: Vec<String>,
}

impl Config {
    pub(crate) fn parse(what: &str, bytes: &[u8]) -> Result<Self> {
        let mut value = parse(what, bytes)?;
        fold_keys(&mut value);
        if let Some(run) = value.get_mut("config") {
            fold_keys(run);
        }
        if value.get("rootfs").is_none() {
            return Err(Error::invalid(what, "it has no rootfs, so this is not a container image"));
        }
        serde_json::from_value(value).map_err(|error| Error::invalid(what, error))
    }
}

/// Lowercases the keys of an object. Go ignores their case, so hand-written configs with `cmd` work elsewhere.
fn fold_keys(value: &mut serde_json::Value) {
    if let Some(object) = value.as_object_mut() {
        *object = std::mem::take(object).into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value)).collect();
    }
}

pub(crate) fn parse<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| Error::invalid(what, error))
}
