//! Connects a container's network namespace: endpoints, default route, published ports, DNS server and files.
//!
//! Everything here blocks, except for renaming and [`Shared::release`].

use std::fs::{File, Permissions};
use std::io::{Read, Write};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_network::{Endpoint, PortRequest};
use serde_json::Value;

use super::attachments::{Attachment, Attachments};
use super::definition::{BRIDGE, HOST, NONE, PREDEFINED};
use super::files::{self, Dns, Resolver};
use super::links::on_default_network;
use super::names::ContainerNames;
use super::registry::Running;
use super::settings::{self, EndpointSettings, NONE_IS_EXCLUSIVE, SHARED_IS_EXCLUSIVE};
use super::{Member, Mode, Shared};
use crate::error::{Error, Result};
use crate::ids;

/// Limit for reading hosts and resolv.conf, which containers can write.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// A container with its network state.
pub(super) struct Sandbox {
    shared: Arc<Shared>,
    id: String,
    name: String,
    hostname: String,
    domain_name: String,
    dir: PathBuf,
    netns: Option<PathBuf>,
    pub(super) attachments: Attachments,
}

impl Sandbox {
    pub(super) fn new(shared: &Arc<Shared>, member: Member<'_>, attachments: &Attachments) -> Self {
        Self {
            shared: Arc::clone(shared),
            id: member.id.to_owned(),
            name: member.name.to_owned(),
            hostname: member.hostname.to_owned(),
            domain_name: member.domain_name.to_owned(),
            dir: member.dir.to_owned(),
            netns: member.netns.map(Path::to_owned),
            attachments: attachments.clone(),
        }
    }

    pub(super) fn start(&mut self) -> Result<()> {
        self.shared.unpublish_and_release(&self.id, false);
        self.attachments.clear_runtime_state();
        if let Err(error) = self.set_up() {
            self.shared.unpublish_and_release(&self.id, false);
            self.attachments.clear_runtime_state();
            return Err(Error::new(error.status, format!("failed to set up container networking: {}", error.message)));
        }
        self.attachments.endpoints.iter().for_each(|it| self.shared.emit_for(it, "connect", &self.id));
        Ok(())
    }

    fn set_up(&mut self) -> Result<()> {
        self.attachments.sandbox_id = ids::generate(&self.shared.config.random);
        self.attachments.sandbox_key = self.netns.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
        self.register(Vec::new());
        (0..self.attachments.endpoints.len()).try_for_each(|index| self.join(index))?;
        let gateway = self.attachments.gateway().map(|endpoint| &endpoint.endpoint_id);
        for endpoint in &self.attachments.endpoints {
            self.shared.plug(endpoint, self.netns.as_deref(), gateway == Some(&endpoint.endpoint_id))?;
        }
        let [_, ipv6_router] = self.attachments.routers();
        self.set_default_route(ipv6_router)?;
        if let Some(netns) = self.netns.as_ref().filter(|_| self.attachments.interfaces().next().is_none()) {
            self.shared.bridges.enable_loopback(netns)?;
        }
        self.publish()?;
        self.start_dns_if_needed()?;
        let start = match self.attachments.mode() {
            Mode::Host => read(Path::new("/etc/hosts")).unwrap_or_else(|| files::STANDARD_HOSTS.to_owned()),
            _ => files::STANDARD_HOSTS.to_owned(),
        };
        self.write("hosts", &files::update_hosts(&start, &[], &[self.linked_hosts(), self.host_lines()].concat()))?;
        self.update_linking_containers();
        self.write("resolv.conf", &self.resolv_conf())
    }

