//! Everything that a running process knows about its options.

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use corten_admin_api::config::{OptionValue, Scope};

use crate::cluster::{Cache, Effective, Origin, Own, REGISTRIES, default_registries_file};
use crate::identity::Identity;
use crate::network::Network;
use crate::options::{self, Declaration, Options, Values};
use crate::paths::{DATA_DIR, Paths};
use crate::settings::{Settings, Sources};

/// The paths, the identity and the options of this node.
#[derive(Clone)]
pub struct Configuration {
    /// The settings that are saved for later commands.
    pub settings: Settings,
    /// The options in effect.
    pub options: Options,
    /// The cluster options among them, with their origins.
    pub effective: Effective,
    /// This machine's own values for cluster options.
    pub own: Own,
    /// The state of the cluster from which `effective` derives.
    pub cache: Cache,
}

impl Configuration {
    /// Combines the settings with the cluster's options. On a server, these decide the network.
    pub fn new(mut settings: Settings, own: Own, cache: Cache) -> anyhow::Result<Self> {
        let (effective, values) = Self::resolve(&settings, &own, &cache);
        let options = effective.parse(&values)?;
        let Options { node_cidr_mask_size, overlay, overlay_port, .. } = options;
        let ranges = settings.network.ranges;
        let ranges = cache.document.as_ref().map_or(ranges, |document| document.complete(ranges));
        settings.network = Network { ranges, node_cidr_mask_size, overlay, overlay_port };
        Ok(Self { settings, options, effective, own, cache })
    }

    /// Returns the cluster options and all options, unparsed.
    #[must_use]
    pub fn resolve(settings: &Settings, own: &Own, cache: &Cache) -> (Effective, Values) {
        let Settings { node, paths, network, sources, .. } = settings;
        let effective = match node.is_worker() {
            true => Effective::on_worker(own, cache, &paths.run_dir),
            false => Effective::on_server(own, cache, &node.name, &paths.run_dir),
        };
        let mut values = effective.over(&sources.all());
        values.set("data-dir", paths.data_dir.display());
        if node.is_worker() {
            network.options().into_iter().for_each(|(name, value)| values.set(name, value));
        }
        (effective, values)
    }

    /// Returns the options that the operator gave to a machine. On a server, that includes the default registries.yaml.
    #[must_use]
    pub fn given(sources: &Sources, is_worker: bool) -> Values {
        let mut given = sources.given();
        let is_unused =
            is_worker || given.0.contains_key(REGISTRIES) || given.0.contains_key("container-runtime-endpoint");
        if let Some(path) = default_registries_file().filter(|_| !is_unused) {
            given.set(REGISTRIES, path.display());
        }
        given
    }

    /// Returns the options of the last start, for a command. Reads the cache and the files.
    pub fn saved_values(settings: &Settings) -> anyhow::Result<(Cache, Values)> {
        let own = Own::read(&Self::given(&settings.sources, settings.node.is_worker()), &settings.sources.inherited);
        let cache = Cache::load(&settings.paths.data_dir)?;
        let (_, values) = Self::resolve(settings, &own, &cache);
        Ok((cache, values))
    }

    /// Returns this machine's node.
    #[must_use]
    pub fn node(&self) -> &Identity {
        &self.settings.node
    }

    /// Returns its locations.
    #[must_use]
    pub fn paths(&self) -> &Paths {
        &self.settings.paths
    }

    /// Returns the cluster's network.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.settings.network
    }

    /// Returns the address on which the API, the kubelet API and replication listen. `::` stands for both families.
    #[must_use]
    pub fn listen_address(&self) -> IpAddr {
        let address = self.options.bind_address;
        let is_dual_stack = address.is_unspecified() && self.network().ranges.ipv6.is_some();
        if is_dual_stack { Ipv6Addr::UNSPECIFIED.into() } else { address.into() }
    }

    /// Describes each option that applies to this machine, sorted by key.
    #[must_use]
    pub fn describe(&self) -> Vec<OptionValue> {
        let applies = |option: &&Declaration| {
            let policy = option.policy;
            policy.scope != Scope::Invocation
                && !(self.node().is_worker() && policy.workers == options::Workers::Refused)
        };
        let describe = |option: &Declaration| {
            let found = self.find(option);
            let default = option.default_value().filter(|value| !value.is_empty()).map(str::to_owned);
            let default = default.or_else(|| option.help().1).filter(|_| found.is_none());
            // A default of several words is a rule, not a value.
            let default_rule = default.clone().filter(|default| default.contains(' '));
            let (value, source) =
                found.unwrap_or_else(|| (default.filter(|_| default_rule.is_none()), "default".to_owned()));
            OptionValue {
                key: option.name().to_owned(),
                value,
                scope: option.policy.scope,
                change: option.policy.change,
                source,
                default_rule,
                takes_file: option.is_cluster_file(),
                is_list: option.is_list(),
            }
        };
        let mut all: Vec<OptionValue> = options::all().filter(applies).map(describe).collect();
        all.sort_by(|a, b| a.key.cmp(&b.key));
        all
    }

    /// Returns the value of an option and its source, unless it has the declared default.
    fn find(&self, option: &Declaration) -> Option<(Option<String>, String)> {
        let name = option.name();
        if let Some(resolved) = self.effective.0.get(name) {
            let entry = self.cache.document.as_ref().and_then(|document| document.entries.get(name));
            return Some(match &resolved.origin {
                Origin::Cluster(source) => (entry?.text().map(str::to_owned), source.to_string()),
                Origin::Own => (Some(options::shown(name, &resolved.text)), format!("{} only", self.node().name)),
            });
        }
        let network = self.network().options().into_iter().find(|(key, _)| *key == name);
        if let Some((_, value)) = network.filter(|(_, value)| Some(&**value) != option.default_value()) {
            return Some((Some(value), "cluster".to_owned()));
        }
        let Sources { flags, file_options, inherited, .. } = &self.settings.sources;
        let layers = [(flags.as_ref(), "flag"), (Some(file_options), "file"), (Some(inherited), "inherited")];
        let mut given = layers.into_iter().filter(|_| !option.policy.is_cluster());
        let given = given.find_map(|(values, source)| Some((option.join(values?.0.get(name)?), source)));
        let detected = || match name {
            "node-name" => Some((self.node().name.clone(), "detected")),
            "node-ip" => {
                Some((option.join(&Vec::from_iter(self.node().ips().iter().map(ToString::to_string))), "detected"))
            }
            "data-dir" if self.options.data_dir != Path::new(DATA_DIR) => {
                Some((self.options.data_dir.display().to_string(), "flag"))
            }
            _ => None,
        };
        given.or_else(detected).map(|(value, source)| (Some(value), source.to_owned()))
    }
}
