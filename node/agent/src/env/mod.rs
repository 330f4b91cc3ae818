//! Container environment variables.
//!
//! Source: makeEnvironmentVariables of Kubernetes v1.36. Pure: the caller supplies all inputs.

mod expand;
pub(crate) mod fields;
mod files;
mod services;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::{Container, EnvVarSource, Pod, Service};
use indexed::Variables;

pub(crate) use expand::expand;
pub(crate) use files::Files;

pub(crate) use self::services::visible_services;
use crate::node_info::NodeInfo;
use crate::ports::PortError;
use crate::sources::Objects;

/// Inputs for resolving environment variables.
pub(crate) struct EnvInputs<'a> {
    /// The pod.
    pub(crate) pod: &'a Pod,
    /// Its addresses.
    pub(crate) ips: &'a [IpAddr],
    /// Its node.
    pub(crate) node: &'a NodeInfo,
    /// The referenced ConfigMaps and Secrets that exist.
    pub(crate) objects: &'a Objects,
    /// The Services that the pod can see.
    pub(crate) services: &'a [Arc<Service>],
    /// The files in its volumes that the container's variables refer to.
    pub(crate) files: &'a Files,
}

/// Resolves a container's environment variables, excluding those of its image.
pub(crate) fn environment(container: &Container, inputs: &EnvInputs<'_>) -> Result<Vec<(String, String)>, PortError> {
    let namespace = inputs.pod.metadata.namespace.as_deref().unwrap_or_default();
    let services = services::variables(inputs.services, namespace, services::has_links(inputs.pod));
    let mut variables = Variables::default();
    add_env_from(container, inputs, &mut variables)?;
    for variable in container.env.iter().flatten() {
        let literal = variable.value.as_deref().filter(|value| !value.is_empty());
        let value = match (literal, &variable.value_from) {
            (Some(value), _) => expand(value, |name| variables.get(name).or_else(|| services.get(name)).cloned()),
            (None, Some(from)) => match resolve_value_from(from, container, inputs).map_err(config_error)? {
                Some(value) => value,
                // Optional and missing.
                None => continue,
            },
            (None, None) => String::new(),
        };
        variables.set(variable.name.clone(), value);
    }
    for (name, value) in services {
        if variables.get(&name).is_none() {
            variables.set(name, value);
        }
    }
    Ok(variables.into_list())
}

/// Creates a `CreateContainerConfigError`.
pub(crate) fn config_error(message: impl Into<String>) -> PortError {
    PortError { reason: "CreateContainerConfigError", message: message.into() }
}

/// Adds the variables from `envFrom`.
fn add_env_from(container: &Container, inputs: &EnvInputs<'_>, variables: &mut Variables) -> Result<(), PortError> {
    for set in container.env_from.iter().flatten() {
        let prefix = set.prefix.as_deref().unwrap_or_default();
        let found: BTreeMap<&String, String> = if let Some(source) = &set.config_map_ref {
            match inputs.objects.config_map(&source.name) {
                Ok(map) => map.data.iter().flatten().map(|(key, value)| (key, value.clone())).collect(),
                Err(_) if source.optional == Some(true) => continue,
                Err(error) => return Err(config_error(error)),
            }
        } else if let Some(source) = &set.secret_ref {
            match inputs.objects.secret(&source.name) {
                Ok(secret) => secret.data.iter().flatten().map(|(key, value)| (key, text(&value.0))).collect(),
                Err(_) if source.optional == Some(true) => continue,
                Err(error) => return Err(config_error(error)),
            }
        } else {
            continue;
        };
        for (key, value) in found {
            let name = format!("{prefix}{key}");
            // Skip names that are invalid for exec(2), as upstream does.
            if !name.contains('=') && name.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') {
                variables.set(name, value);
            }
        }
    }
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Resolves `valueFrom`; `None` if the source is optional and missing.
fn resolve_value_from(
    from: &EnvVarSource,
    container: &Container,
    inputs: &EnvInputs<'_>,
) -> Result<Option<String>, String> {
    let namespace = inputs.pod.metadata.namespace.as_deref().unwrap_or_default();
    if let Some(selector) = &from.field_ref {
        return fields::field(&selector.field_path, inputs.pod, inputs.ips, inputs.node).map(Some);
    }
    if let Some(selector) = &from.resource_field_ref {
        return fields::resource(selector, inputs.pod, Some(container), &inputs.node.allocatable).map(Some);
    }
    let found = if let Some(selector) = &from.config_map_key_ref {
        let value = inputs.objects.config_map(&selector.name).and_then(|map| {
            let value = map.data.as_ref().and_then(|data| data.get(&selector.key)).cloned();
            value
                .ok_or_else(|| format!("couldn't find key {} in ConfigMap {namespace}/{}", selector.key, selector.name))
        });
        (value, selector.optional)
    } else if let Some(selector) = &from.secret_key_ref {
        let value = inputs.objects.secret(&selector.name).and_then(|secret| {
            let value = secret.data.as_ref().and_then(|data| data.get(&selector.key)).map(|value| text(&value.0));
            value.ok_or_else(|| format!("couldn't find key {} in Secret {namespace}/{}", selector.key, selector.name))
        });
        (value, selector.optional)
    } else if let Some(selector) = &from.file_key_ref {
        let (volume, path, key) = (&selector.volume_name, &selector.path, &selector.key);
        let text = inputs.files.get(&(volume.clone(), path.clone()));
        let value = match text {
            None => Err(format!("file {path:?} not found in volume {volume:?}")),
            Some(text) => files::value(text, key)?
                .filter(|value| !value.is_empty())
                .ok_or_else(|| format!("environment variable key {key:?} not found in file {path:?}")),
        };
        (value, selector.optional)
    } else {
        return Err("environment variable has an unsupported valueFrom source".to_owned());
    };
    match found {
        (Ok(value), _) => Ok(Some(value)),
        (Err(_), Some(true)) => Ok(None),
        (Err(error), _) => Err(error),
    }
}

