//! The options of `corten up`: their declarations, and the rules between them.

mod backup;
mod datastore;
mod declarations;
pub mod file;
mod node;
mod parse;
mod policy;
#[cfg(test)]
mod reference;
mod snapshot;
mod values;

use std::net::IpAddr;
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context, anyhow, ensure};
use clap::{Arg, ArgAction, CommandFactory};
use corten_admin_api::files;
use corten_api::dns_rule::{DnsRule, check_dns_rules};

pub use declarations::Options;
pub use parse::{CpuManagerPolicy, MemoryReservationPolicy, ShutdownGrace};
pub use policy::{Policy, Retention, Workers};
pub use snapshot::BackupConfig;
pub use values::Values;

/// A declared option.
pub struct Declaration {
    /// Its flag.
    pub argument: Arg,
    /// Its behaviour.
    pub policy: Policy,
}

/// Returns all options, in the order of `--help`.
pub fn all() -> impl Iterator<Item = &'static Declaration> {
    static ALL: LazyLock<Vec<Declaration>> = LazyLock::new(|| {
        let declare = |argument: &Arg| {
            let (_, policy) = declarations::POLICIES.iter().find(|(field, _)| argument.get_id() == field)?;
            Some(Declaration { argument: argument.clone(), policy: *policy })
        };
        Options::command().get_arguments().filter_map(declare).collect()
    });
    ALL.iter()
}

/// Returns the option with this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Declaration> {
    all().find(|option| option.name() == name)
}

/// Returns the option with this key in the configuration file, which may be upstream's spelling.
fn find_key(key: &str) -> Option<&'static Declaration> {
    all().find(|option| option.policy.has_key && (option.name() == key || option.aliases().contains(&key)))
}

/// Whether there is an option with this name, and its policy passes the test.
pub fn has_policy(name: &str, test: impl FnOnce(Policy) -> bool) -> bool {
    find(name).is_some_and(|option| test(option.policy))
}

/// Returns the value of an option as it may be shown.
#[must_use]
pub fn shown(name: &str, text: &str) -> String {
    if has_policy(name, |policy| policy.is_secret) { "(hidden)" } else { text }.to_owned()
}

/// Returns the cluster option with this name.
pub fn cluster_option(name: &str) -> anyhow::Result<&'static Declaration> {
    let option = find(name).with_context(|| unknown_key(name))?;
    ensure!(
        option.policy.is_cluster(),
        "{name} is not a cluster option: give it to `corten up`, or put it in the configuration file of each machine"
    );
    Ok(option)
}

/// Describes a key that names no option.
fn unknown_key(key: &str) -> String {
    let names = all().filter(|option| option.policy.has_key).map(Declaration::name);
    let scored = names.map(|name| (strsim::jaro(&key.to_lowercase(), name), name));
    match scored.filter(|(score, _)| *score > 0.8).max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((_, name)) => format!("unknown key {key:?}: did you mean {name:?}?"),
        None => format!("unknown key {key:?}: the keys are the options of `corten up --help`, without the dashes"),
    }
}

impl Declaration {
    /// Returns the name of its flag, which is also its key.
    #[must_use]
    pub fn name(&self) -> &str {
        self.argument.get_long().unwrap_or_default()
    }

    /// Returns the other spellings of its flag.
    fn aliases(&self) -> Vec<&str> {
        self.argument.get_all_aliases().unwrap_or_default()
    }

    /// Returns the value that applies if none is given, unless that depends on other things.
    #[must_use]
    pub fn default_value(&self) -> Option<&str> {
        let declared = self.argument.get_default_values().first().and_then(|value| value.to_str());
        declared.or(matches!(self.argument.get_action(), ArgAction::SetTrue).then_some("false"))
    }

    /// Returns its help text, and the default that the text states in place of [`Self::default_value`].
    #[must_use]
    pub fn help(&self) -> (String, Option<String>) {
        let text = self.argument.get_help().map(ToString::to_string).unwrap_or_default();
        match text.split_once(" [default: ") {
            Some((help, default)) => (help.to_owned(), Some(default.trim_end_matches(']').to_owned())),
            None => (text, None),
        }
    }

    /// Whether it takes several values.
    #[must_use]
    pub fn is_list(&self) -> bool {
        matches!(self.argument.get_action(), ArgAction::Append)
    }

    /// Whether the store holds the content of its file.
    #[must_use]
    pub fn is_cluster_file(&self) -> bool {
        self.policy.is_cluster() && self.value_name() == "FILE"
    }

    /// Joins its values into one text.
    #[must_use]
    pub fn join(&self, items: &[String]) -> String {
        items.join(if self.argument.get_value_delimiter().is_some() { "," } else { "\n" })
    }

