//! Builds the runtime's sandbox and container specs from a pod spec and an image.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Container, Pod};
use corten_api::pod_options::PodOptions;
use corten_api::well_known::AWAIT_ATTACH_ANNOTATION;
use corten_base::blocking;

use crate::api_pod::{ContainerKind, container_named, containers};
use crate::devices::RunOptions;
use crate::env::{EnvInputs, config_error, environment, expand};
use crate::node_info::NodeInfo;
use crate::ports::{ContainerSpec, Image, PodExtensions, PodSpec, PortError};
use crate::security::{self, is_privileged};
use crate::sources::PodSources;
use crate::volumes::PodVolumes;
use crate::{cgroup_settings, files, pod_options, resources, signals, sysctls};

/// How long to wait for a volume's backing server before the container start is postponed.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds the sandbox spec of a pod.
pub(crate) fn pod_spec(pod: &Pod, node: &NodeInfo) -> Result<PodSpec, PortError> {
    let name =
        files::host_name(pod, node).map_err(|message| PortError { reason: "CreatePodSandboxConfigError", message })?;
    let flag = |flag: Option<bool>| flag == Some(true);
    let spec = pod.spec.as_ref();
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let mut sandbox = PodSpec {
        uid: text(&pod.metadata.uid),
        namespace: text(&pod.metadata.namespace),
        name: text(&pod.metadata.name),
        hostname: name.hostname,
        host_network: flag(spec.and_then(|spec| spec.host_network)),
        host_pid: flag(spec.and_then(|spec| spec.host_pid)),
        host_ipc: flag(spec.and_then(|spec| spec.host_ipc)),
        share_pid: flag(spec.and_then(|spec| spec.share_process_namespace)),
        sysctls: sysctls::settings(pod),
        user_namespace: spec.and_then(|spec| spec.host_users) == Some(false),
        privileged: spec.is_some_and(|spec| containers(spec).any(|(_, container)| is_privileged(&container))),
        handler: String::new(),
        resources: cgroup_settings::new_pod(pod, node),
        qos: resources::qos(pod).to_owned(),
        grace: spec.map_or(Duration::ZERO, crate::api_pod::grace_of),
        extensions: PodExtensions::default(),
    };
    pod_options::apply_to_pod(&PodOptions::of(pod), &mut sandbox);
    Ok(sandbox)
}

/// The images of a container, all present on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContainerImages {
    /// The container image.
    pub(crate) image: Image,
    /// Image IDs of its image volumes, by volume name.
    pub(crate) volumes: BTreeMap<String, String>,
}

/// Inputs for starting a container.
pub(crate) struct StartParams<'a> {
    /// The pod.
    pub(crate) pod: &'a Arc<Pod>,
    /// The container, one of the pod's.
    pub(crate) container: &'a Container,
    /// Its image and the images of its image volumes, already pulled.
    pub(crate) images: &'a ContainerImages,
    /// The ConfigMaps and Secrets that the pod refers to.
    pub(crate) sources: &'a PodSources,
    /// The pod's volumes.
    pub(crate) volumes: &'a Arc<PodVolumes>,
    /// Directory of the pod's logs.
    pub(crate) log_dir: &'a Path,
    /// Unique container ID: 64 hex digits.
    pub(crate) id: String,
    /// Restart count.
    pub(crate) attempt: u32,
    /// ID of the container whose PID namespace it joins, if any.
    pub(crate) target: Option<String>,
    /// Environment, mounts and device nodes of its allocated devices.
    pub(crate) device_options: RunOptions,
}

