//! The Deployment, Job or CronJob of a service.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::compose::DESCRIPTION_ANNOTATION;
use corten_api::networks;
use corten_api::pod_options::Finish;
use corten_api::well_known::{HOSTNAME_LABEL, NOT_READY_FALLBACK_ANNOTATION};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::health::Health;
use super::mounts::Fill;
use super::placement::{self, Placement, VolumeGroup};
use super::{Service, Translator, availability, has_pod_options, host_name, names, routes};
use crate::json::clean;
use crate::object::{Kind, Object};

/// How long a pod keeps serving after it is told to stop, while the nodes remove it from their rules and from DNS.
pub(super) const DRAIN_SECONDS: u64 = 3;
/// The key of a service that runs at certain times.
const SCHEDULE_KEY: &str = "x-corten-schedule";
const MAX_AWAITED_PORTS: usize = 64;
const DEFAULT_GRACE_SECONDS: u64 = 10;
/// Retries of a Job with `restart: on-failure` and no limit.
const DEFAULT_JOB_RETRIES: u64 = 6;

/// A translated service.
#[derive(Clone)]
pub(crate) struct Workload {
    /// Name in the Compose file.
    pub(crate) name: String,
    /// Name of its Deployment, Job or CronJob.
    pub(crate) id: String,
    pub(crate) object: Object,
    /// Its Services and NetworkPolicies.
    pub(crate) network: Vec<Object>,
    /// Hash of the pod template.
    pub(crate) revision: String,
    pub(crate) replicas: u64,
    /// Why the old pods must stop before the new ones start.
    pub(crate) stops_first: Option<&'static str>,
    /// It keeps no data, and may run twice.
    pub(crate) is_stateless: bool,
    /// The file says that the service ends, so `up --wait` waits for that however long it takes.
    pub(crate) must_complete: bool,
    /// The file asks for restarts, so one exit is not a failure.
    pub(crate) restarts: bool,
    /// It serves nothing, so an exit with 0 is not a failure.
    pub(crate) may_exit: bool,
    /// Time after which a container whose health check has not passed is unhealthy.
    pub(crate) health_timeout: Option<Duration>,
    pub(crate) dependencies: Vec<Dependency>,
    pub(crate) fills: Vec<Fill>,
    pub(crate) volume_group: VolumeGroup,
    /// Foreground `up` shows its logs.
    pub(crate) attach: bool,
}

/// An entry of `depends_on`. A workload's annotation stores it.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Dependency {
    #[serde(rename = "service")]
    pub(crate) name: String,
    pub(crate) condition: Condition,
    pub(crate) required: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Condition {
    Healthy,
    Completed,
    /// Also stands for a condition of a later release.
    #[serde(other)]
    Started,
}

impl Workload {
    pub(crate) fn is_job(&self) -> bool {
        self.object.kind() == Kind::Job
    }

