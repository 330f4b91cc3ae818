//! Precedence of a machine's own options: command line, configuration file, saved flags, options inherited from a
//! snapshot or another server, defaults.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use corten_config::cluster::{Cache, Document, Own};
use corten_config::identity::Identity;
use corten_config::network::{Network, Ranges};
use corten_config::options::{self, Policy, Retention, file};
use corten_config::paths::{DATA_DIR, ExternalRuntime, Paths};
use corten_config::settings::Sources;
use corten_config::{Configuration, Options, Settings, Values, formats};
use corten_join::ServerUrl;

use crate::{address, cluster_files, logging, network_namespace};

/// The options that this machine was given, and where they came from.
pub(crate) struct Layers {
    /// All of them, without the cluster's.
    pub(crate) options: Options,
    /// The flags of the command line; `None` for an automatic restart.
    typed: Option<Values>,
    /// Given or saved flags.
    flags: Values,
    file_options: Values,
    inherited: Values,
    /// Flags of the previous start that no longer apply.
    pub(crate) dropped: Values,
    /// Flags that `corten join` has added.
    pub(crate) detected: Values,
    pub(crate) previous: Option<Settings>,
    /// The cluster that this machine has joined or is joining as a worker.
    pub(crate) membership: Option<Membership>,
    /// The server through which this machine is joining as a server.
    pub(crate) joins_through: Option<ServerUrl>,
    cache: Cache,
    /// The options of the cluster that this machine is joining as a server.
    joined: Option<Document>,
}

/// The cluster that a worker belongs to.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    pub(crate) server: ServerUrl,
    pub(crate) network: Network,
}

impl Membership {
    /// Returns the settings of an earlier start as those of a worker of this cluster.
    pub(crate) fn apply_to(&self, settings: &Settings, ip: IpAddr) -> Settings {
        let node = Identity { server: Some(self.server.clone()), ip, ..settings.node.clone() };
        Settings { node, network: self.network, ..settings.clone() }
    }
}

impl Layers {
    /// Completes the command line from the configuration file and the data directory.
    pub(crate) fn load(given: &Values) -> anyhow::Result<Self> {
        let data_dir = match given.path("data-dir") {
            Some(directory) => directory,
            None => file::load(given.path("config").as_deref())?.path("data-dir").unwrap_or(DATA_DIR.into()),
        };
        let previous = Settings::load(&data_dir)?;
        let before = without_forgotten(&previous.as_ref().map(Settings::flags).unwrap_or_default(), given);
        let file_options = match (given.path("config"), before.path("config")) {
            (None, Some(saved)) => {
                file::load(Some(&saved)).context("saved --config (`--forget config` discards it)")?
            }
            (named, _) => file::load(named.as_deref())?,
        };
        let address_is_gone = before.0.contains_key("node-ip") && previous.as_ref().is_some_and(address::is_replaced);
        let (flags, dropped) = inherit(given, &file_options, &before, address_is_gone);
        Ok(Self { typed: Some(given.clone()), dropped, ..Self::new(&data_dir, &flags, file_options, previous)? })
    }

    /// Exactly the options of the previous start, regardless of later edits to the configuration file.
    pub(crate) fn resume(data_dir: &Path) -> anyhow::Result<Self> {
        let previous = Settings::load(data_dir)?.with_context(|| format!("no cluster in {}", data_dir.display()))?;
        Self::new(data_dir, &previous.flags(), previous.sources.file_options.clone(), Some(previous))
    }

    fn new(data_dir: &Path, flags: &Values, file_options: Values, previous: Option<Settings>) -> anyhow::Result<Self> {
        let saved = || previous.as_ref().map(|saved| saved.sources.inherited.clone()).unwrap_or_default();
        let inherited = without_forgotten(&cluster_files::pending_options(data_dir)?.unwrap_or_else(saved), flags);
        let mut all = flags.over(&file_options).over(&inherited);
        all.set("data-dir", data_dir.display());
        let membership =
            |saved: &Settings| Some(Membership { server: saved.node.server.clone()?, network: saved.network });
        Ok(Self {
            options: all.parse()?,
            typed: None,
            flags: flags.select(|policy| policy.retention != Retention::Unrecorded),
            file_options,
            inherited,
            dropped: Values::default(),
            detected: Values::default(),
            membership: previous.as_ref().and_then(membership),
            previous,
            cache: Cache::load(data_dir)?,
            joins_through: None,
            joined: None,
        })
    }

