//! Parsing of runtime status and verbose info. The verbose info has no standard format; this follows containerd's.

use std::collections::HashMap;
use std::path::PathBuf;

use corten_grpc::cri::{RuntimeStatus, StatusResponse};
use serde::Deserialize;
use serde_json::Value;

/// Verbose info of a response: JSON values by key.
pub(crate) type Info = HashMap<String, String>;

/// Key of the info about the requested object.
const INFO: &str = "info";

fn parse_entry(info: &Info, name: &str) -> Value {
    info.get(name).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Returns the PID of a container's or sandbox's main process.
pub(crate) fn pid(info: &Info) -> Option<i32> {
    parse_entry(info, INFO)["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0)
}

/// Returns a sandbox's network namespace: that of its main process or, if there is none, as with VM-based runtimes, the
/// path in its runtime spec.
pub(crate) fn network(info: &Info) -> Option<PathBuf> {
    if let Some(pid) = pid(info) {
        return Some(format!("/proc/{pid}/ns/net").into());
    }
    let spec = parse_entry(info, INFO)["runtimeSpec"].take();
    let namespaces = spec["linux"]["namespaces"].as_array()?;
    let network = namespaces.iter().find(|namespace| namespace["type"] == "network")?;
    network["path"].as_str().filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Returns why the runtime is not ready, in the kubelet's wording.
pub(crate) fn not_ready_reason(status: &RuntimeStatus) -> Option<String> {
    let needed = [("RuntimeReady", "container runtime"), ("NetworkReady", "container runtime network")];
    needed.into_iter().find_map(|(name, what)| {
        let condition = status.conditions.iter().find(|condition| condition.r#type == name);
        match condition {
            Some(condition) if condition.status => None,
            Some(condition) => Some(format!(
                "{what} not ready: {name}=false reason:{} message:{}",
                condition.reason, condition.message
            )),
            None => Some(format!("{what} not ready: condition {name} is missing")),
        }
    })
}

/// Execution parameters of an image, as in the OCI image specification.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct ImageConfig {
    pub(crate) user: String,
    pub(crate) env: Vec<String>,
    pub(crate) entrypoint: Vec<String>,
    pub(crate) cmd: Vec<String>,
    pub(crate) working_dir: String,
    pub(crate) stop_signal: String,
}

/// Returns the image config; `None` if the runtime does not report it.
pub(crate) fn image_config(info: &Info) -> Option<ImageConfig> {
    let mut config = parse_entry(info, INFO)["imageSpec"]["config"].take();
    // Empty lists are encoded as null.
    if let Some(fields) = config.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    serde_json::from_value(config).ok()
}

/// Optional features that a runtime supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Features {
    pub(crate) strict_groups: bool,
    pub(crate) recursive_read_only: bool,
    pub(crate) cdi: bool,
}

impl Features {
    pub(crate) fn from_status(status: &StatusResponse) -> Self {
        let default = status.runtime_handlers.iter().find(|handler| handler.name.is_empty());
        let default = default.and_then(|handler| handler.features).unwrap_or_default();
        // CRI does not report CDI. containerd has had a setting since 1.7, and only its versions 1.x have both other keys.
        let config = parse_entry(&status.info, "config");
        let is_containerd_1 = config["containerdRootDir"].is_string() && config["sandboxImage"].is_string();
        Self {
            cdi: config["enableCDI"].as_bool().unwrap_or(!is_containerd_1),
            strict_groups: status.features.is_some_and(|features| features.supplemental_groups_policy),
            recursive_read_only: default.recursive_read_only_mounts,
        }
    }
}

/// A runtime's CNI binary and configuration directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CniDirs {
    pub(crate) bin_dir: PathBuf,
    pub(crate) conf_dir: PathBuf,
}

impl CniDirs {
    /// Reads the directories from the runtime's config, or returns the conventional defaults.
    pub(crate) fn from_info(info: &Info) -> Self {
        let cni = parse_entry(info, "config")["cni"].take();
        // Newer versions have the list `binDirs` instead of `binDir`.
        let programs = cni["binDirs"][0].as_str().or(cni["binDir"].as_str()).filter(|path| !path.is_empty());
        let settings = cni["confDir"].as_str().filter(|path| !path.is_empty());
        Self {
            bin_dir: programs.unwrap_or("/opt/cni/bin").into(),
            conf_dir: settings.unwrap_or("/etc/cni/net.d").into(),
        }
    }
}

/// Returns the sandbox (pause) image, if the runtime reports one.
pub(crate) fn sandbox_image(info: &Info) -> Option<String> {
    parse_entry(info, "config")["sandboxImage"].as_str().map(str::to_owned)
}

/// Returns whether the runtime uses the systemd cgroup driver. Fallback for runtimes without the `RuntimeConfig` call:
/// containerd before 2.0.
pub(crate) fn has_systemd_cgroups(info: &Info) -> bool {
    let containerd = parse_entry(info, "config")["containerd"].take();
    let runtime = containerd["defaultRuntimeName"].as_str().unwrap_or("runc");
    containerd["runtimes"][runtime]["options"]["SystemdCgroup"] == true
}

#[cfg(test)]
mod tests {
    use corten_grpc::cri::RuntimeCondition;

    use super::*;

    fn info(topic: &str, text: &str) -> Info {
        Info::from([(topic.to_owned(), text.to_owned())])
    }

    #[test]
    fn processes_are_found() {
        assert_eq!(pid(&info("info", r#"{"pid": 42, "sandboxID": "s"}"#)), Some(42));
        for nothing in [r#"{"pid": 0}"#, r#"{"pid": "x"}"#, "{}", "junk"] {
            assert_eq!(pid(&info("info", nothing)), None, "{nothing}");
        }
    }

    #[test]
    fn networks_are_found_without_a_process() {
        let spec = r#"{"pid": 0, "runtimeSpec": {"linux": {"namespaces": [{"type": "ipc"},
            {"type": "network", "path": "/run/netns/a"}]}}}"#;
        assert_eq!(network(&info("info", spec)), Some("/run/netns/a".into()));
        assert_eq!(network(&info("info", r#"{"pid": 7}"#)), Some("/proc/7/ns/net".into()));
        for nothing in ["{}", r#"{"runtimeSpec": {"linux": {"namespaces": [{"type": "network"}]}}}"#] {
            assert_eq!(network(&info("info", nothing)), None, "{nothing}");
        }
    }

    #[test]
    fn runtime_and_network_must_both_be_ready() {
        let condition = |name: &str, status| RuntimeCondition {
            r#type: name.to_owned(),
            status,
            reason: "Why".to_owned(),
            message: "so".to_owned(),
        };
        let reason = |runtime, network| {
            let conditions = vec![condition("RuntimeReady", runtime), condition("NetworkReady", network)];
            not_ready_reason(&RuntimeStatus { conditions })
        };
        assert_eq!(reason(true, true), None);
        let why = "container runtime network not ready: NetworkReady=false reason:Why message:so";
        assert_eq!(reason(true, false).as_deref(), Some(why));
        assert!(
            reason(false, false).is_some_and(|why| why.starts_with("container runtime not ready: RuntimeReady=false"))
        );
    }

    #[test]
    fn cdi_is_supported_unless_containerd_would_ignore_it() {
        let has_cdi =
            |config| Features::from_status(&StatusResponse { info: info("config", config), ..Default::default() }).cdi;
        assert!(!has_cdi(r#"{"containerdRootDir": "/c", "sandboxImage": "pause"}"#));
        assert!(!has_cdi(r#"{"containerdRootDir": "/c", "enableCDI": false}"#));
        assert!(has_cdi(r#"{"containerdRootDir": "/c", "sandboxImage": "pause", "enableCDI": true}"#));
        assert!(has_cdi(r#"{"containerdRootDir": "/c"}"#) && has_cdi(r#"{"sandboxImage": "pause"}"#));
    }

    #[test]
    fn image_config_is_parsed() {
        let text = r#"{"chainID": "x", "imageSpec": {"os": "linux", "config":
            {"Entrypoint": ["/testbox"], "Cmd": null, "Env": ["A=b"], "StopSignal": "SIGQUIT"}}}"#;
        let config = image_config(&info("info", text)).expect("a config");
        assert_eq!((config.entrypoint, config.cmd.len()), (vec!["/testbox".to_owned()], 0));
        assert_eq!((config.env, config.stop_signal.as_str()), (vec!["A=b".to_owned()], "SIGQUIT"));
        assert_eq!(image_config(&Info::new()), None);
    }

    #[test]
    fn cgroup_driver_is_read_from_the_containerd_config() {
        let runtimes = r#""runtimes": {"runc": {"options": {"SystemdCgroup": true}}, "crun": {"options": null}}"#;
        for (text, expected) in [
            (format!(r#"{{"containerd": {{"defaultRuntimeName": "runc", {runtimes}}}}}"#), true),
            (format!(r#"{{"containerd": {{"defaultRuntimeName": "crun", {runtimes}}}}}"#), false),
            ("{}".to_owned(), false),
        ] {
            assert_eq!(has_systemd_cgroups(&info("config", &text)), expected, "{text}");
        }
    }

    #[test]
    fn cni_dirs_come_from_the_runtime_config() {
        let dirs = |text| {
            let CniDirs { bin_dir: programs, conf_dir: settings } = CniDirs::from_info(&info("config", text));
            (programs.display().to_string(), settings.display().to_string())
        };
        let pair = |programs: &str, settings: &str| (programs.to_owned(), settings.to_owned());
        assert_eq!(dirs(r#"{"cni": {"binDir": "/b", "confDir": "/c"}}"#), pair("/b", "/c"));
        assert_eq!(dirs(r#"{"cni": {"binDir": "", "binDirs": ["/b2"], "confDir": "/c"}}"#), pair("/b2", "/c"));
        assert_eq!(dirs("{}"), pair("/opt/cni/bin", "/etc/cni/net.d"));
    }
}
