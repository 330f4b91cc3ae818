//! Describes the pods of compose services as containers. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use corten_api::api::core::v1::{Container, ContainerStatus, Pod};
use corten_api::compose::{self, Description};
use corten_api::pod_options::PodOptions;
use corten_api::well_known::COMPOSE_PROJECT_LABEL;
use corten_base::Timestamp;
use corten_network::{Protocol, PublishedPort};
use kube::ResourceExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::super::config::{Config, HostConfig, RestartPolicy};
use super::super::record::{self, Health, PodDetails, Record, State, Status};
use crate::filters::Labels;
use crate::networks::PodNetwork;
use crate::volumes::Volume;

/// A pod of a service, which has one container.
struct Replica<'a> {
    pod: &'a Pod,
    container: &'a Container,
    status: Option<&'a ContainerStatus>,
    description: Description,
    options: PodOptions,
    project: &'a str,
    service: &'a str,
    is_one_off: bool,
    /// Its Services send it connections.
    is_ready: bool,
}

/// Returns a record for each pod of a service. The nodes in `lost` do not respond.
pub(super) fn records(pods: &[&Pod], lost: &[String], now: Timestamp) -> Vec<Record> {
    let mut services = BTreeMap::<_, Vec<Replica<'_>>>::new();
    for replica in pods.iter().filter_map(|pod| Replica::new(pod, lost)) {
        services.entry((replica.pod.namespace(), replica.service, replica.is_one_off)).or_default().push(replica);
    }
    let mut records = Vec::new();
    for replicas in services.values_mut() {
        replicas.sort_by_key(|replica| (replica.created(), replica.pod.name_any()));
        let mut states: Vec<_> = replicas.iter().map(|replica| (replica, replica.state(replicas, now))).collect();
        // Numbers, and so names, go to the running ones first.
        states.sort_by_key(|(_, state)| (state.status.run().is_none(), state.status == Status::Removing));
        records
            .extend(states.into_iter().zip(1..).map(|((replica, state), number)| replica.record(state, number, pods)));
    }
    records
}

/// Returns the volumes that these containers mount, each once.
pub(super) fn volumes(records: &[Record]) -> Vec<Volume> {
    let mut volumes = BTreeMap::new();
    for record in records {
        let project = record.config.labels.iter().filter(|(key, _)| *key == "com.docker.compose.project");
        let labels: Labels = project.map(|(key, value)| (key.clone(), value.clone())).collect();
        for name in record.pod.iter().flat_map(|pod| &pod.mounts).filter_map(|mount| mount["Name"].as_str()) {
            volumes.entry(name).or_insert_with(|| Volume::of_project(name, record.created, labels.clone(), &record.id));
        }
    }
    volumes.into_values().collect()
}

/// Returns the time until the records of these pods may differ without a change of a pod.
pub(super) fn valid_for(pods: &[&Pod], now: Timestamp) -> Option<Duration> {
    pods.iter().filter_map(|pod| time_to_become_healthy(pod, now)).filter(|time| !time.is_zero()).min()
}

/// Returns the time that remains of the first health checks, if they have begun.
fn time_to_become_healthy(pod: &Pod, now: Timestamp) -> Option<Duration> {
    let probe = pod.spec.as_ref()?.containers.first()?.readiness_probe.as_ref()?;
    let status = pod.status.as_ref()?.container_statuses.as_ref()?.first().filter(|it| it.started == Some(true))?;
    let started = status.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0;
    let [period, threshold] = [probe.period_seconds, probe.failure_threshold].map(|it| it.unwrap_or(0).unsigned_abs());
    let age = now.duration_since(started).try_into().unwrap_or_default();
    Some(compose::unhealthy_after(period, threshold).saturating_sub(age))
}