    pub(super) fn connect(&mut self, term: &str, settings: Value) -> Result<()> {
        let network = self.shared.registry.lock().find(term)?.clone();
        let settings: EndpointSettings = settings::decode(settings)?;
        settings.validate(Some(&network))?;
        let endpoints = &self.attachments.endpoints;
        let is_same =
            |it: &Attachment| self.shared.registry.lock().find(&it.network).is_ok_and(|it| it.id == network.id);
        let existing = endpoints.iter().position(is_same);
        if !matches!(self.attachments.mode(), Mode::Private) {
            return Err(Error::bad_request(SHARED_IS_EXCLUSIVE));
        } else if network.name == HOST {
            let why = "container must be created in host network mode";
            return Err(Error::bad_request(format!("cannot connect container to host network - {why}")));
        } else if existing.is_some() && self.attachments.is_running() {
            let (container, network) = (&self.name, &network.name);
            return Err(Error::forbidden(format!(
                "endpoint with name {container} already exists in network {network}"
            )));
        } else if endpoints.iter().any(|it| (it.network == NONE) != (network.name == NONE)) {
            return Err(Error::bad_request(NONE_IS_EXCLUSIVE));
        }
        let (endpoint, before) = (Attachment::new(network.name, settings), self.attachments.clone());
        match existing {
            Some(index) => self.attachments.endpoints[index] = endpoint,
            None => self.attachments.endpoints.push(endpoint),
        }
        if !self.attachments.is_running() {
            return Ok(());
        }
        let index = before.endpoints.len();
        let connected = self
            .join(index)
            .and_then(|()| self.shared.plug(&self.attachments.endpoints[index], self.netns.as_deref(), false))
            .and_then(|()| self.follow_change(&before));
        if connected.is_ok() {
            self.update_linking_containers();
            self.shared.emit_for(&self.attachments.endpoints[index], "connect", &self.id);
            return Ok(());
        }
        self.attachments.published = before.published;
        if let Err(error) = self.leave(index) {
            tracing::warn!(%error, container = self.name, "cannot undo a failed connection to a network");
        }
        connected
    }

    pub(super) fn disconnect(&mut self, term: &str) -> Result<()> {
        let network = self.shared.registry.lock().find(term).map(|network| network.name.clone());
        let name = network.as_deref().unwrap_or(term);
        let Some(index) = self.attachments.endpoints.iter().position(|it| it.network == name || it.network_id == term)
        else {
            return Err(Error::internal(format!("container {} is not connected to network {}", self.id, network?)));
        };
        if name == HOST {
            let why = "container was created in host network mode";
            return Err(Error::bad_request(format!("cannot disconnect container from host network - {why}")));
        }
        let endpoint = self.attachments.endpoints[index].clone();
        if self.attachments.is_running() {
            self.leave(index)?;
        } else {
            self.attachments.endpoints.remove(index);
        }
        self.shared.emit_for(&endpoint, "disconnect", &self.id);
        Ok(())
    }

    pub(super) fn rename(&mut self) {
        for index in 0..self.attachments.endpoints.len() {
            if !self.attachments.endpoints[index].dns_names.is_empty() {
                self.attachments.endpoints[index].dns_names = self.dns_names(&self.attachments.endpoints[index]);
            }
        }
        if self.attachments.is_running() {
            self.register(self.attachments.endpoints.clone());
        }
    }

    /// Replaces the container's entry in the registry.
    fn register(&self, endpoints: Vec<Attachment>) {
        let running =
            Running { name: self.name.clone(), hostname: self.hostname.clone(), dir: self.dir.clone(), endpoints };
        self.shared.registry.lock().members.insert(self.id.clone(), running);
    }

    /// Allocates the address and the names of an endpoint.
    fn join(&mut self, index: usize) -> Result<()> {
        let mut endpoint = self.attachments.endpoints[index].clone();
        endpoint.endpoint_id = ids::generate(&self.shared.config.random);
        let mut registry = self.shared.registry.lock();
        endpoint.network = registry.find(&endpoint.network)?.name.clone();
        endpoint.dns_names = self.dns_names(&endpoint);
        registry.join(&self.id, &mut endpoint, &self.attachments.endpoints)?;
        self.attachments.endpoints[index] = endpoint;
        Ok(())
    }