    /// Takes over the options of the cluster that this machine joins as a server.
    pub(crate) fn inherit(&mut self, inherited: Values, cluster: Option<Document>) -> anyhow::Result<()> {
        let mut all = self.flags.over(&self.file_options).over(&inherited);
        all.set("data-dir", self.data_dir().display());
        if cluster.is_none() || self.previous.as_ref().is_none_or(|saved| saved.node.is_worker()) {
            self.cache = Cache::default();
        }
        (self.options, self.inherited, self.joined) = (all.parse()?, inherited, cluster);
        Ok(())
    }

    /// Acts as if `--node-site` had been given.
    pub(crate) fn set_detected_site(&mut self, site: &str) {
        self.options.node_site = Some(site.to_owned());
        self.flags.set("node-site", site);
        self.detected.set("node-site", site);
    }

    /// Adds the cluster's options, validates all, and fills in the defaults that depend on the host or on the previous
    /// start.
    pub(crate) fn resolve(&self) -> anyhow::Result<Configuration> {
        logging::filter(&self.options.log)?;
        // Not the cached values: an earlier release has cached the names of their Secrets.
        corten_alerts::Settings::of(&self.options)?;
        let settings = self.settings()?;
        let given = Configuration::given(&settings.sources, self.membership.is_some());
        let (mut own, mut cache) = (Own::read(&given, &self.inherited), self.cache.clone());
        match &self.typed {
            Some(typed) => cache.begin_start(&own, typed, &settings.node.name),
            None => cache.ignore_edits(&mut own),
        }
        if self.joined.is_some() {
            cache.observe(self.joined.clone(), &own);
        }
        let config = Configuration::new(settings, own, cache)?;
        corten_roles::options::check(&config.options)?;
        if self.typed.is_some() && self.membership.is_none() {
            self.check_requested_ranges(&config)?;
        }
        let previous = self.previous.as_ref().map(|saved| saved.sources.given()).unwrap_or_default();
        if given.first("max-pods") != previous.first("max-pods") {
            config.options.check_max_pods()?;
        }
        if self.typed.is_some() && given.0.contains_key("snapshot-dir") {
            config.options.backup().check_environment()?;
        }
        Ok(config)
    }

    /// Validates IPv6 ranges that the cluster has yet to accept.
    fn check_requested_ranges(&self, config: &Configuration) -> anyhow::Result<()> {
        let requested = self.requested_ranges()?;
        if self.explicit().0.contains_key("node-cidr-mask-size-ipv6") {
            requested.require_ipv6("--node-cidr-mask-size-ipv6")?;
        }
        if requested != config.network().ranges {
            requested.check(&address::ipv6_addresses(), config.options.node_cidr_mask_sizes())?;
        }
        Ok(())
    }

    fn requested_ranges(&self) -> anyhow::Result<Ranges> {
        Ranges::choose(&self.options.cluster_cidr, &self.options.service_cidr, self.existing_ranges())
    }

    fn settings(&self) -> anyhow::Result<Settings> {
        let options = &self.options;
        let server = self.membership.as_ref().map(|membership| membership.server.clone());
        let network = match &self.membership {
            Some(membership) => membership.network,
            None => {
                let requested = self.requested_ranges()?;
                Network { ranges: self.existing_ranges().unwrap_or(requested), ..Network::default() }
            }
        };
        let is_forgotten = |saved: &Settings| {
            // It is detected, so a value of the configuration file has been removed from there.
            options.forget.iter().any(|name| name == "node-ip") || saved.sources.file_options.0.contains_key("node-ip")
        };
        let previous = self.previous.as_ref().filter(|saved| !is_forgotten(saved));
        let towards = server.as_ref().or(self.joins_through.as_ref().filter(|_| previous.is_none()));
        let detect = || address::node_ip(&network.ranges, towards, previous);
        let flags = self.flags.select(|policy| server.is_none() || !policy.is_for_servers());
        let ip = options.given_node_ip().map_or_else(detect, Ok)?;
        let node = Identity {
            name: self.node_name(),
            ip,
            second_ip: address::second_ip(options, &network.ranges, ip, previous.map(|saved| &saved.node)),
            external_ip: options.node_external_ip,
            port: options.node_port,
            api_port: options.api_port,
            server,
            network_namespace: network_namespace::current_id()?,
        };
        let paths = Paths {
            data_dir: options.data_dir.clone(),
            run_dir: options.run_dir.clone(),
            cgroup_root: corten_runtime::cgroup_root(&options.cgroup_root),
            kubeconfig: options.kubeconfig.clone(),
            pod_manifest_path: options.pod_manifest_path.clone().unwrap_or_else(|| options.data_dir.join("manifests")),
            external_runtime: options.container_runtime_endpoint.clone().map(|socket| ExternalRuntime {
                image_socket: options.image_service_endpoint.clone().unwrap_or_else(|| socket.clone()),
                socket,
            }),
            cri_socket: options.cri_socket.clone(),
            public_docker_socket: options.docker_socket.clone(),
        };
        let sources = Sources::new(flags, self.file_options.clone(), self.inherited.clone());
        Ok(Settings { version: formats::SETTINGS, node, paths, network, sources })
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.options.data_dir
    }

