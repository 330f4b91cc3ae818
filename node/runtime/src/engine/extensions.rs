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
pub(super) fn move_to_options(spec: &mut ContainerSpec, options: &mut ContainerOptions) -> Result<()> {
    let Some(extensions) = spec.extensions.take() else { return Ok(()) };
    let ContainerExtensions { rlimits, tmpfs, fill, host_cgroup_namespace, oci_resources } = *extensions;
    for (name, soft, hard) in rlimits {
        let unknown = || Error::new("CreateContainerError", format!("unknown resource limit {name:?}"));
        options.rlimits.push(Limit { resource: oci::rlimit(&name).ok_or_else(unknown)?, soft, hard });
    }
    spec.mounts.retain(|mount| tmpfs.iter().all(|(target, _)| *target != mount.target));
    options.tmpfs.extend(tmpfs.into_iter().map(|(target, options)| Tmpfs { target, options }));
    options.fill = fill;
    options.host_cgroup_namespace = host_cgroup_namespace;
    options.oci_resources = oci_resources;
    Ok(())
}