    /// Splits a text into its values.
    #[must_use]
    pub fn split(&self, text: &str) -> Vec<String> {
        if !self.is_list() {
            return vec![text.trim().to_owned()];
        }
        let items = text.split(|c| c == '\n' || Some(c) == self.argument.get_value_delimiter());
        items.map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// Whether `new` has the items of `old`, and more. That is the only change that a fixed option allows.
    pub(crate) fn is_extended(&self, old: &str, new: &str) -> bool {
        self.split(new).strip_prefix(&self.split(old)[..]).is_some_and(|added| !added.is_empty())
    }

    /// Whether this value of the option is a path.
    pub(crate) fn is_path(&self, value: &str) -> bool {
        match self.value_name() {
            "FILE" | "DIR" => !value.is_empty(),
            "LOCATION" => !value.is_empty() && !value.contains("://"),
            "OUTPUT" => !value.is_empty() && value != "-",
            _ => false,
        }
    }

    fn value_name(&self) -> &str {
        self.argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
    }
}

impl Options {
    /// Checks that the options fit together, as far as that needs no component.
    pub fn check_consistency(&self) -> anyhow::Result<()> {
        ensure!(
            self.image_service_endpoint.is_none() || self.container_runtime_endpoint.is_some(),
            "--image-service-endpoint requires --container-runtime-endpoint"
        );
        if let Some(address) = self.api_address {
            ensure!(
                self.load_balancer_pool.iter().any(|range| range.contains(&address)),
                "--api-address {address} is not in --load-balancer-pool: add it to the pool, or choose one of its addresses"
            );
        }
        if let [first, rest @ ..] = &self.node_ip[..] {
            ensure!(
                rest.len() <= 1 && rest.iter().all(|second| second.is_ipv4() != first.is_ipv4()),
                "--node-ip has two addresses of one family: give one address, or an IPv4 and an IPv6 one"
            );
        }
        if let Some(&address) = self.node_ip.first().filter(|_| !self.bind_address.is_unspecified()) {
            ensure!(
                address == self.bind_address,
                "--bind-address {} differs from --node-ip {address}, at which nodes and pods connect: give both the same \
                 address, or use --bind-address 0.0.0.0",
                self.bind_address
            );
        }
        check_dns_rules(&self.dns_rules(), crate::network::DOMAIN).map_err(|why| anyhow!(why))?;
        self.check_registration()?;
        self.check_datastore()?;
        self.node_settings().map(drop)
    }

    /// Returns the rules that extend cluster DNS.
    #[must_use]
    pub fn dns_rules(&self) -> Vec<DnsRule> {
        [&self.dns_forward[..], &self.dns_host, &self.dns_rewrite].concat()
    }

    /// Returns the names and addresses that the options add to the API server's certificate.
    #[must_use]
    pub fn certificate_names(&self) -> Vec<String> {
        let addresses = self.api_address.iter().chain(&self.node_external_ip);
        self.tls_san.iter().cloned().chain(addresses.map(ToString::to_string)).collect()
    }

    /// Returns the node IP, unless it is to be detected.
    #[must_use]
    pub fn given_node_ip(&self) -> Option<IpAddr> {
        self.node_ip.first().copied().or(Some(self.bind_address.into()).filter(|it: &IpAddr| !it.is_unspecified()))
    }

    /// Returns the prefix lengths of a node's IPv4 and IPv6 pod CIDRs.
    #[must_use]
    pub fn node_cidr_mask_sizes(&self) -> [u8; 2] {
        [self.node_cidr_mask_size, self.node_cidr_mask_size_ipv6]
    }

    /// Parses the content of a cluster option's file, if it has one.
    pub fn parse_file<T>(
        &self,
        option: &str,
        path: Option<&Path>,
        parse: impl FnOnce(&[u8]) -> anyhow::Result<T>,
    ) -> anyhow::Result<Option<T>> {
        let (Some(path), Some(content)) = (path, self.files.get(option)) else { return Ok(None) };
        let content = content.as_ref().map_err(|why| anyhow!("{why}"))?.get(files::MAIN);
        let parsed = content.context("its Secret is missing").and_then(|content| parse(&content.0));
        parsed.map(Some).with_context(|| format!("cannot use --{option} {}", path.display()))
    }

    /// Returns the content of a cluster option's file as text, without the whitespace around it.
    pub fn text(&self, option: &str, path: Option<&Path>) -> anyhow::Result<Option<String>> {
        self.parse_file(option, path, |content| {
            Ok(String::from_utf8_lossy(content).trim_start_matches('\u{feff}').trim().to_owned())
        })
    }
}
