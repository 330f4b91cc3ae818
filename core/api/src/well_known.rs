//! Names that several of Corten's components must agree on.

/// Label of hollow nodes, which have no network.
pub const HOLLOW_NODE_LABEL: &str = "corten.dev/hollow";
/// Condition of a Service whose load balancer address is from the pool, and so is announced by the nodes.
pub const POOL_ADDRESS_CONDITION: &str = "corten.dev/LoadBalancerPoolAddress";