/// Builds the runtime spec of a container. Creates its log directory and its mount sources.
pub(crate) async fn container_spec(start: StartParams<'_>) -> Result<ContainerSpec, PortError> {
    let StartParams { pod, container, images, sources, volumes, log_dir, id, attempt, target, device_options } = start;
    let image = &images.image;
    let security = security::resolve(pod, container, image, volumes.node())?;
    let objects = sources.objects().await.map_err(config_error)?;
    let options = PodOptions::of(pod);
    let services = if options.omit_api_variables == Some(true) { Vec::new() } else { volumes.services().await };
    let files = {
        let (volumes, container) = (Arc::clone(volumes), container.clone());
        let files = blocking(move || volumes.files(&container)).await;
        files.map_err(|error| config_error(format!("volume setup task failed: {error}")))??
    };
    let (ips, node) = (&volumes.ips(), volumes.node());
    let inputs = EnvInputs { pod, ips, node, objects: &objects, services: &services, files: &files };
    let variables = environment(container, &inputs)?;
    let args = arguments(container, image, &variables)?;
    let hostname = files::host_name(pod, volumes.node()).map_err(config_error)?.hostname;
    let tty = container.tty == Some(true);
    let log_dir = log_dir.join(&container.name);
    let log_path = log_dir.join(format!("{attempt}.log"));
    let (mounts, devices) = {
        let (container, variables, images) = (container.clone(), variables.clone(), images.volumes.clone());
        let prepared = volumes.run_blocking(VOLUME_TIMEOUT, move |volumes| {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(&log_dir)
                .map_err(|error| config_error(format!("cannot create {}: {error}", log_dir.display())))?;
            Ok((volumes.mounts(&container, &variables, &images, attempt)?, volumes.devices(&container)?))
        });
        prepared.await?
    };
    let variables: Vec<(String, String)> = device_options.env.clone().into_iter().chain(variables).collect();
    let mut spec = ContainerSpec {
        id,
        pod_uid: pod.metadata.uid.clone().unwrap_or_default(),
        name: container.name.clone(),
        attempt,
        image: image.id.clone(),
        args,
        env: image.environment(&variables, &hostname, tty),
        cwd: image.resolve_working_dir(container.working_dir.as_deref().unwrap_or_default()),
        mounts: device_options.with_mounts(mounts),
        image_volumes: image.volumes.clone(),
        devices: devices.into_iter().chain(device_options.devices()).collect(),
        resources: cgroup_settings::new_container(pod, container, volumes.node()),
        log_path,
        tty,
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        awaits_attach: pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(AWAIT_ATTACH_ANNOTATION)),
        stop_signal: signals::of_container(container).unwrap_or_else(|| image.signal()),
        oom_score_adj: resources::oom_score_adj(pod, container, volumes.node().memory_capacity),
        target,
        ..security
    };
    if container_named(pod, &container.name).is_some_and(|(kind, _)| kind != ContainerKind::Ephemeral) {
        pod_options::apply_to_container(&options, &mut spec);
    }
    if security::joins_node_cgroup_namespace(pod, container) {
        spec.extensions.get_or_insert_default().host_cgroup_namespace = true;
    }
    Ok(spec)
}