    /// Returns the options of the command line and of the configuration file.
    pub(crate) fn explicit(&self) -> Values {
        self.typed.clone().unwrap_or_default().over(&self.file_options)
    }

    /// Returns the given options, without those that the cluster knows from an earlier start and may have replaced.
    pub(crate) fn new_options(&self) -> Values {
        let given = self.flags.over(&self.file_options);
        let has_followed = |saved: &&Settings| saved.node.is_worker() || self.cache.document.is_some();
        let before = self.previous.as_ref().filter(has_followed).map(|saved| saved.sources.given()).unwrap_or_default();
        given.filter(|name| !options::has_policy(name, Policy::is_cluster) || before.0.get(name) != given.0.get(name))
    }

    /// Fails if a worker has an option that only the server can set. Repeating the server's value is allowed.
    pub(crate) fn check_worker_options(&self) -> anyhow::Result<()> {
        let Some(membership) = &self.membership else { return Ok(()) };
        let (given, shared) = (self.new_options().select(Policy::is_for_servers), membership.network.options());
        for (name, value) in given.0.iter().map(|(name, items)| (name, items.join(","))) {
            match shared.iter().find(|(option, _)| option == name) {
                Some((_, actual)) => ensure!(
                    *actual == value,
                    "the cluster has --{name} {actual}, not {value}: omit the option, because workers follow the server"
                ),
                None => bail!("--{name} applies to the server, and this machine is a worker: omit the option"),
            }
        }
        Ok(())
    }

    /// Fails if the node would be renamed by accident.
    pub(crate) fn check_node_name(&self, settings: &Settings) -> anyhow::Result<()> {
        if let Some(worker) = self.previous.as_ref().filter(|saved| saved.node.is_worker()) {
            ensure!(
                worker.node.name == settings.node.name,
                "this worker's certificates are for the node {:?}: to rename it, run `corten down` and join with \
                 another --data-dir",
                worker.node.name
            );
        }
        let Some(saved) = self.saved_node_name() else { return Ok(()) };
        ensure!(
            saved == settings.node.name,
            "this node is named {saved:?}, and --node-name {:?} would register a second node and strand its pods and \
             volumes: omit the option, or add `--forget node-name` to rename it anyway",
            settings.node.name
        );
        Ok(())
    }

    pub(crate) fn node_name(&self) -> String {
        self.options.node_name.clone().or_else(|| self.saved_node_name()).unwrap_or_else(address::node_name)
    }

    /// Returns the ranges of the cluster that this machine ran, restored or is joining as a server.
    fn existing_ranges(&self) -> Option<Ranges> {
        let inherited = self.inherited.0.get("cluster-cidr").zip(self.inherited.0.get("service-cidr"));
        let inherited = inherited.and_then(|(cluster, service)| Ranges::parse(cluster, service));
        let ranges = inherited.or(self.previous.as_ref().map(|saved| saved.network.ranges))?;
        Some(self.joined.as_ref().or(self.cache.document.as_ref()).map_or(ranges, |cluster| cluster.complete(ranges)))
    }

    fn saved_node_name(&self) -> Option<String> {
        let forgotten = self.options.forget.iter().any(|name| name == "node-name");
        self.previous.as_ref().filter(|_| !forgotten).map(|saved| saved.node.name.clone())
    }
}

