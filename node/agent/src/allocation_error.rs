//! The error that the device manager and the CPU manager share.

/// Why devices or exclusive CPUs cannot be allocated to a pod.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AllocationError {
    /// They are about to be released or registered; retry.
    Transient,
    /// Devices are unavailable.
    Devices(String),
    /// Previously allocated devices no longer exist on this node.
    DevicesLost(String),
    /// Not enough free CPUs.
    Cpus(String),
}
