//! The networks, and the running containers on them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;

use corten_base::if_found;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde_json::{Map, Value, json};

use super::Shared;
use super::attachments::{Attachment, Interface, Ipv6Interface, text};
use super::definition::{BRIDGE, Definition, PREDEFINED};
use super::ipam::{Pool, overlap};
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::{ids, records};

#[derive(Default)]
pub(super) struct Registry {
    /// By ID.
    pub(super) networks: BTreeMap<String, Definition>,
    /// Running containers and build steps, by ID.
    pub(super) members: BTreeMap<String, Running>,
}

/// A running container.
#[derive(Clone, Default)]
pub(super) struct Running {
    pub(super) name: String,
    pub(super) hostname: String,
    /// The directory of its hosts file.
    pub(super) dir: PathBuf,
    pub(super) endpoints: Vec<Attachment>,
}

impl Registry {
    /// Finds a network by ID, name or ID prefix.
    pub(super) fn find(&self, term: &str) -> Result<&Definition> {
        if let Some(network) = self.networks.get(term).or_else(|| self.by_name(term)) {
            return Ok(network);
        }
        match Vec::from_iter(self.networks.values().filter(|it| !term.is_empty() && it.id.starts_with(term)))[..] {
            [network] => Ok(network),
            [] => Err(Error::not_found(format!("network {term} not found"))),
            ref all => Err(Error::bad_request(format!(
                "network {term} is ambiguous ({} matches found based on ID prefix)",
                all.len()
            ))),
        }
    }

    fn by_name(&self, name: &str) -> Option<&Definition> {
        self.networks.values().find(|network| network.name == name)
    }

    /// Finds a running container by name or ID prefix.
    pub(super) fn find_member(&self, term: &str) -> Option<(&String, &Running)> {
        let by_id = || self.members.iter().find(|(id, _)| id.starts_with(term));
        self.members.iter().find(|(_, member)| member.name == term).or_else(by_id)
    }

    /// The endpoints on a network, each with the ID of its container.
    pub(super) fn endpoints<'a>(
        &'a self,
        network_id: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Running, &'a Attachment)> {
        self.members.iter().filter_map(move |(id, member)| {
            Some((id.as_str(), member, member.endpoints.iter().find(|endpoint| endpoint.network_id == network_id)?))
        })
    }

    /// Returns `Containers` of a network.
    pub(super) fn containers(&self, network_id: &str) -> Value {
        let entries = self.endpoints(network_id).map(|(id, member, endpoint)| {
            let entry = json!({
                "Name": member.name,
                "EndpointID": endpoint.endpoint_id,
                "MacAddress": endpoint.mac_text(),
                "IPv4Address": text(endpoint.interface.as_ref().map(|it| it.address)),
                "IPv6Address": text(endpoint.ipv6().map(|it| it.address)),
            });
            (id.to_owned(), entry)
        });
        Value::Object(entries.collect::<Map<_, _>>())
    }

    /// Gives an endpoint its network ID and its interface, and records it for a container. `siblings` are the
    /// container's endpoints, connected or not.
    pub(super) fn join(&mut self, container: &str, endpoint: &mut Attachment, siblings: &[Attachment]) -> Result<()> {
        let network = self.find(&endpoint.network)?;
        endpoint.settings.validate(Some(network))?;
        (endpoint.network, endpoint.network_id) = (network.name.clone(), network.id.clone());
        if network.driver() == "bridge" {
            let (pool, settings) = (network.pool.as_ref().ok_or_else(no_free_subnet)?, &endpoint.settings);
            let peers = || self.endpoints(&network.id).map(|(.., peer)| peer);
            let used: BTreeSet<_> = peers().filter_map(Attachment::address).collect();
            let address = pool.allocate(settings.address(), &used, &network.name)?;
            let ipv6 = network.ipv6_pool.as_ref().map(|pool| -> Result<_> {
                let used = peers().filter_map(|peer| Some(peer.ipv6()?.address.addr())).collect();
                let address = pool.allocate(settings.ipv6_address(), &used, &network.name)?;
                Ok(Ipv6Interface {
                    address: Ipv6Net::new_assert(address, pool.subnet.prefix_len()),
                    gateway: pool.gateway,
                })
            });
            let [a, b, c, d] = address.octets();
            endpoint.interface = Some(Interface {
                name: interface_name(endpoint, siblings)?,
                address: Ipv4Net::new_assert(address, pool.subnet.prefix_len()),
                mac: settings.mac().unwrap_or([0x02, 0x42, a, b, c, d]),
                gateway: pool.gateway,
                internal: network.internal,
                ipv6: ipv6.transpose()?,
            });
        }
        self.members.entry(container.to_owned()).or_default().endpoints.push(endpoint.clone());
        Ok(())
    }

    fn overlaps(&self, subnet: IpNet) -> bool {
        self.networks.values().flat_map(Definition::subnets).any(|other| overlap(other, subnet))
    }
}

/// Returns the requested name, or the first `ethN` that no sibling has or requests.
fn interface_name(endpoint: &Attachment, siblings: &[Attachment]) -> Result<String> {
    let is_used = |name: &String| siblings.iter().flat_map(|it| &it.interface).any(|it| it.name == *name);
    let is_free = |name: &String| !is_used(name) && siblings.iter().all(|it| it.settings.interface() != Some(name));
    match endpoint.settings.interface() {
        Some(name) if is_used(name) => {
            Err(Error::conflict(format!("error renaming interface to {name:?}: file exists")))
        }
        Some(name) => Ok(name.clone()),
        None => Ok((0..=siblings.len()).map(|number| format!("eth{number}")).find(is_free).unwrap_or_default()),
    }
}