fn without_forgotten(values: &Values, flags: &Values) -> Values {
    values.filter(|name| flags.0.get("forget").is_none_or(|forgotten| forgotten.iter().all(|other| other != name)))
}

/// The flags of this start, and those of the previous start that are dropped.
fn inherit(given: &Values, file: &Values, before: &Values, address_is_gone: bool) -> (Values, Values) {
    let omitted = before.filter(|name| !given.0.contains_key(name) && !file.0.contains_key(name));
    let is_gone = |name: &str| name == "node-ip" && address_is_gone;
    let is_dropped =
        |name: &str| is_gone(name) || options::has_policy(name, |policy| policy.retention == Retention::Dropped);
    (given.over(&omitted.select(Policy::is_saved).filter(|name| !is_gone(name))), omitted.filter(is_dropped))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Values {
        file::parse(text, Path::new("/")).unwrap()
    }

    #[test]
    fn saved_flags_yield_to_the_command_line_and_the_file() {
        let before = values("{api-port: 1, node-port: 2, tls-san: a, max-pods: 9, pod-max-pids: 9, log: debug}");
        let (flags, dropped) = inherit(&values("api-port: 3"), &values("{node-port: 4, max-pods: 5}"), &before, false);
        assert_eq!((flags, dropped), (values("{api-port: 3, tls-san: a}"), values("pod-max-pids: 9")));
    }

    #[test]
    fn a_saved_address_is_dropped_when_the_host_loses_it() {
        let (none, before) = (Values::default(), values("node-ip: 192.0.2.1"));
        assert_eq!(inherit(&none, &none, &before, false), (before.clone(), none.clone()));
        assert_eq!(inherit(&none, &none, &before, true), (none, before));
    }

    #[test]
    fn settings_of_the_first_release_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let released = serde_json::json!({
            "nodeName": "n1", "nodeIp": "192.0.2.1", "nodeCidrMaskSize": 25, "apiPort": 7443, "nodePort": 7444,
            "ranges": {"clusterCidr": "10.52.0.0/16", "serviceCidr": "10.53.0.0/16"}, "cgroupRoot": "/c.scope",
            "kubeconfig": "/k/admin.conf", "dataDir": directory.path(), "runDir": "/r", "unsafeSysctls": [],
            "disabledControllers": ["service"], "networkNamespace": 1, "podManifestPath": "/m", "criSocket": null,
            "shutdownGraces": [{"priority": 0, "seconds": 20}],
            "foreignRuntime": {"socket": "/c.sock", "imageSocket": "/c.sock"},
        });
        std::fs::write(directory.path().join("corten.json"), released.to_string()).unwrap();
        let resumed = Layers::resume(directory.path()).unwrap().resolve().unwrap();
        assert_eq!(resumed.options.disable_controllers, ["service"]);
        let resumed = serde_json::to_value(resumed.settings).unwrap();
        for (key, value) in released.as_object().unwrap() {
            if !["nodeIp", "networkNamespace", "shutdownGraces", "unsafeSysctls", "disabledControllers"]
                .contains(&key.as_str())
            {
                assert_eq!(&resumed[key], value, "{key}");
            }
        }
    }

    #[test]
    fn an_existing_cluster_starts_without_ipv6_until_it_has_accepted_the_ranges() {
        let directory = tempfile::tempdir().unwrap();
        let start = |text: &str| {
            let mut flags = values(text);
            flags.set("node-ip", "192.0.2.1");
            flags.set("data-dir", directory.path().display());
            Layers::load(&flags)?.resolve()
        };
        let dual = "{cluster-cidr: '10.42.0.0/16,fd00:42::/56', service-cidr: '10.43.0.0/16,fd00:43::/112'}";
        let new = start(dual).unwrap();
        assert!(new.network().ranges.ipv6.is_some());
        start("").unwrap().settings.save().unwrap();
        assert_eq!(start(dual).unwrap().network().ranges, Ranges::default());
        assert!(start(&dual.replace("fd00:42::/56", "fd00::/16")).is_err_and(|it| it.to_string().contains("overlap")));
        new.settings.save().unwrap();
        assert_eq!(start("").unwrap().network().ranges, new.network().ranges);
    }
}
