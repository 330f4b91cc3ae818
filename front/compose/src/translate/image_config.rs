//! The container defaults of an image on which a pod depends.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The field `config` of an image's config. An invalid field counts as missing, and leaves the others in effect.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ImageConfig {
    #[serde(deserialize_with = "or_default")]
    pub(super) cmd: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) exposed_ports: BTreeMap<String, IgnoredAny>,
    #[serde(deserialize_with = "or_default")]
    pub(super) healthcheck: Healthcheck,
    #[serde(deserialize_with = "or_default")]
    pub(super) labels: BTreeMap<String, Option<String>>,
    #[serde(deserialize_with = "or_default")]
    pub(super) volumes: BTreeMap<String, IgnoredAny>,
}

/// The times are in nanoseconds, and 0 stands for the default.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Healthcheck {
    #[serde(deserialize_with = "or_default")]
    pub(super) test: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) interval: u64,
    #[serde(deserialize_with = "or_default")]
    pub(super) timeout: u64,
    #[serde(deserialize_with = "or_default")]
    pub(super) start_period: u64,
    #[serde(deserialize_with = "or_default")]
    pub(super) start_interval: u64,
    #[serde(deserialize_with = "or_default")]
    pub(super) retries: u64,
}

impl ImageConfig {
    pub(super) fn of(config: &Value) -> Self {
        Self::deserialize(config).unwrap_or_default()
    }
}

fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(field: D) -> Result<T, D::Error> {
    Ok(T::deserialize(&Value::deserialize(field)?).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_null_or_invalid_field_leaves_the_others_in_effect() {
        let check = json!({"Test": ["NONE"], "Interval": -1, "Retries": 2});
        let config = json!({"Cmd": null, "ExposedPorts": [], "Volumes": {"/a": {}, "/b": null}, "Healthcheck": check});
        let ImageConfig { volumes, healthcheck, .. } = ImageConfig::of(&config);
        assert_eq!(Vec::from_iter(volumes.into_keys()), ["/a", "/b"]);
        assert_eq!((healthcheck.test.len(), healthcheck.interval, healthcheck.retries), (1, 0, 2));
    }
}
