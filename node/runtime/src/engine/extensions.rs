//! Translates the extensions of specs into the shim's options. Pure.

use corten_shim::{ContainerOptions, Limit, PodOptions, Tmpfs};
use corten_spec::{ContainerExtensions, ContainerSpec, PodExtensions, PodSpec};

use crate::oci;
use crate::types::{Error, Result};

pub(super) fn pod_options(spec: &PodSpec) -> PodOptions {
    let PodExtensions { network_namespace, host_uts, domain_name } = spec.extensions.clone();
    PodOptions { network_namespace, host_uts, domain_name, ..PodOptions::default() }
}

/// Also removes the mounts that a tmpfs replaces.
pub(super) fn take_container_options(spec: &mut ContainerSpec) -> Result<ContainerOptions> {
    let ContainerExtensions { rlimits, tmpfs, fill, host_cgroup_namespace, oci_resources } =
        *spec.extensions.take().unwrap_or_default();
    let limit = |(name, soft, hard): (String, u64, u64)| {
        let unknown = || Error::new("CreateContainerError", format!("unknown resource limit {name:?}"));
        Ok(Limit { resource: oci::rlimit(&name).ok_or_else(unknown)?, soft, hard })
    };
    spec.mounts.retain(|mount| tmpfs.iter().all(|(target, _)| *target != mount.target));
    Ok(ContainerOptions {
        rlimits: rlimits.into_iter().map(limit).collect::<Result<_>>()?,
        tmpfs: tmpfs.into_iter().map(|(target, options)| Tmpfs { target, options }).collect(),
        fill,
        host_cgroup_namespace,
        oci_resources,
        ..ContainerOptions::default()
    })
}
