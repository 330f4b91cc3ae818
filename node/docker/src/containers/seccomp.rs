//! Converts Docker's seccomp profiles, whose rules may depend on the container and the host, to the OCI format.

use corten_image::architecture;
use corten_runtime::{ContainerSpec, container_capabilities};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::http::go_json;

/// The container's capabilities and the kernel version, against which conditions are evaluated.
pub(super) struct Environment {
    capabilities: Vec<u32>,
    kernel: (u32, u32),
}

/// `includes` or `excludes` of a rule.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Conditions {
    arches: Vec<String>,
    caps: Vec<String>,
    min_kernel: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Architecture {
    architecture: String,
    sub_architectures: Vec<String>,
}

impl Environment {
    pub(super) fn of(container: &ContainerSpec) -> Result<Self> {
        let kernel = kernel_version(&rustix::system::uname().release().to_string_lossy()).unwrap_or_default();
        Ok(Self { capabilities: container_capabilities(container)?, kernel })
    }

    fn has_capability(&self, name: &str) -> bool {
        let only = ContainerSpec {
            cap_drop: vec!["ALL".to_owned()],
            cap_add: vec![name.to_owned()],
            ..ContainerSpec::default()
        };
        container_capabilities(&only)
            .is_ok_and(|numbers| numbers.iter().all(|number| self.capabilities.contains(number)))
    }

    /// Returns the result of each condition.
    fn evaluate(&self, conditions: &Value) -> Result<Vec<bool>, String> {
        let Conditions { arches, caps, min_kernel } =
            go_json::from_value(conditions.clone()).map_err(|error| error.to_string())?;
        let mut results: Vec<bool> = caps.iter().map(|name| self.has_capability(name)).collect();
        results.extend((!arches.is_empty()).then(|| arches.iter().any(|name| name == architecture())));
        if !min_kernel.is_empty() {
            results
                .push(self.kernel >= kernel_version(&min_kernel).ok_or(format!("invalid minKernel {min_kernel:?}"))?);
        }
        Ok(results)
    }
}

fn kernel_version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.split(['.', '-']).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Returns the profile with only the rules that apply.
pub(super) fn to_oci(text: &str, environment: &Environment) -> Result<Value> {
    convert(text, environment).map_err(|why| Error::bad_request(format!("invalid seccomp profile: {why}")))
}

fn convert(text: &str, environment: &Environment) -> Result<Value, String> {
    let mut profile: serde_json::Map<String, Value> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let mut take = |field: &str| profile.remove(field).unwrap_or_default();
    let (map, rules) = (take("archMap"), take("syscalls"));
    let map: Vec<Architecture> = go_json::from_value(map).map_err(|error| format!("archMap: {error}"))?;
    let rules: Option<Vec<serde_json::Map<String, Value>>> =
        serde_json::from_value(rules).map_err(|error| format!("syscalls: {error}"))?;
    let native = format!("SCMP_ARCH_{}", std::env::consts::ARCH.to_uppercase());
    if let Some(Architecture { architecture, sub_architectures }) =
        map.into_iter().find(|entry| entry.architecture == native)
    {
        profile.insert("architectures".to_owned(), json!([vec![architecture], sub_architectures].concat()));
    }
    let mut selected = Vec::new();
    for mut rule in rules.unwrap_or_default() {
        let mut results = |field: &str| environment.evaluate(&rule.remove(field).unwrap_or_default());
        if results("includes")?.contains(&false) || results("excludes")?.contains(&true) {
            continue;
        }
        if let Some(name) = rule.remove("name").filter(|name| name != "")
            && rule
                .insert("names".to_owned(), json!([name]))
                .is_some_and(|names| names != json!([]) && !names.is_null())
        {
            return Err("both 'name' and 'names' are specified in a rule: use one of them".to_owned());
        }
        selected.push(rule);
    }
    profile.insert("syscalls".to_owned(), json!(selected));
    Ok(profile.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_apply_only_under_their_conditions() {
        let rule = |name: &str, field: &str, conditions: Value| json!({"name": name, "action": "SCMP_ACT_ALLOW", field: conditions});
        let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [
            rule("chown", "includes", json!({"caps": ["CAP_CHOWN"], "arches": [architecture()]})),
            rule("mount", "includes", json!({"caps": ["CAP_CHOWN", "CAP_SYS_ADMIN"]})),
            rule("clone", "excludes", json!({"caps": ["CAP_SYS_ADMIN"], "arches": ["s390x"]})),
            rule("fchown", "excludes", json!({"caps": ["CAP_SYS_ADMIN", "CAP_CHOWN"]})),
            rule("ptrace", "includes", json!({"minKernel": "4.8"})),
            rule("future", "includes", json!({"minKernel": "6.10"})),
            rule("s390_pci_mmio_read", "includes", json!({"arches": ["s390x"]})),
        ]});
        let environment = Environment { capabilities: vec![0], kernel: (6, 2) };
        let allowed = ["chown", "clone", "ptrace"].map(|name| json!({"names": [name], "action": "SCMP_ACT_ALLOW"}));
        let expected = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": allowed});
        assert_eq!(to_oci(&profile.to_string(), &environment), Ok(expected));
        let ambiguous = r#"{"syscalls": [{"name": "a", "names": ["b"]}]}"#;
        assert!(to_oci(ambiguous, &environment).unwrap_err().message.contains("both 'name' and 'names'"));
    }
}
