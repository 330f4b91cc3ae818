//! The supported parts of a bundle's `config.json`, and the list of unsupported fields.
//!
//! Spec: <https://github.com/opencontainers/runtime-spec/blob/v1.2.1/config.md>. Unknown fields are ignored, as it
//! requires.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use corten_shim::bundle::{Hooks, IdMap, Namespace};
use serde::Deserialize;
use serde_json::Value;

/// The fields of a section that have no struct field here.
type ExtraFields = BTreeMap<String, Value>;

/// Fields of the specification that this runtime does not support, by section.
const UNSUPPORTED: [(&str, &[&str]); 5] = [
    ("process", &["selinuxLabel", "scheduler", "ioPriority", "execCPUAffinity"]),
    ("linux", &["mountLabel", "intelRdt", "personality", "netDevices", "memoryPolicy"]),
    ("linux.resources", &["rdma"]),
    ("linux.resources.memory", &["kernel", "kernelTCP"]),
    ("linux.resources.blockIO", &["leafWeight", "weightDevice"]),
];

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Config {
    pub(super) oci_version: String,
    pub(super) process: Option<Process>,
    pub(super) root: Option<Root>,
    pub(super) hostname: Option<String>,
    pub(super) domainname: Option<String>,
    pub(super) mounts: Vec<Mount>,
    pub(super) hooks: Option<Hooks>,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) linux: Linux,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Root {
    pub(super) path: PathBuf,
    pub(super) readonly: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Mount {
    pub(crate) destination: PathBuf,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) source: PathBuf,
    pub(crate) options: Vec<String>,
    pub(crate) uid_mappings: Vec<IdMap>,
    pub(crate) gid_mappings: Vec<IdMap>,
}

