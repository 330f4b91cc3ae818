//! The keys that Kubernetes has no field for, as [pod options](corten_api::pod_options).

use corten_api::pod_options::{self, Device, PodOptions, Ulimit};
use corten_api::sysctl::{Namespace, SAFE, dotted};
use serde_json::{Value, json};

use super::{Service, Translator};
use crate::json::items;
use crate::load::Node;

/// The effect of a setting on a node without pod options.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// The service runs without it.
    Optional,
    /// The service does not run there.
    Essential,
}

/// The options of the service that is being translated.
#[derive(Default)]
pub(super) struct Options {
    pub(super) values: PodOptions,
    /// The keys that are essential.
    essential: Vec<String>,
}

impl Translator<'_> {
    /// Sets options for a key of the file, and checks them.
    pub(super) fn set_option(
        &mut self,
        service: &Service<'_>,
        key: &str,
        need: Need,
        set: impl FnOnce(&mut PodOptions),
    ) -> anyhow::Result<()> {
        set(&mut self.options.values);
        self.options.values.check().map_err(|why| service.error(key, &why))?;
        self.options.essential.extend((need == Need::Essential).then(|| key.to_owned()));
        if !self.target.has_extensions {
            let effect = if need == Need::Essential { "do not run the service" } else { "ignore it" };
            self.warn(service, key, &format!("not portable: clusters other than Corten {effect}"));
        }
        Ok(())
    }

    /// Sets the options of the keys that have no other part in the translation.
    pub(super) fn add_process_options(&mut self, service: &Service<'_>) -> anyhow::Result<()> {
        let node = service.node;
        for (name, limit) in node.entries("ulimits") {
            let limit = ulimit(limit)?;
            self.set_option(service, "ulimits", Need::Optional, |it| {
                it.ulimits.insert(name.to_owned(), limit);
            })?;
        }
        for entry in node.items("devices") {
            let device = device(entry)?;
            self.set_option(service, "devices", Need::Essential, |it| it.devices.push(device))?;
        }
        for rule in node.texts("device_cgroup_rules") {
            self.set_option(service, "device_cgroup_rules", Need::Essential, |it| it.device_rules.push(rule.into()))?;
        }
        if node.text("uts") == Some("host") {
            self.set_option(service, "uts", Need::Optional, |it| it.host_uts = Some(true))?;
        }
        if node.text("cgroup") == Some("host") {
            self.set_option(service, "cgroup", Need::Optional, |it| it.host_cgroup = Some(true))?;
        }
        if let Some(score) = node.text("oom_score_adj").and_then(|text| text.parse().ok()).filter(|score| *score != 0) {
            self.set_option(service, "oom_score_adj", Need::Optional, |it| it.oom_score_adj = Some(score))?;
        }
        let positive = |key: &str| node.text(key)?.parse::<u32>().ok().filter(|number| *number > 0);
        for key in ["pids_limit", "deploy.resources.limits.pids"] {
            if let Some(limit) = positive(key) {
                self.set_option(service, key, Need::Optional, |it| it.pids_limit = Some(limit))?;
            }
        }
        if let Some(shares) = positive("cpu_shares") {
            self.set_option(service, "cpu_shares", Need::Optional, |it| it.cpu_shares = Some(shares))?;
        }
        if let Some(cpus) = node.text("cpuset").filter(|cpus| !cpus.is_empty()) {
            self.set_option(service, "cpuset", Need::Optional, |it| it.cpuset = Some(cpus.to_owned()))?;
        }
        Ok(())
    }

    /// Returns the sysctls of a pod that has these host namespaces.
    pub(super) fn sysctls(&mut self, service: &Service<'_>, host_ipc: bool) -> anyhow::Result<Vec<Value>> {
        let mut sysctls = Vec::new();
        for (name, value) in service.node.pairs("sysctls") {
            let owner = match Namespace::for_sysctl(&dotted(&name)) {
                None => Some("the whole machine"),
                Some(Namespace::Net) if self.uses_host_network(service) => Some("the host's network"),
                Some(Namespace::Ipc) if host_ipc => Some("the host's IPC namespace"),
                Some(_) => None,
            };
            if let Some(owner) = owner {
                return Err(service.error("sysctls", &format!("{name} belongs to {owner}: set it on the node")));
            }
            if !SAFE.contains(&dotted(&name).as_str()) && self.target.has_extensions {
                self.set_option(service, "sysctls", Need::Essential, |it| it.unsafe_sysctls = Some(true))?;
            } else if !SAFE.contains(&dotted(&name).as_str()) {
                self.warn(service, "sysctls", &format!("not portable: the nodes must allow the unsafe sysctl {name}"));
            }
            sysctls.push(json!({"name": name, "value": value}));
        }
        Ok(sysctls)
    }

    /// Writes the service's options to its pod, and starts those of the next. Returns the keys that are essential.
    pub(super) fn finish_options(&mut self, metadata: &mut Value, spec: &mut Value) -> Vec<String> {
        let Options { mut values, mut essential } = std::mem::take(&mut self.options);
        if self.target.has_extensions {
            values.omit_api_variables = Some(true);
            values.single_process_oom =
                spec["containers"][0]["resources"]["limits"]["memory"].is_string().then_some(true);
        }
        if values.uses_devices() {
            let volume = json!({"name": "corten-devices", "hostPath": {"path": pod_options::DEVICE_DIR}});
            spec["volumes"] = items(&spec["volumes"]).iter().cloned().chain([volume]).collect();
        }
        if !essential.is_empty() {
            spec["nodeSelector"][pod_options::NODE_LABEL] = json!("true");
        }
        if values != PodOptions::default() {
            metadata["annotations"][pod_options::ANNOTATION] = json!(values.to_annotation());
        }
        essential.dedup();
        essential
    }
}

fn ulimit(node: &Node) -> anyhow::Result<Ulimit> {
    let number = |path: &str| node.text("").or(node.text(path))?.parse().ok();
    let limit = number("soft").zip(number("hard")).map(|(soft, hard)| Ulimit { soft, hard });
    limit.ok_or_else(|| node.error("a limit must be a number, or have the numbers `soft` and `hard`"))
}

/// Parses `SOURCE[:TARGET][:PERMISSIONS]` or the long syntax.
fn device(node: &Node) -> anyhow::Result<Device> {
    let (source, target, access) = match node.text("").map(|text| text.split(':').collect::<Vec<_>>()).as_deref() {
        None => (node.require("source")?, node.text("target"), node.text("permissions")),
        Some(&[source]) => (source, None, None),
        Some(&[source, access]) if !access.starts_with('/') => (source, None, Some(access)),
        Some(&[source, target]) => (source, Some(target), None),
        Some(&[source, target, access]) => (source, Some(target), Some(access)),
        Some(_) => return Err(node.error("expected SOURCE[:TARGET][:PERMISSIONS]")),
    };
    if source.contains('=') {
        return Err(node.error(format!("the CDI device {source} is not supported: name its files in /dev")));
    }
    Ok(Device {
        source: source.into(),
        target: target.unwrap_or(source).into(),
        access: access.unwrap_or("rwm").into(),
    })
}