    pub(crate) fn is_scheduled(&self) -> bool {
        self.object.kind() == Kind::CronJob
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Restart {
    Unset,
    Never,
    OnFailure(Option<u64>),
    Always,
}

impl Translator<'_> {
    pub(super) fn workload(&mut self, service: &Service<'_>) -> anyhow::Result<Workload> {
        let node = service.node;
        let (restart, replicas) = (restart(service)?, self.replicas(service)?);
        let (must_complete, health) = (self.must_complete(service), self.health(service)?);
        let schedule = node.text(SCHEDULE_KEY).filter(|text| !text.is_empty());
        if schedule.is_some() && (must_complete || !node.items("ports").is_empty() || routes::has_any(node)) {
            return Err(
                service.error(SCHEDULE_KEY, "a scheduled service has no ports or host names, and none waits for it")
            );
        }
        let is_server = self.is_server(service, health.is_some());
        let is_job = must_complete || schedule.is_some() || (restart == Restart::Never && !is_server);
        let health = health.filter(|_| !is_job);
        if !is_job {
            self.add_restart_policy(service, restart);
        }
        let mounts = self.mounts(service, replicas, is_job)?;
        let mut ports = self.ports(service)?;
        let ingress = self.ingress(service, &mut ports)?;
        let stops_first = match node.text("deploy.update_config.order") {
            _ if schedule.is_some() => None,
            _ if self.uses_host_network(service) => Some("it uses the host's network"),
            _ if self.network_owner(node).is_some() || self.lends_network(service) => {
                Some("it shares its network namespace")
            }
            Some("stop-first") => Some("its update order is stop-first"),
            Some(_) => None,
            None if !mounts.image_volumes.is_empty() => Some("its image has a VOLUME"),
            None if !node.items("devices").is_empty() => Some("it has a device"),
            None => mounts.has_data.then_some("it has a writable volume"),
        };
        let drain = if is_job || stops_first.is_some() { 0 } else { DRAIN_SECONDS };
        let mut container = self.container(service, drain)?;
        if !is_job {
            self.add_probes(service, health.as_ref(), &ports, &mut container);
        }
        let variables = self.hide_variables(service, &mut container)?;
        container["ports"] = json!(ports.container);
        container["volumeMounts"] = json!(mounts.mounts);

        let mut spec = self.pod_spec(service)?;
        spec["restartPolicy"] = json!(is_job.then_some("Never"));
        spec["terminationGracePeriodSeconds"] =
            json!(node.seconds("stop_grace_period").unwrap_or(DEFAULT_GRACE_SECONDS) + drain);
        spec["containers"] = json!([container]);
        spec["volumes"] = mounts.volumes.iter().cloned().chain(variables).collect();
        let mut metadata = self.pod_metadata(service);
        metadata["annotations"][names::IMAGE_VOLUMES] =
            json!((!mounts.image_volumes.is_empty()).then(|| json!(mounts.image_volumes).to_string()));
        metadata["annotations"][DESCRIPTION_ANNOTATION] = json!(self.description(service, &ports));
        if mounts.has_data && stops_first.is_some() && replicas == 1 {
            placement::exclude_predecessor(service, &mut metadata, &mut spec);
        }
        let mut network = self.name_services(service, &ports, replicas, &mut metadata)?;
        network.extend(ports.services.iter().cloned().chain(self.service_policies(service, &ports)).chain(ingress));
        for object in network.iter_mut().filter(|object| self.target.has_extensions && object["kind"] == "Service") {
            // As under Compose, a name can be used before its container is healthy.
            object["metadata"]["annotations"][NOT_READY_FALLBACK_ANNOTATION] = json!("true");
        }
        if stops_first.is_some() && !is_job && self.options.values.resolver.is_some() {
            let tcp = ports.declared.iter().filter(|(_, protocol)| protocol == "TCP");
            let has_other_ports_only = !ports.declared.is_empty() && tcp.clone().count() == 0;
            self.options.values.await_listener =
                (!has_other_ports_only).then(|| tcp.map(|(port, _)| *port).take(MAX_AWAITED_PORTS).collect());
        }
        let essential = self.finish_options(&mut metadata, &mut spec);
        self.require_pod_options(service, &essential, &spec)?;
        let mut template = clean(json!({"metadata": metadata, "spec": spec}));
        let revision = names::hash(template.to_string().as_bytes());
        let is_stateless = !is_job && stops_first.is_none() && !mounts.has_data && !mounts.has_claim();
        if !is_job {
            availability::add(service, is_stateless, &mut template);
        }

        let (kind, spec) = if is_job {
            let retries =
                if let Restart::OnFailure(limit) = restart { limit.unwrap_or(DEFAULT_JOB_RETRIES) } else { 0 };
            let count = (replicas != 1).then_some(replicas);
            let job =
                json!({"completions": count, "parallelism": count, "backoffLimit": retries, "template": template});
            match schedule {
                Some(schedule) => (Kind::CronJob, self.schedule(service, schedule, &job)),
                None => (Kind::Job, job),
            }
        } else {
            let surge = node
                .count("deploy.update_config.parallelism")
                .map_or(json!(1), |n| if n == 0 { json!("100%") } else { json!(n) });
            let strategy = match stops_first {
                Some(_) => json!({"type": "Recreate"}),
                None => json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": 0}}),
            };
            let spec = json!({
                "replicas": replicas,
                "revisionHistoryLimit": 2,
                "minReadySeconds": node.seconds("deploy.update_config.monitor"),
                "selector": {"matchLabels": service.selector()},
                "strategy": strategy,
                "template": template,
            });
            (Kind::Deployment, spec)
        };
        let object = self.object(kind, &service.id, Some(service), node.pairs("deploy.labels"), json!({"spec": spec}));
        let decode = |json| Object::new(json).map_err(|error| node.error(format!("{error:#}")));
        Ok(Workload {
            name: service.name.to_owned(),
            id: service.id.clone(),
            object: decode(object)?,
            network: network.into_iter().map(decode).collect::<anyhow::Result<_>>()?,
            revision,
            replicas,
            stops_first,
            is_stateless,
            must_complete,
            restarts: matches!(restart, Restart::Always | Restart::OnFailure(_)),
            may_exit: self.target.salt.is_some() && !is_job && !is_server && restart != Restart::Always,
            health_timeout: health.as_ref().map(Health::deadline),
            dependencies: self.dependencies(service),
            fills: mounts.fills,
            volume_group: self.volume_group(service),
            attach: node.boolean("attach") != Some(false),
        })
    }

    /// Returns the spec of a CronJob. Like those of `run`, its Jobs are not services.
    fn schedule(&self, service: &Service<'_>, text: &str, job: &Value) -> Value {
        let zoned = text.strip_prefix("CRON_TZ=").or(text.strip_prefix("TZ=")).and_then(|rest| rest.split_once(' '));
        let mut metadata = json!({"labels": {names::ONE_OFF: service.id}});
        self.add_labels(&mut metadata, None, BTreeMap::new());
        json!({
            "schedule": zoned.map_or(text, |(_, schedule)| schedule).trim(),
            "timeZone": zoned.map_or("Etc/UTC", |(zone, _)| zone),
            "suspend": false,
            "concurrencyPolicy": "Forbid",
            "successfulJobsHistoryLimit": 1,
            "jobTemplate": {"metadata": metadata, "spec": job},
        })
    }

    /// Keeps a service that ends by itself from being restarted, unless its policy says so.
    fn add_restart_policy(&mut self, service: &Service<'_>, restart: Restart) {
        if !self.target.has_extensions {
            if matches!(restart, Restart::Never | Restart::OnFailure(_)) {
                self.warn(service, "restart", "the service runs as a Deployment, which restarts it whenever it exits");
            }
            return;
        }
        if restart == Restart::Never {
            self.warn(service, "restart", "the service is a server, so it is restarted if it fails");
        }
        let limit = if let Restart::OnFailure(limit) = restart { limit.filter(|limit| *limit > 0) } else { None };
        let max_restarts = limit.and_then(|limit| limit.try_into().ok());
        self.options.values.finish = (restart != Restart::Always).then_some(Finish { max_restarts });
    }

    /// Fails if no node that a pod can have implements the options of these keys.
    fn require_pod_options(&self, service: &Service<'_>, keys: &[String], spec: &Value) -> anyhow::Result<()> {
        let pinned = spec["nodeSelector"][HOSTNAME_LABEL].as_str();
        let fits = |labels| has_pod_options(labels) && pinned.is_none_or(|node| host_name(labels) == Some(node));
        match keys.first().filter(|_| !self.target.nodes.is_empty() && !self.target.nodes.iter().any(fits)) {
            Some(key) => Err(service.error(key, "needs a node with this release of Corten and its own runtime")),
            None => Ok(()),
        }
    }

    fn must_complete(&self, service: &Service<'_>) -> bool {
        let conditions = self.project.defined.values().filter_map(|other| other.get("depends_on")?.child(service.name));
        let is_awaited =
            conditions.filter_map(|entry| entry.text("condition")).any(|text| text == "service_completed_successfully");
        is_awaited || service.node.text("deploy.mode") == Some("replicated-job")
    }

    /// Returns whether a service has ports or a health check. Those of the image count only for the image's command.
    fn is_server(&self, service: &Service<'_>, has_health_check: bool) -> bool {
        let has = |key: &str| !service.node.items(key).is_empty();
        let exposes = !self.image_config(service).exposed_ports.is_empty();
        has("ports")
            || service.node.get(routes::KEY).is_some()
            || has("expose")
            || (has_health_check && has("healthcheck.test"))
            || (!has("command") && !has("entrypoint") && (has_health_check || exposes))
    }

    fn replicas(&mut self, service: &Service<'_>) -> anyhow::Result<u64> {
        if service.node.text("deploy.mode") == Some("global") {
            self.warn(service, "deploy.mode", "as under Docker Compose, the service does not run on every node");
        }
        match (service.node.count("scale"), service.node.count("deploy.replicas")) {
            (Some(scale), Some(replicas)) if scale != replicas => {
                Err(service.error("scale", "differs from `deploy.replicas`"))
            }
            (scale, replicas) => Ok(self.target.scale.get(service.name).copied().or(scale).or(replicas).unwrap_or(1)),
        }
    }

    fn dependencies(&mut self, service: &Service<'_>) -> Vec<Dependency> {
        let mut dependencies = Vec::new();
        for (name, entry) in service.node.entries("depends_on") {
            let condition = match entry.text("condition") {
                Some("service_healthy") => Condition::Healthy,
                Some("service_completed_successfully") => Condition::Completed,
                _ => Condition::Started,
            };
            let is_unchecked = |other: &Workload| other.name == name && other.health_timeout.is_none();
            if condition == Condition::Healthy
                && self.manifests.workloads.iter().any(is_unchecked)
                && let Some(reason) = self.missing_health_check(name)
            {
                self.warn(service, "depends_on", &reason);
            }
            dependencies.push(Dependency {
                name: name.to_owned(),
                condition,
                required: entry.boolean("required") != Some(false),
            });
        }
        dependencies
    }

    fn pod_metadata(&self, service: &Service<'_>) -> Value {
        let mut metadata = json!({});
        self.add_labels(&mut metadata, Some(service), service.node.pairs("labels"));
        for network in super::network::networks(service.node) {
            metadata["labels"][self.network_label(network)] = json!("true");
            metadata["labels"][networks::label(&self.network(network).id)] =
                json!(self.target.has_extensions.then_some("true"));
        }
        let annotations = &mut metadata["annotations"];
        for (key, value) in service.node.pairs("annotations") {
            annotations[names::annotation_key(&key)] = json!(value);
        }
        annotations[names::SERVICE_NAME] = json!((service.name != service.id).then_some(service.name));
        if let Some(image) = self.target.images.get(service.name) {
            annotations[names::IMAGE] = json!(image.pinned.is_some().then(|| self.project.image(service.name)));
            annotations[names::IMAGE_ID] = json!(image.id);
        } else {
            annotations[names::IMAGE_ID] = json!(self.target.digests.get(service.name));
        }
        let owner = self.network_owner(service.node).map(|(name, _)| name);
        let follows = |other: &&Workload| {
            let entry = service.node.get("depends_on").and_then(|all| all.child(&other.name));
            entry.is_some_and(|entry| entry.flag("restart")) || owner == Some(&other.name)
        };
        let revisions: Vec<&str> =
            self.manifests.workloads.iter().filter(follows).map(|other| other.revision.as_str()).collect();
        annotations[names::DEPENDENCIES] = json!((!revisions.is_empty()).then(|| revisions.join(",")));
        metadata
    }

    /// Returns the fields of the pod that do not concern containers or volumes.
    fn pod_spec(&mut self, service: &Service<'_>) -> anyhow::Result<Value> {
        let node = service.node;
        let mut spec = json!({"automountServiceAccountToken": false, "enableServiceLinks": false});
        match (&self.target.node, self.placement(service)) {
            (Some(name), placement) => placement.apply(name, &mut spec),
            (None, Placement::Required) => {
                return Err(node.error(format!("service {} has a device, which needs `up` on its node", service.name)));
            }
            (None, _) => {}
        }
        let built_for = self.target.images.get(service.name).and_then(|image| image.architecture.as_deref());
        spec["nodeSelector"][names::ARCHITECTURE] =
            json!(placement::required_architecture(service.name, node)?.or(built_for));
        for (key, field) in [("pid", "hostPID"), ("ipc", "hostIPC")] {
            match node.text(key) {
                None | Some("" | "private" | "shareable") => {}
                Some("host") => spec[field] = json!(true),
                Some(other) => return Err(service.error(key, &format!("`{other}` is not supported: use host"))),
            }
        }
        // The pod's own first process reaps children, as an init process would.
        spec["shareProcessNamespace"] = json!((node.flag("init") && spec["hostPID"].is_null()).then_some(true));
        spec["os"]["name"] = json!(node.get("stop_signal").map(|_| "linux"));
        let sysctls = self.sysctls(service, spec["hostIPC"] == true)?;
        spec["securityContext"] = json!({"supplementalGroups": self.groups(service)?, "sysctls": sysctls});
        self.add_network_settings(service, &mut spec)?;
        self.add_constraints(service, &mut spec);
        self.add_process_options(service)?;
        Ok(spec)
    }
}

fn restart(service: &Service<'_>) -> anyhow::Result<Restart> {
    let attempts = service.node.count("deploy.restart_policy.max_attempts");
    Ok(match service.node.text("deploy.restart_policy.condition").or(service.node.text("restart")) {
        None | Some("") => Restart::Unset,
        Some("no" | "false" | "none") => Restart::Never,
        Some("always" | "unless-stopped" | "any") => Restart::Always,
        Some("on-failure") => Restart::OnFailure(attempts),
        Some(other) => match other.strip_prefix("on-failure:").and_then(|count| count.parse().ok()) {
            Some(count) => Restart::OnFailure(Some(count)),
            None => {
                return Err(
                    service.error("restart", &format!("`{other}` is not no, always, on-failure[:N] or unless-stopped"))
                );
            }
        },
    })
}