/// Variables in insertion order.
mod indexed {
    use std::collections::HashMap;

    #[derive(Default)]
    pub(super) struct Variables {
        list: Vec<(String, String)>,
        indices: HashMap<String, usize>,
    }

    impl Variables {
        pub(super) fn get(&self, name: &str) -> Option<&String> {
            self.indices.get(name).map(|index| &self.list[*index].1)
        }

        pub(super) fn set(&mut self, name: String, value: String) {
            if let Some(index) = self.indices.get(&name) {
                self.list[*index].1 = value;
            } else {
                self.indices.insert(name.clone(), self.list.len());
                self.list.push((name, value));
            }
        }

        pub(super) fn into_list(self) -> Vec<(String, String)> {
            self.list
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use expect_test::{Expect, expect};
    use serde_json::{Value, json};

    fn check(container: &Value, expect: &Expect) {
        let pod = testing::pod(json!({
            "metadata": {"name": "web", "namespace": "demo", "uid": "u1"},
            "spec": {"enableServiceLinks": false, "containers": [container]},
        }));
        let objects = Objects::from_json(
            &[json!({"metadata": {"name": "cfg"}, "data": {"mode": "fast", "my-key.x": "1"}})],
            // "tiger"
            &[json!({"metadata": {"name": "login"}, "data": {"password": "dGlnZXI="}})],
        );
        let node = NodeInfo::example();
        let ips = ["10.42.0.5".parse().expect("an address")];
        let files = Files::from([(("v".to_owned(), "a.env".to_owned()), "MODE='slow'\nEMPTY=''".to_owned())]);
        let inputs = EnvInputs { pod: &pod, ips: &ips, node: &node, objects: &objects, services: &[], files: &files };
        let container = &pod.spec.as_ref().expect("a spec").containers[0];
        let shown = match environment(container, &inputs) {
            Ok(list) => list.iter().map(|(name, value)| format!("{name}={value}\n")).collect(),
            Err(error) => format!("{}: {}\n", error.reason, error.message),
        };
        expect.assert_eq(&shown);
    }

    #[test]
    fn values_sets_and_references() {
        check(
            &json!({"name": "a",
            "envFrom": [{"configMapRef": {"name": "cfg"}, "prefix": "C_"}, {"secretRef": {"name": "login"}},
                {"configMapRef": {"name": "none", "optional": true}}],
            "env": [
                {"name": "PLAIN", "value": "x"},
                {"name": "JOINED", "value": "$(PLAIN)-$(C_mode)-$$(PLAIN)-$(NONE)"},
                {"name": "KEY", "valueFrom": {"configMapKeyRef": {"name": "cfg", "key": "mode"}}},
                {"name": "SECRET", "valueFrom": {"secretKeyRef": {"name": "login", "key": "password"}}},
                {"name": "GONE", "valueFrom": {"secretKeyRef": {"name": "login", "key": "no", "optional": true}}},
                {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
                {"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
                {"name": "password", "value": "lion"},
                {"name": "FILE", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "a.env", "key": "MODE"}}},
                {"name": "EMPTY"},
            ]}),
            &expect![[r"
                C_mode=fast
                C_my-key.x=1
                password=lion
                PLAIN=x
                JOINED=x-fast-$(PLAIN)-$(NONE)
                KEY=fast
                SECRET=tiger
                IP=10.42.0.5
                CPU=2
                FILE=slow
                EMPTY=
            "]],
        );
    }

    #[test]
    fn errors_name_the_missing_object_or_key() {
        let variable = |from: Value| json!({"name": "a", "env": [{"name": "X", "valueFrom": from}]});
        check(
            &variable(json!({"configMapKeyRef": {"name": "none", "key": "k"}})),
            &expect![[r#"
                CreateContainerConfigError: configmap "none" not found
            "#]],
        );
        check(
            &variable(json!({"configMapKeyRef": {"name": "cfg", "key": "k"}})),
            &expect![[r"
                CreateContainerConfigError: couldn't find key k in ConfigMap demo/cfg
            "]],
        );
        check(
            &variable(json!({"secretKeyRef": {"name": "login", "key": "k"}})),
            &expect![[r"
                CreateContainerConfigError: couldn't find key k in Secret demo/login
            "]],
        );
        check(
            &variable(json!({"fileKeyRef": {"volumeName": "v", "path": "a.env", "key": "EMPTY"}})),
            &expect![[r#"
                CreateContainerConfigError: environment variable key "EMPTY" not found in file "a.env"
            "#]],
        );
        check(
            &json!({"name": "a", "envFrom": [{"secretRef": {"name": "none"}}]}),
            &expect![[r#"
                CreateContainerConfigError: secret "none" not found
            "#]],
        );
    }
}
