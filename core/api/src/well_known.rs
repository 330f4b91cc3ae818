//! Names that several of Corten's components must agree on.

/// Label of hollow nodes, which have no network.
pub const HOLLOW_NODE_LABEL: &str = "corten.dev/hollow";
/// Condition of a Service whose load balancer address is from the pool, and so is announced by the nodes.
pub const POOL_ADDRESS_CONDITION: &str = "corten.dev/LoadBalancerPoolAddress";
/// Annotation of a Service. If `true`, its cluster IP also forwards the ports and protocols that it does not list.
pub const ALL_PORTS_ANNOTATION: &str = "corten.dev/all-ports";
/// Annotation of a pod: names, separated by commas, that its `/etc/hosts` maps to its own address.
pub const OWN_NAMES_ANNOTATION: &str = "corten.dev/own-names";