    /// Removes an endpoint of a running container.
    fn leave(&mut self, index: usize) -> Result<()> {
        let before = self.attachments.clone();
        if before.endpoints[index].interface.is_some() {
            self.shared.bridges.disconnect(&before.endpoints[index].endpoint_id)?;
        }
        self.attachments.endpoints.remove(index);
        // The ports must have moved before the address is free for another container.
        let result = self.follow_change(&before);
        self.register(self.attachments.endpoints.clone());
        result
    }

    /// Updates the default route, the ports, the DNS server and the files after the endpoints have changed.
    fn follow_change(&mut self, before: &Attachments) -> Result<()> {
        let ([ipv4, ipv6], [old_ipv4, old_ipv6]) = (self.attachments.routers(), before.routers());
        if ipv4 != old_ipv4 {
            self.publish()?;
            self.set_default_route(ipv4)?;
        }
        if ipv6 != old_ipv6 {
            self.set_default_route(ipv6)?;
        }
        let generated = self.resolv_conf();
        if self.start_dns_if_needed()? && read(&self.dir.join("resolv.conf")) == Some(generated) {
            self.write("resolv.conf", &self.resolv_conf())?;
        }
        let _exclusive = self.shared.hosts_files.lock();
        let Some(hosts) = read(&self.dir.join("hosts")) else { return Ok(()) };
        self.write("hosts", &files::update_hosts(&hosts, &self.host_lines_of(before), &self.host_lines()))
    }

    fn set_default_route(&self, router: Option<IpAddr>) -> Result<()> {
        let Some((netns, router)) = self.netns.as_ref().zip(router) else { return Ok(()) };
        Ok(self.shared.bridges.set_default_route(netns, router)?)
    }

    /// Forwards the ports to the endpoint with the default route. Ports that are open already keep their numbers.
    fn publish(&mut self) -> Result<()> {
        let (bridges, current) = (&self.shared.bridges, std::mem::take(&mut self.attachments.published));
        let gateway = self.attachments.gateway().filter(|_| !self.attachments.bindings.is_empty());
        let Some(endpoint) = gateway.and_then(|gateway| self.shared.kernel_endpoint(gateway)) else {
            return Ok(bridges.unpublish(&self.id)?);
        };
        let network = gateway.map_or("", |gateway| &gateway.network_id);
        let address = self.shared.registry.lock().find(network)?.host_binding().map(Into::into);
        let requests: Vec<PortRequest> = if current.is_empty() {
            self.attachments.bindings.iter().map(|binding| binding.request(address)).collect()
        } else {
            let ports = current.iter();
            ports
                .map(|it| PortRequest {
                    address: it.address,
                    protocol: it.protocol,
                    ports: it.port..=it.port,
                    target: it.target,
                })
                .collect()
        };
        self.attachments.published = bridges.publish(&self.id, &endpoint, &requests).map_err(|error| {
            let (name, id) = (&self.name, &endpoint.id);
            Error::internal(format!(
                "driver failed programming external connectivity on endpoint {name} ({id}): {error}"
            ))
        })?;
        Ok(())
    }

    /// Starts the DNS server with the first user-defined network. Returns whether it did.
    fn start_dns_if_needed(&mut self) -> Result<bool> {
        let is_needed = self.attachments.endpoints.iter().any(|endpoint| !endpoint.dns_names.is_empty());
        if self.attachments.has_dns_server || !is_needed {
            return Ok(false);
        }
        self.start_dns()?;
        self.attachments.has_dns_server = true;
        Ok(true)
    }

    fn start_dns(&self) -> Result<()> {
        let (registry, servers) = (Arc::clone(&self.shared.registry), &self.attachments.dns.servers);
        let names = Box::new(ContainerNames { registry, container: self.id.clone(), servers: servers.clone() });
        let server = self.shared.bridges.serve_dns(require(self.netns.as_deref())?, names, servers)?;
        self.shared.dns_servers.lock().insert(self.id.clone(), server);
        Ok(())
    }

