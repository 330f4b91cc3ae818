//! Network settings of a container: names, fixed addresses, and the shared network of another service.

use std::net::{IpAddr, Ipv4Addr};

use corten_api::networks::{self, Member, Members};
use corten_api::pod_options::Resolver;
use corten_api::well_known::HOSTNAME_LABEL;
use serde_json::{Value, json};

use super::options::Need;
use super::{Service, Translator, names};
use crate::load::{Node, network_owner};

/// A network of the project.
#[derive(Clone)]
pub(crate) struct Network {
    /// Its name in the cluster.
    pub(crate) id: String,
    /// The file names it, so that other projects can join it.
    pub(crate) is_named: bool,
    /// Another project may have created it.
    pub(crate) is_external: bool,
}

impl Translator<'_> {
    /// Returns the name that Docker would give a network, as part of a label.
    pub(super) fn network(&self, key: &str) -> Network {
        let definition = self.project.resource("networks", key);
        let is_external = definition.is_some_and(|network| network.flag("external"));
        let name = definition.and_then(|network| network.text("name")).filter(|name| !name.is_empty());
        let name = name.or(is_external.then_some(key));
        let id = name.map_or_else(|| format!("{}_{key}", self.project.name), str::to_owned).to_ascii_lowercase();
        Network { id: names::label_value(&id), is_named: name.is_some(), is_external }
    }

    /// Returns the service whose network namespace a service uses, at the end of any chain.
    pub(super) fn network_owner<'n>(&'n self, service: &'n Node) -> Option<(&'n str, &'n Node)> {
        let name = network_owner(service, &self.project.defined)?;
        let owner = self.project.defined.get(name)?;
        // `depends_on` has no cycles, and includes the owner.
        self.network_owner(owner).or(Some((name, owner)))
    }

    pub(super) fn uses_host_network(&self, service: &Service<'_>) -> bool {
        self.network_owner(service.node).map_or(service.node, |(_, owner)| owner).text("network_mode") == Some("host")
    }

    /// Whether other services use the network namespace of this one.
    pub(super) fn lends_network(&self, service: &Service<'_>) -> bool {
        self.project.defined.values().any(|other| network_owner(other, &self.project.defined) == Some(service.name))
    }

    /// Puts a pod into the network namespace of the service `owner`, and so on its node.
    pub(super) fn join_network(&mut self, service: &Service<'_>, owner: &str, spec: &mut Value) -> anyhow::Result<()> {
        if let Some(key) = ["ports", "dns"].into_iter().find(|key| !service.node.items(key).is_empty()) {
            return Err(service.error(key, &format!("the network is that of {owner}: move this key there")));
        }
        let id = self.scope.name(owner);
        spec["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
            json!([{"labelSelector": {"matchLabels": {names::SERVICE: id}}, "topologyKey": HOSTNAME_LABEL}]);
        self.set_option(service, "network_mode", Need::Essential, |it| {
            it.network_of = [(names::SERVICE.into(), id)].into();
        })
    }

    /// Gives a pod with a network of its own the resolver of a Docker container.
    pub(super) fn add_resolver(&mut self, service: &Service<'_>) -> anyhow::Result<()> {
        let mut resolver = Resolver { servers: servers(service)?, ..Resolver::default() };
        for (key, attachment) in service.node.entries("networks") {
            resolver.networks.insert(self.network(key).id, address(attachment)?);
        }
        let has_address = resolver.networks.values().any(Option::is_some);
        if !self.target.has_extensions {
            for key in [has_address.then_some("networks"), (!resolver.servers.is_empty()).then_some("dns")]
                .into_iter()
                .flatten()
            {
                self.warn(service, key, "not portable: fixed addresses and name servers are left out; they need `up`");
            }
            return Ok(());
        }
        for address in resolver.networks.values().flatten() {
            let message = format!(
                "{address} leads to the service from the containers of its network, but not from the host, and is not \
                 the source of its connections"
            );
            self.warn(service, "networks", &message);
        }
        resolver.internal =
            (self.is_internal(service) || service.node.text("network_mode") == Some("none")).then_some(true);
        self.options.values.resolver = Some(resolver);
        Ok(())
    }

    /// Returns the annotation with a service's names and addresses, if it is on any network.
    pub(super) fn members(&mut self, service: &Service<'_>, replicas: u64) -> anyhow::Result<Option<String>> {
        let mut members = Members::new();
        for (key, attachment) in service.node.entries("networks") {
            let mut names = self.own_names(service);
            names.extend(attachment.texts("aliases"));
            for name in names.extract_if(.., |name| !networks::is_name(name)).filter(|name| !name.is_empty()) {
                self.warn(
                    service,
                    "networks",
                    &format!("`{name}` does not resolve: use letters, digits, `.`, `_` and `-`"),
                );
            }
            let mut names: Vec<String> = names.into_iter().map(str::to_ascii_lowercase).collect();
            if let Some((host, domain)) = service.node.text("hostname").zip(service.node.text("domainname")) {
                names.extend(
                    Some(format!("{host}.{domain}").to_ascii_lowercase()).filter(|name| networks::is_name(name)),
                );
            }
            let prefix = format!("{}-{}", self.project.name, service.name).to_ascii_lowercase();
            let prefix =
                Some(prefix).filter(|it| service.node.get("container_name").is_none() && networks::is_name(it));
            let id = self.network(key).id;
            let address = address(attachment)?;
            if let Some(address) = address {
                if replicas > 1 {
                    return Err(attachment
                        .error(format!("the {replicas} replicas of {} cannot all have {address}", service.name)));
                }
                self.reserve(
                    format!("the address {address} on {key}"),
                    &format!("service {}", service.name),
                    attachment,
                )?;
            }
            members.insert(id, Member { names, replicas: prefix, address });
        }
        Ok((!members.is_empty()).then(|| json!(members).to_string()))
    }

    /// Sets the host name and the domain name.
    pub(super) fn add_host_name(&mut self, service: &Service<'_>, spec: &mut Value) -> anyhow::Result<()> {
        let source = self.network_owner(service.node).map_or(service.node, |(_, owner)| owner);
        let text =
            |key: &str| service.node.text(key).or(source.text(key)).filter(|it| !it.is_empty()).map(str::to_owned);
        let (hostname, domain) = (text("hostname"), text("domainname"));
        spec["hostname"] = json!(hostname.as_deref().map(names::dns_label));
        if let Some(name) =
            hostname.filter(|name| domain.is_some() || spec["hostname"] != **name || self.uses_host_network(service))
        {
            self.set_option(service, "hostname", Need::Optional, |it| it.hostname = Some(name))?;
        }
        if domain.is_some() {
            self.set_option(service, "domainname", Need::Optional, |it| it.domain_name = domain)?;
        }
        Ok(())
    }
}

/// Returns the servers of `dns`.
pub(super) fn servers(service: &Service<'_>) -> anyhow::Result<Vec<IpAddr>> {
    let parse = |text: &str| text.parse().map_err(|_| service.error("dns", &format!("`{text}` is not an IP address")));
    service.node.texts("dns").into_iter().filter(|text| !text.is_empty()).map(parse).collect()
}

/// Returns the fixed address of an entry of a service's `networks`.
pub(super) fn address(attachment: &Node) -> anyhow::Result<Option<Ipv4Addr>> {
    let parse = |text: &str| {
        let address = text.parse().ok().filter(|address| networks::is_address(*address));
        address.ok_or_else(|| attachment.error(format!("`{text}` cannot be the IPv4 address of a container")))
    };
    attachment.text("ipv4_address").filter(|text| !text.is_empty()).map(parse).transpose()
}
