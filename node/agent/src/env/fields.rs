//! The downward API.

use std::collections::BTreeMap;
use std::net::IpAddr;

use corten_api::api::core::v1::{Container, Pod, ResourceFieldSelector};
use corten_api::quantity::Quantity;

use crate::allocatable::Allocatable;
use crate::api_pod::regular_containers;
use crate::node_info::NodeInfo;
use crate::resources::{effective_amounts, pod_level};

/// Returns a pod field as text. `ips` are the pod's addresses.
pub(crate) fn field(path: &str, pod: &Pod, ips: &[IpAddr], node: &NodeInfo) -> Result<String, String> {
    let spec = pod.spec.as_ref();
    let first = |ips: &[IpAddr]| ips.first().map(ToString::to_string).unwrap_or_default();
    let all = |ips: &[IpAddr]| ips.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let text = |text: Option<&String>| text.cloned().unwrap_or_default();
    Ok(match path {
        "spec.nodeName" => text(spec.and_then(|spec| spec.node_name.as_ref())),
        "spec.serviceAccountName" => text(spec.and_then(|spec| spec.service_account_name.as_ref())),
        "spec.restartPolicy" => text(spec.and_then(|spec| spec.restart_policy.as_ref())),
        "spec.schedulerName" => text(spec.and_then(|spec| spec.scheduler_name.as_ref())),
        "status.phase" => text(pod.status.as_ref().and_then(|status| status.phase.as_ref())),
        "status.podIP" => first(ips),
        "status.podIPs" => all(ips),
        "status.hostIP" => first(&node.ips),
        "status.hostIPs" => all(&node.ips),
        path => metadata(path, pod)?,
    })
}

/// Returns a metadata field; downward API volumes support only these.
pub(crate) fn metadata(path: &str, pod: &Pod) -> Result<String, String> {
    let meta = &pod.metadata;
    let key = |prefix: &str| path.strip_prefix(prefix)?.strip_suffix("']");
    let entry = |map: &Option<BTreeMap<String, String>>, key: &str| {
        map.as_ref().and_then(|map| map.get(key)).cloned().unwrap_or_default()
    };
    Ok(match path {
        "metadata.name" => meta.name.clone().unwrap_or_default(),
        "metadata.namespace" => meta.namespace.clone().unwrap_or_default(),
        "metadata.uid" => meta.uid.clone().unwrap_or_default(),
        "metadata.labels" => lines(meta.labels.as_ref()),
        "metadata.annotations" => lines(meta.annotations.as_ref()),
        path => match (key("metadata.labels['"), key("metadata.annotations['")) {
            (Some(key), _) => entry(&meta.labels, key),
            (_, Some(key)) => entry(&meta.annotations, key),
            (None, None) => return Err(format!("unsupported fieldPath: {path}")),
        },
    })
}

fn lines(map: Option<&BTreeMap<String, String>>) -> String {
    let lines: Vec<String> = map.into_iter().flatten().map(|(key, value)| format!("{key}={}", quoted(value))).collect();
    lines.join("\n")
}

/// Quotes a string like Go's `%q`, the format that readers of these files parse.
fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for letter in text.chars() {
        match letter {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{b}' => out.push_str("\\v"),
            '\u{c}' => out.push_str("\\f"),
            letter if letter.is_control() && u32::from(letter) < 0x80 => {
                out.push_str(&format!("\\x{:02x}", u32::from(letter)));
            }
            letter if letter.is_control() => out.push_str(&format!("\\u{:04x}", u32::from(letter))),
            letter => out.push(letter),
        }
    }
    out.push('"');
    out
}