    /// None on the predefined networks.
    fn dns_names(&self, endpoint: &Attachment) -> Vec<String> {
        let aliases = endpoint.settings.aliases().iter().map(String::as_str);
        let mut names = Vec::new();
        for name in [self.name.as_str()].into_iter().chain(aliases).chain([ids::short(&self.id), &self.hostname]) {
            if !PREDEFINED.contains(&endpoint.network.as_str()) && !name.is_empty() && !names.contains(&name) {
                names.push(name);
            }
        }
        names.into_iter().map(str::to_owned).collect()
    }

    /// The lines of the hosts file for links on the default network.
    fn linked_hosts(&self) -> Vec<String> {
        let (registry, links) = (self.shared.registry.lock(), self.attachments.links());
        links.iter().filter_map(|link| link.hosts_line(registry.find_member(&link.container)?.1)).collect()
    }

    /// Writes this container's address into the hosts files of the running containers that link to it.
    fn update_linking_containers(&self) {
        let (registry, mut updates) = (self.shared.registry.lock(), Vec::new());
        for member in registry.members.values() {
            for link in on_default_network(&member.endpoints).into_iter().flat_map(|it| it.settings.links()) {
                if let Some((_, target)) = registry.find_member(&link.container).filter(|(id, _)| **id == self.id) {
                    updates.push((member.dir.join("hosts"), link, target.clone()));
                }
            }
        }
        drop(registry);
        for (path, link, target) in updates {
            let _exclusive = self.shared.hosts_files.lock();
            if let Some(Err(error)) = read(&path).map(|hosts| write(&path, &link.update_hosts(&hosts, &target))) {
                tracing::warn!(%error, container = self.name, "cannot update the address of a linked container");
            }
        }
    }

    fn host_lines(&self) -> Vec<String> {
        self.host_lines_of(&self.attachments)
    }

    fn host_lines_of(&self, attachments: &Attachments) -> Vec<String> {
        files::extra_hosts(attachments)
            .chain(files::addresses(attachments, &self.hostname, &self.domain_name))
            .collect()
    }

    fn resolv_conf(&self) -> String {
        let resolver = match self.attachments.mode() {
            Mode::Host => Resolver::Host,
            _ if self.attachments.has_dns_server => Resolver::Embedded,
            _ => Resolver::Routable { fallback: self.shared.bridges.cluster_dns() },
        };
        self.shared.resolv_conf(&self.attachments.dns, resolver)
    }

    fn write(&self, name: &str, content: &str) -> Result<()> {
        write(&self.dir.join(name), content)
    }
}

impl Shared {
    pub(super) fn adopt(&self, sandboxes: &[Sandbox]) -> Result<()> {
        let (mut endpoints, mut ports) = (Vec::new(), Vec::new());
        for sandbox in sandboxes.iter().filter(|sandbox| sandbox.attachments.is_running()) {
            let attachments = &sandbox.attachments;
            sandbox.register(attachments.endpoints.clone());
            endpoints.extend(attachments.endpoints.iter().filter_map(|endpoint| self.kernel_endpoint(endpoint)));
            let gateway = attachments.gateway().filter(|_| !attachments.published.is_empty());
            let gateway = gateway.and_then(|endpoint| self.kernel_endpoint(endpoint));
            ports.extend(gateway.map(|endpoint| (sandbox.id.clone(), endpoint, attachments.published.clone())));
        }
        // Only now are all names known.
        for sandbox in sandboxes.iter().filter(|sandbox| sandbox.attachments.has_dns_server) {
            if let Err(error) = sandbox.start_dns() {
                tracing::warn!(%error, container = sandbox.name, "cannot resume a container's name resolution");
            }
        }
        let restored = self.bridges.restore(&endpoints, &ports);
        self.choose_default_subnet().and(restored.map_err(Error::from))
    }

