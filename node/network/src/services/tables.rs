//! The contents of the nftables sets and maps, and the differences between two states.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use crate::family::to_number;
use crate::service_cache::Protocol;
use crate::{IpFamily, Range};

/// Identifies an nftables set or map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum SetId {
    /// Endpoint slots of all Services with the same endpoint count and affinity, so that a random slot is uniformly
    /// distributed.
    Slots {
        /// Traffic class that it applies to.
        class: TrafficClass,
        /// Number of endpoints.
        count: u32,
        /// Session affinity timeout in seconds.
        affinity: Option<u32>,
    },
    /// Endpoints that are valid session affinity targets, by tag.
    Sticky {
        /// Traffic class that it applies to.
        class: TrafficClass,
        /// Session affinity timeout in seconds.
        affinity: u32,
    },
    /// (pod IP, pod IP) pairs, which match a pod that reaches itself through a Service.
    Hairpin,
    /// Frontends outside the service CIDR that have no endpoints.
    Refused,
    /// Frontends with `externalTrafficPolicy: Local` and no local endpoints.
    Dropped,
    /// Frontends restricted by `loadBalancerSourceRanges`.
    Guarded,
    /// The allowed source ranges of the guarded frontends.
    Allowed,
    /// Local addresses on which a frontend for any address does not apply.
    Excluded,
    /// Frontends that a load balancer controller assigned.
    Balancers,
}

/// The class of traffic that a map applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum TrafficClass {
    /// Traffic to cluster IPs.
    Internal,
    /// Traffic to node ports and external IPs. It is masqueraded, so that replies return through this node.
    External,
    /// Traffic from outside the cluster with `externalTrafficPolicy: Local`. It goes to local endpoints and keeps its
    /// source address.
    ExternalLocal,
    /// Traffic from this node's pods with `externalTrafficPolicy: Local`. It goes to any endpoint and keeps its source
    /// address.
    Pods,
    /// Traffic from a loopback address to a port that also has endpoints on other nodes. It goes to local endpoints.
    Loopback,
    /// Traffic to a cluster IP on a port that its Service does not list. It keeps its port.
    AllPorts,
}

/// The address, protocol and port that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Frontend {
    /// The address; the unspecified one means any address of this node.
    pub(crate) address: IpAddr,
    pub(crate) protocol: Protocol,
    pub(crate) port: u16,
}

impl Frontend {
    /// All ports and protocols of an address. Its targets have port 0. It counts as UDP, so that stale flows are deleted.
    pub(crate) fn all_ports(address: IpAddr) -> Self {
        Self { address, protocol: Protocol::Udp, port: 0 }
    }

    pub(crate) fn is_all_ports(self) -> bool {
        self.port == 0
    }

    /// The same port on any address of this node.
    pub(crate) fn on_any_address(self) -> Self {
        Self { address: IpFamily::of(self.address).unspecified(), ..self }
    }
}

/// The address and port of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Target {
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
}

impl Target {
    /// Returns the 32-bit tag that identifies this endpoint in the session affinity map. If two endpoints of a Service
    /// collide, the clients of the second move to the first once and then stay there.
    pub(crate) fn tag(self) -> u32 {
        // The rotations keep the number of a pod CIDR apart from the offset in it.
        let word = |index: u32| ((to_number(self.address) >> (32 * index)) as u32).rotate_left(8 * index);
        (0..4).map(word).fold(u32::from(self.port) << 16, |tag, word| tag ^ word)
    }
}

/// The key of an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Element {
    Slot(Frontend, u32),
    /// By tag.
    Sticky(Frontend, u32),
    Pair(IpAddr),
    Frontend(Frontend),
    /// A source range that may reach a frontend.
    Clients(Range, Frontend),
}

/// The elements of a set. Those of a map have a target as their value.
pub(crate) type Elements = BTreeMap<Element, Option<Target>>;

/// An element to add or remove.
pub(crate) type Change = (Element, Option<Target>);

/// The sets that depend on Services, or the part of them that an update affects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tables(pub(crate) BTreeMap<SetId, Elements>);

impl Tables {
    /// Adds an element. The first value for a key stays.
    pub(crate) fn add(&mut self, set: SetId, element: Element, target: Option<Target>) {
        self.0.entry(set).or_default().entry(element).or_insert(target);
    }

    /// Returns the maps that have dispatch rules: those per endpoint count or affinity timeout.
    pub(crate) fn dispatch_sets(&self) -> Vec<SetId> {
        self.0.keys().copied().filter(|id| matches!(id, SetId::Slots { .. } | SetId::Sticky { .. })).collect()
    }