/// Returns a request or limit divided by the divisor, rounded up. An unset limit defaults to node allocatable. In the
/// environment of `default_container`, but not in a volume, a pod-level limit takes precedence over that.
pub(crate) fn resource(
    selector: &ResourceFieldSelector,
    pod: &Pod,
    default_container: Option<&Container>,
    allocatable: &Allocatable,
) -> Result<String, String> {
    let container = match selector.container_name.as_deref().filter(|name| !name.is_empty()) {
        None => default_container.ok_or_else(|| "the container must be named".to_owned())?,
        Some(name) => regular_containers(pod)
            .find(|container| container.name == name)
            .ok_or_else(|| format!("container {name} not found"))?,
    };
    let unsupported = || format!("unsupported container resource : {}", selector.resource);
    let (side, name) = selector.resource.split_once('.').ok_or_else(unsupported)?;
    let inherited = pod_level(pod).filter(|_| default_container.is_some() && ["cpu", "memory"].contains(&name));
    let (request, limit) = effective_amounts(container.resources.as_ref(), inherited, name);
    let value = match (side, name) {
        ("requests", _) => request,
        ("limits", "cpu") if limit.is_zero() => Quantity::from_millis(allocatable.cpu_millis),
        ("limits", "memory") if limit.is_zero() => Quantity::from_units(allocatable.memory_bytes),
        ("limits", "ephemeral-storage") if limit.is_zero() => Quantity::from_units(allocatable.ephemeral_bytes),
        ("limits", _) => limit,
        _ => return Err(unsupported()),
    };
    let divisor = selector.divisor.as_ref().and_then(|divisor| Quantity::from_api(divisor).ok());
    let divisor = divisor.filter(|divisor| !divisor.is_zero()).unwrap_or(Quantity::from_units(1));
    let (value, divisor) = match name {
        "cpu" => (value.millis(), divisor.millis()),
        "memory" | "ephemeral-storage" => (value.units(), divisor.units()),
        name if name.starts_with("hugepages-") => (value.units(), divisor.units()),
        _ => return Err(unsupported()),
    };
    let rounded_up = (i128::from(value) + i128::from(divisor) - 1) / i128::from(divisor.max(1));
    Ok(rounded_up.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use serde_json::json;

    #[test]
    fn fields_and_resources() {
        let pod = testing::pod(json!({
            "metadata": {"name": "web", "namespace": "demo", "uid": "u1", "labels": {"app": "web", "b": "2"},
                "annotations": {"note": "say \"hi\"\n"}},
            "spec": {"nodeName": "n1", "serviceAccountName": "sa", "containers": [{"name": "a", "resources": {
                "requests": {"cpu": "250m", "memory": "1Mi"}, "limits": {"memory": "1500Ki"}}}]},
        }));
        let node = NodeInfo::example();
        let ips = ["10.42.0.5".parse().expect("an address"), "fd00::5".parse().expect("an address")];
        for (path, expected) in [
            ("metadata.name", "web"),
            ("metadata.namespace", "demo"),
            ("metadata.uid", "u1"),
            ("metadata.labels['app']", "web"),
            ("metadata.labels['none']", ""),
            ("metadata.annotations['note']", "say \"hi\"\n"),
            ("metadata.labels", "app=\"web\"\nb=\"2\""),
            ("metadata.annotations", "note=\"say \\\"hi\\\"\\n\""),
            ("spec.nodeName", "n1"),
            ("spec.serviceAccountName", "sa"),
            ("status.podIP", "10.42.0.5"),
            ("status.podIPs", "10.42.0.5,fd00::5"),
            ("status.hostIP", "192.0.2.1"),
        ] {
            assert_eq!(field(path, &pod, &ips, &node).as_deref(), Ok(expected), "{path}");
        }
        assert!(field("spec.nonsense", &pod, &ips, &node).is_err());
        let container = pod.spec.as_ref().map(|spec| &spec.containers[0]);
        for (name, divisor, expected) in [
            ("requests.cpu", "0", "1"),
            ("requests.cpu", "1m", "250"),
            ("requests.memory", "1Ki", "1024"),
            ("limits.cpu", "1", "2"),
            ("limits.memory", "1Mi", "2"),
            ("limits.ephemeral-storage", "1Gi", "10"),
            ("requests.ephemeral-storage", "1", "0"),
        ] {
            let selector = serde_json::from_value(json!({"resource": name, "divisor": divisor})).expect("a selector");
            assert_eq!(
                resource(&selector, &pod, container, &node.allocatable).as_deref(),
                Ok(expected),
                "{name} {divisor}"
            );
        }
    }

    #[test]
    fn only_variables_default_to_the_pod_level_limit() {
        let spec = json!({"resources": {"limits": {"memory": "64Mi"}}, "containers": [{"name": "a"}]});
        let pod = testing::pod(json!({"metadata": {"name": "web"}, "spec": spec}));
        let selector = json!({"containerName": "a", "resource": "limits.memory", "divisor": "1Mi"});
        let selector = serde_json::from_value(selector).expect("a selector");
        let limit = |container| resource(&selector, &pod, container, &NodeInfo::example().allocatable);
        assert_eq!(limit(regular_containers(&pod).next()).as_deref(), Ok("64"));
        assert_eq!(limit(None).as_deref(), Ok("4096"));
    }
}