    pub(super) fn connect_temporary(&self, id: &str, netns: &Path) -> Result<String> {
        let endpoint_id = ids::generate(&self.config.random);
        let mut endpoint =
            Attachment { endpoint_id, ..Attachment::new(BRIDGE.to_owned(), EndpointSettings::default()) };
        self.registry.lock().join(id, &mut endpoint, &[])?;
        self.plug(&endpoint, Some(netns), true).inspect_err(|_| self.release(id, false))?;
        Ok(self.resolv_conf(&Dns::default(), Resolver::Routable { fallback: self.bridges.cluster_dns() }))
    }

    pub(super) fn unpublish_and_release(&self, id: &str, emit: bool) {
        if let Err(error) = self.bridges.unpublish(id) {
            tracing::warn!(%error, container = id, "cannot close published ports");
        }
        self.release(id, emit);
    }

    /// Frees the names and addresses of a container. Its links are deleted in the background.
    pub(super) fn release(&self, id: &str, emit: bool) {
        self.dns_servers.lock().remove(id);
        let mut registry = self.registry.lock();
        let endpoints = registry.members.remove(id).map(|member| member.endpoints).unwrap_or_default();
        for endpoint in &endpoints {
            endpoint
                .address()
                .inspect(|address| self.bridges.disconnect_in_background(&endpoint.endpoint_id, *address));
        }
        drop(registry);
        endpoints.iter().filter(|_| emit).for_each(|endpoint| self.emit_for(endpoint, "disconnect", id));
    }

    /// Creates the veth pair of an endpoint, if it is on a bridge network.
    fn plug(&self, endpoint: &Attachment, netns: Option<&Path>, default_route: bool) -> Result<()> {
        let Some(endpoint) = self.kernel_endpoint(endpoint) else { return Ok(()) };
        Ok(self.bridges.connect(&endpoint, require(netns)?, default_route)?)
    }

    fn kernel_endpoint(&self, endpoint: &Attachment) -> Option<Endpoint> {
        let interface = endpoint.interface.as_ref()?;
        Some(Endpoint {
            id: endpoint.endpoint_id.clone(),
            bridge: self.registry.lock().networks.get(&endpoint.network_id)?.bridge()?,
            interface: interface.name.clone(),
            address: interface.address.addr(),
            ipv6_address: interface.ipv6.map(|it| it.address.addr()),
            link_local: endpoint.settings.link_local(),
            mac: interface.mac,
        })
    }

    fn emit_for(&self, endpoint: &Attachment, action: &str, container: &str) {
        if let Ok(network) = self.registry.lock().find(&endpoint.network) {
            self.emit(network, action, Some(container));
        }
    }

    fn resolv_conf(&self, overrides: &Dns, resolver: Resolver) -> String {
        files::resolv_conf(&read(self.bridges.host_resolv_conf()).unwrap_or_default(), overrides, resolver)
    }
}

fn require(netns: Option<&Path>) -> Result<&Path> {
    netns.ok_or_else(|| Error::internal("the container has no network namespace"))
}

fn write(path: &Path, content: &str) -> Result<()> {
    let write = || {
        // Not truncated first: the container must never find it empty.
        let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.write_all(content.as_bytes())?;
        file.set_len(content.len() as u64)?;
        file.set_permissions(Permissions::from_mode(0o644)) // whatever the umask
    };
    write().map_err(Error::io(format_args!("write {}", path.display())))
}

/// `None` if the file is missing or too large.
fn read(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    let length = File::open(path).ok()?.take(MAX_FILE_BYTES).read_to_end(&mut bytes).ok()?;
    ((length as u64) < MAX_FILE_BYTES).then(|| String::from_utf8_lossy(&bytes).into_owned())
}