    /// Returns the intermediate state of an update: `new` plus the old endpoint maps. A packet sees the rules from when
    /// it arrived, but each set as of the lookup, so after a single-step update it could find its Service in neither.
    pub(crate) fn intermediate(&self, new: &Self) -> Self {
        let mut both = new.clone();
        let is_guarded = |frontend: &Frontend| {
            new.0.get(&SetId::Guarded).is_some_and(|all| all.contains_key(&Element::Frontend(*frontend)))
        };
        for (id, elements) in &self.0 {
            for (element, target) in elements {
                let retained = match (id, element) {
                    // A retained frontend keeps its source ranges.
                    (SetId::Guarded, Element::Frontend(frontend)) | (SetId::Allowed, Element::Clients(_, frontend)) => {
                        !is_guarded(frontend)
                    }
                    _ => is_dynamic(*id) || matches!(id, SetId::Hairpin | SetId::Excluded),
                };
                if retained {
                    both.add(*id, *element, *target);
                }
            }
        }
        both
    }

    /// Returns the changes that turn this state into `new`.
    pub(crate) fn changes_to(&self, new: &Self) -> Changes {
        let mut changes = Changes { rewrite_rules: self.dispatch_sets() != new.dispatch_sets(), ..Changes::default() };
        let none = Elements::new();
        for (id, elements) in &new.0 {
            let old = self.0.get(id).unwrap_or(&none);
            if !self.0.contains_key(id) && is_dynamic(*id) {
                changes.new_sets.push(*id);
            }
            let missing = |(key, target): &(&Element, &Option<Target>)| old.get(*key) != Some(*target);
            let added: Vec<_> = elements.iter().filter(missing).map(|(key, target)| (*key, *target)).collect();
            let obsolete = |(key, target): &(&Element, &Option<Target>)| elements.get(*key) != Some(*target);
            let removed: Vec<_> = old.iter().filter(obsolete).map(|(key, target)| (*key, *target)).collect();
            changes.added.extend((!added.is_empty()).then_some((*id, added)));
            changes.removed.extend((!removed.is_empty()).then_some((*id, removed)));
        }
        for (id, elements) in self.0.iter().filter(|(id, _)| !new.0.contains_key(id)) {
            if is_dynamic(*id) {
                changes.deleted_sets.push(*id);
            } else {
                changes.removed.push((*id, elements.iter().map(|(key, target)| (*key, *target)).collect()));
            }
        }
        changes
    }

    /// Every frontend with each of its endpoints.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (Frontend, Target)> {
        self.0.values().flatten().filter_map(|(element, target)| match element {
            Element::Slot(frontend, _) => Some((*frontend, (*target)?)),
            _ => None,
        })
    }
}

/// Whether a set is created and deleted on demand. The others are part of the table's skeleton.
fn is_dynamic(id: SetId) -> bool {
    matches!(id, SetId::Slots { .. } | SetId::Sticky { .. })
}

/// The changes of one transaction, in the order in which they must be sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) new_sets: Vec<SetId>,
    pub(crate) removed: Vec<(SetId, Vec<Change>)>,
    pub(crate) added: Vec<(SetId, Vec<Change>)>,
    /// Whether the dispatch rules must be rewritten.
    pub(crate) rewrite_rules: bool,
    pub(crate) deleted_sets: Vec<SetId>,
}

impl Changes {
    /// Whether there are no changes.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for TrafficClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Internal => "internal",
            Self::External => "external",
            Self::ExternalLocal => "external-local",
            Self::Pods => "pods",
            Self::Loopback => "loopback",
            Self::AllPorts => "all-ports",
        })
    }
}

/// The name of the set in the kernel.
impl fmt::Display for SetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slots { class: front, count, affinity: None } => write!(f, "{front}-{count}"),
            Self::Slots { class: front, count, affinity: Some(seconds) } => {
                write!(f, "{front}-{count}-sticky-{seconds}")
            }
            Self::Sticky { class: front, affinity } => write!(f, "{front}-sticky-{affinity}"),
            Self::Hairpin => f.write_str("hairpin"),
            Self::Refused => f.write_str("refused"),
            Self::Dropped => f.write_str("dropped"),
            Self::Guarded => f.write_str("guarded"),
            Self::Excluded => f.write_str("excluded"),
            Self::Balancers => f.write_str("balancers"),
            Self::Allowed => f.write_str("allowed"),
        }
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (protocol, port) = (self.protocol.name(), self.port);
        if self.is_all_ports() {
            write!(f, "{}", self.address)
        } else if self.address.is_unspecified() {
            write!(f, "node {protocol} {port}")
        } else {
            write!(f, "{} {protocol} {port}", self.address)
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        SocketAddr::new(self.address, self.port).fmt(f)
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slot(frontend, slot) => write!(f, "{frontend} #{slot}"),
            Self::Sticky(frontend, tag) => write!(f, "{frontend} {tag:#010x}"),
            Self::Pair(address) => write!(f, "{address}"),
            Self::Frontend(frontend) => write!(f, "{frontend}"),
            Self::Clients((network, length), frontend) => write!(f, "{network}/{length} to {frontend}"),
        }
    }
}

impl fmt::Display for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (id, elements) in &self.0 {
            writeln!(f, "{id}")?;
            for (element, target) in elements {
                match target {
                    Some(target) => writeln!(f, "  {element} -> {target}")?,
                    None => writeln!(f, "  {element}")?,
                }
            }
        }
        Ok(())
    }
}