/// Returns the command line with `$(VAR)` references expanded.
fn arguments(container: &Container, image: &Image, variables: &[(String, String)]) -> Result<Vec<String>, PortError> {
    let value = |name: &str| variables.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
    let expanded =
        |list: &Option<Vec<String>>| -> Vec<String> { list.iter().flatten().map(|text| expand(text, value)).collect() };
    image.command(expanded(&container.command), expanded(&container.args))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::Sources;
    use crate::testing::{self, FakeApi};
    use crate::volumes::Volumes;
    use corten_base::{Clock, Random};
    use corten_client::Informers;
    use expect_test::expect;
    use serde_json::{Value, json};
    use tokio_util::sync::CancellationToken;

    #[tokio::test]
    async fn builds_a_complete_container_spec() {
        let dir = tempfile::tempdir().expect("a directory");
        let api = FakeApi::default();
        api.put("configmaps", "demo", "cfg", json!({"data": {"mode": "fast"}}));
        api.put(
            "services",
            "default",
            "kubernetes",
            json!({"spec": {"clusterIP": "10.43.0.1", "ports": [{"port": 443}]}}),
        );
        let informers = Informers::new(api.client(), CancellationToken::new());
        let sources = Sources::new(&informers, informers.get(), "n1");
        let node = Arc::new(NodeInfo::example());
        let recorder = corten_client::Recorder::new(api.client(), "kubelet", None);
        let volumes = Volumes::new(
            dir.path(),
            Arc::clone(&node),
            Arc::clone(&sources),
            recorder,
            Clock::system(),
            Random::seeded(1),
        );
        let pod = Arc::new(testing::pod(json!({
            "metadata": {"name": "web", "namespace": "demo", "uid": "u1"},
            "spec": {"hostname": "front", "containers": [{"name": "main", "args": ["$(MODE)"], "workingDir": "srv",
                "resources": {"limits": {"cpu": "1", "memory": "1Mi"}, "requests": {"cpu": "1", "memory": "1Mi"}},
                "env": [{"name": "MODE", "valueFrom": {"configMapKeyRef": {"name": "cfg", "key": "mode"}}}],
                "volumeMounts": [{"name": "cfg", "mountPath": "/cfg"}]}],
                "volumes": [{"name": "cfg", "configMap": {"name": "cfg"}}]},
        })));
        let ips = ["10.42.0.5".parse().expect("an address")];
        let used = sources.watch_pod(&pod);
        let volumes = Arc::new(volumes.mount(&pod, &ips).await.expect("volumes"));
        let image = Image { id: "sha256:1".to_owned(), entrypoint: list(&["/testbox"]), ..Image::default() };
        let log_dir = dir.path().join("logs");
        let start = StartParams {
            pod: &pod,
            container: &pod.spec.as_ref().expect("a spec").containers[0],
            images: &ContainerImages { image, ..ContainerImages::default() },
            sources: &used,
            volumes: &volumes,
            log_dir: &log_dir,
            id: "c1".to_owned(),
            attempt: 2,
            target: None,
            device_options: RunOptions::default(),
        };
        let spec = container_spec(start).await.expect("a spec");
        assert!(log_dir.join("main").is_dir());
        let shown = format!("{spec:#?}\n").replace(&dir.path().display().to_string(), "");
        expect![[r#"
            ContainerSpec {
                id: "c1",
                pod_uid: "u1",
                name: "main",
                attempt: 2,
                image: "sha256:1",
                args: [
                    "/testbox",
                    "fast",
                ],
                env: [
                    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                    "HOSTNAME=front",
                    "MODE=fast",
                    "KUBERNETES_PORT=tcp://10.43.0.1:443",
                    "KUBERNETES_PORT_443_TCP=tcp://10.43.0.1:443",
                    "KUBERNETES_PORT_443_TCP_ADDR=10.43.0.1",
                    "KUBERNETES_PORT_443_TCP_PORT=443",
                    "KUBERNETES_PORT_443_TCP_PROTO=tcp",
                    "KUBERNETES_SERVICE_HOST=10.43.0.1",
                    "KUBERNETES_SERVICE_PORT=443",
                ],
                cwd: "/srv",
                mounts: [
                    Mount {
                        source: "/pods/u1/volumes/kubernetes.io~configmap/cfg",
                        target: "/cfg",
                        read_only: true,
                        recursive: false,
                        if_possible: false,
                        propagation: None,
                        image: None,
                    },
                    Mount {
                        source: "/pods/u1/etc-hosts",
                        target: "/etc/hosts",
                        read_only: false,
                        recursive: false,
                        if_possible: false,
                        propagation: None,
                        image: None,
                    },
                    Mount {
                        source: "/pods/u1/hostname",
                        target: "/etc/hostname",
                        read_only: false,
                        recursive: false,
                        if_possible: false,
                        propagation: None,
                        image: None,
                    },
                    Mount {
                        source: "/pods/u1/resolv.conf",
                        target: "/etc/resolv.conf",
                        read_only: false,
                        recursive: false,
                        if_possible: false,
                        propagation: None,
                        image: None,
                    },
                    Mount {
                        source: "/pods/u1/containers/main/2.termination-log",
                        target: "/dev/termination-log",
                        read_only: false,
                        recursive: false,
                        if_possible: false,
                        propagation: None,
                        image: None,
                    },
                ],
                image_volumes: [],
                devices: [],
                user: User {
                    name: "",
                    uid: None,
                    gid: None,
                    groups: [],
                    strict: false,
                },
                cap_add: [],
                cap_drop: [],
                privileged: false,
                read_only_root: false,
                no_new_privileges: false,
                seccomp: Default,
                app_armor: Default,
                unmasked: false,
                resources: Resources {
                    cpu_shares: Some(
                        1024,
                    ),
                    cpu_quota: Some(
                        100000,
                    ),
                    memory_limit: Some(
                        1048576,
                    ),
                    memory_high: None,
                    memory_min: None,
                    memory_low: None,
                    pids_limit: None,
                    cpuset: None,
                    huge_pages: [],
                },
                log_path: "/logs/main/2.log",
                tty: false,
                stdin: false,
                stdin_once: false,
                awaits_attach: false,
                stop_signal: 15,
                oom_score_adj: -997,
                target: None,
                extensions: None,
            }
        "#]]
        .assert_eq(&shown);
        let spec = pod_spec(&pod, &node).expect("a spec");
        assert_eq!(
            (spec.hostname.as_str(), spec.qos.as_str(), spec.resources.cpu_quota),
            ("front", "Guaranteed", Some(100_000))
        );
    }

    fn list(list: &[&str]) -> Vec<String> {
        list.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn command_and_args_against_entrypoint_and_cmd() {
        let image = Image { entrypoint: list(&["/entry"]), cmd: list(&["cmd"]), ..Image::default() };
        let variables = [("NAME".to_owned(), "value".to_owned())];
        let check = |fields: Value, image: &Image, expected: &[&str]| {
            let mut fields = fields;
            fields["name"] = "a".into();
            let container = serde_json::from_value(fields).expect("a container");
            assert_eq!(arguments(&container, image, &variables).map_err(|error| error.message), Ok(list(expected)));
        };
        check(json!({}), &image, &["/entry", "cmd"]);
        check(json!({"command": ["/own"]}), &image, &["/own"]);
        check(json!({"args": ["$(NAME)", "$(NONE)", "$$(NAME)"]}), &image, &["/entry", "value", "$(NONE)", "$(NAME)"]);
        check(json!({"command": ["/own"], "args": ["x"]}), &image, &["/own", "x"]);
        let container = serde_json::from_value(json!({"name": "a"})).expect("a container");
        let error = arguments(&container, &Image::default(), &[]).expect_err("nothing to run");
        assert_eq!((error.reason, error.message.as_str()), ("CreateContainerError", "no command specified"));
    }
}