fn id(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

fn container_id(pod: &Pod) -> String {
    id(pod.metadata.uid.as_deref().unwrap_or_default())
}

fn node(pod: &Pod) -> Option<&String> {
    pod.spec.as_ref()?.node_name.as_ref()
}

/// Reverses the escaping of `$(NAME)`.
fn unescape(text: &str) -> String {
    text.replace("$$", "$")
}

impl<'a> Replica<'a> {
    fn new(pod: &'a Pod, lost: &[String]) -> Option<Self> {
        let (labels, annotations) = (pod.labels(), pod.annotations());
        let workload = labels.get(compose::SERVICE_LABEL).or(labels.get(compose::ONE_OFF_LABEL))?;
        let description = annotations.get(compose::DESCRIPTION_ANNOTATION).map(|text| serde_json::from_str(text));
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        Some(Self {
            pod,
            container: pod.spec.as_ref()?.containers.first()?,
            status: pod.status.as_ref().and_then(|status| status.container_statuses.as_ref()?.first()),
            description: description.and_then(Result::ok).unwrap_or_default(),
            options: PodOptions::of(pod),
            project: labels.get(COMPOSE_PROJECT_LABEL)?,
            service: annotations.get(compose::SERVICE_NAME_ANNOTATION).unwrap_or(workload),
            is_one_off: !labels.contains_key(compose::SERVICE_LABEL),
            is_ready: pod.metadata.deletion_timestamp.is_none()
                && node(pod).is_some_and(|node| !lost.contains(node))
                && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
        })
    }

    fn created(&self) -> Timestamp {
        self.pod.metadata.creation_timestamp.as_ref().map(|time| time.0).unwrap_or_default()
    }

    /// Docker Compose runs one version of a service at a time. So that a proxy sends no request to the wrong one of
    /// these `replicas`, a pod that cannot serve is not shown as running beside one that can, nor one with outdated
    /// labels.
    fn state(&self, replicas: &[Self], now: Timestamp) -> State {
        let current = self.status.and_then(|status| status.state.as_ref());
        let running = current.and_then(|state| state.running.as_ref());
        let last = self.status.and_then(|status| status.last_state.as_ref());
        let exit = [current, last].into_iter().find_map(|state| state?.terminated.as_ref());
        let started_at = running.map_or_else(|| exit?.started_at.as_ref(), |it| it.started_at.as_ref()).map(|it| it.0);
        let mut serving = replicas.iter().filter(|other| other.is_ready && !self.is_one_off).peekable();
        let is_standby = !self.is_ready && self.container.readiness_probe.is_none() && serving.peek().is_some();
        let is_outdated = serving.next_back().is_some_and(|newest| {
            newest.created() > self.created() && newest.description.labels != self.description.labels
        });
        let phase = self.pod.status.as_ref().and_then(|status| status.phase.as_deref());
        let restart_count = self.status.map_or(0, |status| status.restart_count.unsigned_abs());
        let status = match () {
            () if self.pod.metadata.deletion_timestamp.is_some() || is_outdated => Status::Removing,
            () if matches!(phase, Some("Succeeded" | "Failed")) => Status::Exited,
            () if running.is_some() && !is_standby => {
                Status::Running { run: restart_count.to_string(), pid: 0, paused: false }
            }
            () if running.is_none() && exit.is_some() => Status::Restarting,
            () => Status::Created,
        };
        State {
            exit_code: exit.map_or(0, |exit| exit.exit_code),
            oom_killed: exit.is_some_and(|exit| exit.reason.as_deref() == Some("OOMKilled")),
            started_at,
            finished_at: exit.and_then(|exit| Some(exit.finished_at.as_ref()?.0)),
            restart_count,
            health: self.health(now),
            status,
            ..State::default()
        }
    }

    fn health(&self, now: Timestamp) -> Option<Health> {
        self.container.readiness_probe.as_ref()?;
        let status = match () {
            () if self.is_ready => "healthy",
            () if time_to_become_healthy(self.pod, now) == Some(Duration::ZERO) => "unhealthy",
            () => "starting",
        };
        Some(Health { status: status.to_owned(), failing_streak: 0, log: VecDeque::new() })
    }

    fn record(&self, state: State, number: u32, pods: &[&Pod]) -> Record {
        let (pod, project) = (self.pod, self.project);
        let name = match &self.description.name {
            _ if self.is_one_off => format!("{project}-{}", pod.name_any()),
            Some(name) if number == 1 => name.clone(),
            _ => format!("{project}-{}-{number}", self.service),
        };
        let network = self.network(&name, &state, pods);
        let mut host_config = HostConfig::default();
        host_config.network_mode.clone_from(&network.mode);
        host_config.restart_policy = self.restart_policy();
        host_config.privileged = self.container.security_context.as_ref().and_then(|it| it.privileged) == Some(true);
        let image_id = self.status.map_or("", |status| status.image_id.rsplit('@').next().unwrap_or_default());
        let engine_id = self.status.and_then(|status| status.container_id.as_ref()?.rsplit("://").next());
        let details = PodDetails {
            namespace: pod.namespace().unwrap_or_default(),
            name: pod.name_any(),
            uid: pod.uid().unwrap_or_default(),
            node: node(pod).cloned().unwrap_or_default(),
            container_id: engine_id.unwrap_or_default().to_owned(),
            mounts: self.mounts(),
        };
        Record {
            version: record::VERSION,
            id: container_id(pod),
            created: self.created(),
            image_id: image_id.to_owned(),
            layers: Vec::new(),
            config: self.config(number),
            host_config,
            mounts: Vec::new(),
            attachments: network.into(),
            name,
            state,
            pod: Some(Box::new(details)),
        }
    }

    fn config(&self, number: u32) -> Config {
        let container = self.container;
        let mut labels = self.description.labels.clone();
        for (key, value) in [
            ("project", self.project),
            ("service", self.service),
            ("container-number", &number.to_string()),
            ("oneoff", if self.is_one_off { "True" } else { "False" }),
        ] {
            labels.insert(format!("com.docker.compose.{key}"), value.to_owned());
        }
        let words = |list: &Option<Vec<String>>| Some(list.as_ref()?.iter().map(|word| unescape(word)).collect());
        let variables = container.env.iter().flatten();
        let variables =
            variables.map(|it| format!("{}={}", it.name, unescape(it.value.as_deref().unwrap_or_default())));
        let hostname = self.options.hostname.clone().or_else(|| self.pod.spec.as_ref()?.hostname.clone());
        let image = self.pod.annotations().get(compose::IMAGE_ANNOTATION).or(container.image.as_ref());
        let user = container.security_context.as_ref().and_then(|context| Some(context.run_as_user?.to_string()));
        Config {
            hostname: hostname.unwrap_or_else(|| self.pod.name_any()),
            domainname: self.options.domain_name.clone().unwrap_or_default(),
            user: self.options.user.clone().or(user).unwrap_or_default(),
            exposed_ports: self.description.ports.iter().map(|port| (port.clone(), json!({}))).collect(),
            tty: container.tty == Some(true),
            open_stdin: container.stdin == Some(true),
            env: Some(variables.collect()),
            cmd: words(&container.args),
            entrypoint: words(&container.command),
            image: image.cloned().unwrap_or_default(),
            working_dir: container.working_dir.clone().unwrap_or_default(),
            labels,
            ..Config::default()
        }
    }

    fn restart_policy(&self) -> RestartPolicy {
        let restarts = self.pod.spec.as_ref().is_some_and(|spec| spec.restart_policy.as_deref() != Some("Never"));
        let (name, limit) = match &self.options.finish {
            _ if !restarts => ("no", None),
            Some(finish) => ("on-failure", finish.max_restarts),
            None => ("always", None),
        };
        RestartPolicy { name: name.to_owned(), maximum_retry_count: limit.unwrap_or(0).into() }
    }

    fn network(&self, name: &str, state: &State, pods: &[&Pod]) -> PodNetwork<'_> {
        let is_owner = |other: &&&Pod| {
            let labels = &self.options.network_of;
            !labels.is_empty()
                && (other.namespace(), node(other)) == (self.pod.namespace(), node(self.pod))
                && labels.iter().all(|(key, value)| other.labels().get(key) == Some(value))
        };
        let owner = pods.iter().filter(is_owner).min_by_key(|owner| owner.metadata.deletion_timestamp.is_some());
        let is_on_host = self.pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
        let mut networks = Vec::from_iter(self.options.resolver.iter().flat_map(|it| it.networks.keys().cloned()));
        networks.extend(is_on_host.then(|| "host".to_owned()));
        let address = self.pod.status.as_ref().and_then(|status| status.pod_ip.as_ref()?.parse().ok());
        let address = address.filter(|_| !is_on_host && state.status.run().is_some());
        let published = self.container.ports.iter().flatten().filter_map(|port| {
            let name = port.name.as_ref()?;
            let bound = self.description.addresses.iter().find(|(_, names)| names.contains(name));
            Some(PublishedPort {
                address: Some(bound.map_or([0, 0, 0, 0].into(), |(address, _)| *address)),
                protocol: Protocol::parse(port.protocol.as_deref())?,
                port: compose::published_port(name)?,
                target: port.container_port.try_into().ok()?,
            })
        });
        PodNetwork {
            mode: match owner {
                Some(owner) => format!("container:{}", container_id(owner)),
                None => networks.first().cloned().unwrap_or_else(|| "none".to_owned()),
            },
            networks: networks.into_iter().map(|network| (network.clone(), id(&network))).collect(),
            names: vec![name.to_owned(), self.service.to_owned()],
            address,
            exposed: &self.description.ports,
            published: published.filter(|_| address.is_some()).collect(),
        }
    }

    fn mounts(&self) -> Vec<Value> {
        let volumes = self.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let mounts = self.container.volume_mounts.iter().flatten().filter_map(|mount| {
            let volume = volumes.clone().find(|volume| volume.name == mount.name)?;
            let mut document = match (&volume.host_path, &volume.persistent_volume_claim) {
                (Some(source), _) => json!({"Type": "bind", "Source": source.path}),
                (_, claim) => {
                    let derived = format!("{}_{}", self.project, claim.as_ref()?.claim_name);
                    let name = self.description.volumes.get(&mount.mount_path).unwrap_or(&derived);
                    json!({"Type": "volume", "Name": name, "Source": "", "Driver": crate::volumes::DRIVER})
                }
            };
            (document["Destination"], document["RW"]) = (json!(mount.mount_path), json!(mount.read_only != Some(true)));
            Some(document)
        });
        mounts.collect()
    }
}