/// A container process: the init process, or the input of `exec --process`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Process {
    pub(super) terminal: bool,
    pub(super) console_size: Option<Size>,
    pub(super) user: User,
    pub(super) args: Vec<String>,
    pub(super) env: Vec<String>,
    pub(super) cwd: PathBuf,
    pub(super) capabilities: Option<Capabilities>,
    pub(super) rlimits: Vec<Rlimit>,
    pub(super) no_new_privileges: bool,
    pub(super) apparmor_profile: String,
    pub(super) oom_score_adj: Option<i32>,
    #[serde(flatten)]
    others: ExtraFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Size {
    pub(super) height: u16,
    pub(super) width: u16,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) umask: Option<u32>,
    pub(super) additional_gids: Vec<u32>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Capabilities {
    pub(super) bounding: Vec<String>,
    pub(super) effective: Vec<String>,
    pub(super) permitted: Vec<String>,
    pub(super) inheritable: Vec<String>,
    pub(super) ambient: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Rlimit {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) soft: u64,
    pub(super) hard: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Linux {
    pub(super) namespaces: Vec<Namespace>,
    pub(super) uid_mappings: Vec<IdMap>,
    pub(super) gid_mappings: Vec<IdMap>,
    pub(super) time_offsets: BTreeMap<String, Offset>,
    pub(super) devices: Vec<Device>,
    pub(super) cgroups_path: String,
    pub(super) resources: Option<Resources>,
    pub(super) sysctl: BTreeMap<String, String>,
    pub(super) seccomp: Option<Value>,
    pub(super) rootfs_propagation: String,
    pub(super) masked_paths: Vec<PathBuf>,
    pub(super) readonly_paths: Vec<PathBuf>,
    #[serde(flatten)]
    others: ExtraFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Offset {
    pub(super) secs: i64,
    pub(super) nanosecs: u32,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Device {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) path: PathBuf,
    pub(super) major: u32,
    pub(super) minor: u32,
    pub(super) file_mode: Option<u32>,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

/// Cgroup limits. Also the input of `update`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Resources {
    pub(super) devices: Vec<DeviceRule>,
    pub(super) memory: Memory,
    pub(super) cpu: Cpu,
    pub(super) pids: Pids,
    #[serde(rename = "blockIO")]
    pub(super) block_io: BlockIo,
    pub(super) hugepage_limits: Vec<HugePages>,
    pub(super) network: Network,
    pub(super) unified: BTreeMap<String, String>,
    #[serde(flatten)]
    others: ExtraFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct DeviceRule {
    pub(super) allow: bool,
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) major: Option<i64>,
    pub(super) minor: Option<i64>,
    pub(super) access: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Memory {
    pub(super) limit: Option<i64>,
    pub(super) reservation: Option<i64>,
    /// Limit on memory plus swap.
    pub(super) swap: Option<i64>,
    pub(super) swappiness: Option<u64>,
    #[serde(rename = "disableOOMKiller")]
    pub(super) disable_oom_killer: bool,
    pub(super) check_before_update: bool,
    #[serde(flatten)]
    others: ExtraFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Cpu {
    pub(super) shares: Option<u64>,
    pub(super) quota: Option<i64>,
    pub(super) burst: Option<u64>,
    pub(super) period: Option<u64>,
    pub(super) realtime_runtime: Option<i64>,
    pub(super) realtime_period: Option<u64>,
    pub(super) cpus: String,
    pub(super) mems: String,
    pub(super) idle: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Pids {
    pub(super) limit: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct BlockIo {
    pub(super) weight: Option<u16>,
    pub(super) throttle_read_bps_device: Vec<Throttle>,
    pub(super) throttle_write_bps_device: Vec<Throttle>,
    #[serde(rename = "throttleReadIOPSDevice")]
    pub(super) throttle_read_iops_device: Vec<Throttle>,
    #[serde(rename = "throttleWriteIOPSDevice")]
    pub(super) throttle_write_iops_device: Vec<Throttle>,
    #[serde(flatten)]
    others: ExtraFields,
}

#[derive(Debug, Deserialize)]
pub(super) struct Throttle {
    pub(super) major: i64,
    pub(super) minor: i64,
    pub(super) rate: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct HugePages {
    pub(super) page_size: String,
    pub(super) limit: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Network {
    #[serde(rename = "classID")]
    pub(super) class_id: Option<u32>,
    pub(super) priorities: Vec<Priority>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Priority {
    pub(super) name: String,
    pub(super) priority: u32,
}

impl Config {
    /// Reads a bundle's `config.json`.
    pub(super) fn load(bundle: &Path) -> Result<Self, String> {
        let path = bundle.join("config.json");
        let text = std::fs::read(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        Self::parse(&text).map_err(|why| format!("{}: {why}", path.display()))
    }

    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        let config: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if !config.oci_version.starts_with("1.") {
            return Err(format!("version {:?} of the specification is not supported", config.oci_version));
        }
        config.process.as_ref().map_or(Ok(()), Process::check)?;
        reject_unsupported("linux", &config.linux.others)?;
        config.linux.resources.as_ref().map_or(Ok(()), Resources::check)?;
        Ok(config)
    }
}

impl Process {
    /// Parses a standalone process specification.
    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        let process: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        process.check().map(|()| process)
    }

    fn check(&self) -> Result<(), String> {
        reject_unsupported("process", &self.others)
    }
}

impl Resources {
    /// Parses a standalone resources specification.
    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        let resources: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        resources.check().map(|()| resources)
    }

    fn check(&self) -> Result<(), String> {
        reject_unsupported("linux.resources", &self.others)?;
        reject_unsupported("linux.resources.memory", &self.memory.others)?;
        reject_unsupported("linux.resources.blockIO", &self.block_io.others)
    }
}

/// Rejects unsupported fields that are set. Zero values are accepted, because Go callers often serialize them.
fn reject_unsupported(section: &str, others: &ExtraFields) -> Result<(), String> {
    let mut names = UNSUPPORTED.iter().filter(|(candidate, _)| *candidate == section).flat_map(|(_, names)| *names);
    let is_set = |value: &Value| match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(value) => value.as_f64() != Some(0.0),
        Value::String(value) => !value.is_empty(),
        Value::Array(value) => !value.is_empty(),
        Value::Object(value) => !value.is_empty(),
    };
    match names.find(|name| others.get(**name).is_some_and(is_set)) {
        Some(name) => Err(format!("{section}.{name} is not supported")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unsupported_fields_are_rejected_by_name() {
        let check = |config: Value| Config::parse(config.to_string().as_bytes()).map(drop);
        let refused = |what: &str| Err(format!("{what} is not supported"));
        assert_eq!(check(json!({"ociVersion": "1.2.1", "vm": {}, "x": 1})), Ok(()));
        for (section, expected) in [
            (json!({"process": {"selinuxLabel": "a:b:c"}}), refused("process.selinuxLabel")),
            (json!({"process": {"selinuxLabel": "", "scheduler": null}}), Ok(())),
            (json!({"linux": {"personality": {"domain": "LINUX32"}}}), refused("linux.personality")),
            (json!({"linux": {"resources": {"rdma": {"mlx5": {}}}}}), refused("linux.resources.rdma")),
            (json!({"linux": {"resources": {"memory": {"kernel": 5}}}}), refused("linux.resources.memory.kernel")),
            (json!({"linux": {"resources": {"memory": {"kernel": 0}}}}), Ok(())),
        ] {
            let mut config = json!({"ociVersion": "1.0.2"});
            config.as_object_mut().expect("an object").extend(section.as_object().expect("an object").clone());
            assert_eq!(check(config.clone()), expected, "{config}");
        }
        assert!(check(json!({"ociVersion": "2.0.0"})).is_err_and(|why| why.contains("2.0.0")));
        assert!(check(json!({"ociVersion": "1.0.0", "mounts": 5})).is_err());
    }
}