/// Persistence of the definitions. All of these block.
impl Shared {
    /// Reads the definitions, and creates the predefined ones that are missing.
    pub(super) fn load(&self) -> Result<()> {
        let dir = self.config.data_dir.join("networks");
        let entries = std::fs::create_dir_all(&dir).and_then(|()| std::fs::read_dir(&dir));
        for path in entries.map_err(Error::io(format_args!("read {}", dir.display())))?.flatten().map(|it| it.path()) {
            if path.extension().is_none_or(|extension| extension != "json") {
                let _ = std::fs::remove_file(path); // an interrupted write
                continue;
            }
            match records::load::<Definition>(&path) {
                Ok(network) => self.registry.lock().networks.extend(network.map(|it| (it.id.clone(), it))),
                Err(error) => tracing::warn!(%error, "skipping a damaged network definition"),
            }
        }
        for name in PREDEFINED {
            if self.registry.lock().by_name(name).is_none() {
                let mut network =
                    Definition::predefined(name, ids::generate(&self.config.random), self.config.clock.now());
                network.pool = (name == BRIDGE).then(|| self.free_pool().ok()).flatten(); // a failure is reported at its use
                self.save(network)?;
            }
        }
        Ok(())
    }

    /// Gives the default network a subnet if it has none, or if the host has begun to use it while no container does.
    pub(super) fn choose_default_subnet(&self) -> Result<()> {
        let registry = self.registry.lock();
        let mut network = registry.find(BRIDGE)?.clone();
        let is_in_use = registry.endpoints(&network.id).next().is_some();
        drop(registry);
        if let Some(pool) = &network.pool
            && (is_in_use || self.bridges.conflict(pool.as_range())?.is_none())
        {
            return Ok(());
        }
        network.pool = Some(self.free_pool()?);
        self.save(network)
    }

    pub(super) fn create(&self, mut network: Definition) -> Result<()> {
        let _exclusive = self.definitions.lock();
        if self.registry.lock().by_name(&network.name).is_some() {
            return Err(Error::conflict(format!("network with name {} already exists", network.name)));
        }
        if let Some(name) = network.bridge_name() {
            self.bridges.check_name(name).map_err(|error| Error::bad_request(error.to_string()))?;
            if let Some(other) = self.registry.lock().networks.values().find(|it| it.bridge_name() == Some(name)) {
                return Err(Error::conflict(format!("the network {} already has the bridge {name}", other.name)));
            }
        }
        let overlapping = "invalid pool request: Pool overlaps with other one on this address space";
        if network.subnets().any(|subnet| self.registry.lock().overlaps(subnet)) {
            return Err(Error::forbidden(overlapping));
        }
        if let Some(pool) = &network.pool {
            if let Some(conflict) = self.bridges.conflict(pool.as_range())? {
                let example = self.free_pool().map(|free| format!(", such as {}", free.subnet)).unwrap_or_default();
                return Err(Error::forbidden(format!(
                    "{overlapping}: {conflict}; omit the subnet, or choose another one{example}"
                )));
            }
        } else {
            network.pool = Some(self.free_pool()?);
        }
        self.save(network.clone())?;
        self.emit(&network, "create", None);
        Ok(())
    }

    pub(super) fn remove(&self, term: &str) -> Result<()> {
        let (_exclusive, mut registry) = (self.definitions.lock(), self.registry.lock());
        let network = registry.find(term)?.clone();
        let name = &network.name;
        if network.is_predefined() {
            return Err(Error::forbidden(format!("{name} is a pre-defined network and cannot be removed")));
        }
        let active = registry.endpoints(&network.id);
        let active = Vec::from_iter(
            active.map(|(_, it, end)| format!("name:{:?} id:{:?}", it.name, ids::short(&end.endpoint_id))),
        );
        if !active.is_empty() {
            let list = active.join(", ");
            return Err(Error::forbidden(format!(
                "error while removing network: network {name} has active endpoints ({list})"
            )));
        }
        registry.networks.remove(&network.id);
        drop(registry);
        let path = self.path(&network);
        if let Err(error) = if_found(std::fs::remove_file(&path)) {
            self.registry.lock().networks.insert(network.id.clone(), network);
            return Err(Error::io(format_args!("remove {}", path.display()))(error));
        }
        self.emit(&network, "destroy", None);
        Ok(network.bridge().map_or(Ok(()), |bridge| self.bridges.remove(&bridge.name))?)
    }

    pub(super) fn emit(&self, network: &Definition, action: &str, container: Option<&str>) {
        let attributes = [("name", network.name.as_str()), ("type", network.driver())].into_iter();
        let attributes = attributes.chain(container.map(|id| ("container", id)));
        let attributes: Labels = attributes.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        self.events.emit("network", action, &network.id, attributes);
    }

    fn free_pool(&self) -> Result<Pool<Ipv4Addr>> {
        let taken = Vec::from_iter(self.registry.lock().networks.values().flat_map(|it| &it.pool).map(Pool::as_range));
        self.bridges.free_subnet(&taken)?.map(Pool::automatic).ok_or_else(no_free_subnet)
    }

    fn save(&self, network: Definition) -> Result<()> {
        records::save(&self.path(&network), &network, true)?;
        self.registry.lock().networks.insert(network.id.clone(), network);
        Ok(())
    }

    fn path(&self, network: &Definition) -> PathBuf {
        self.config.data_dir.join("networks").join(format!("{}.json", network.id))
    }
}

fn no_free_subnet() -> Error {
    Error::bad_request(
        "all predefined address pools have been fully subnetted; run `docker network prune`, or create a network \
         with --subnet",
    )
}
