//! The namespaces that a pod's containers share. The shim keeps them alive by being a member.

use std::fs::File;
use std::os::fd::AsFd;

use corten_shim::PodConfig;

use crate::user_namespace::UserNamespace;
use crate::{sys, sysctls};

/// Creates and enters the pod's network, IPC and UTS namespaces. Returns its user namespace, if it has one.
pub(crate) fn enter(config: &PodConfig) -> Result<Option<UserNamespace>, String> {
    let context = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
    let options = &config.options;
    let shares_network = config.host_network || options.network_namespace.is_some();
    let shared = [
        (libc::CLONE_NEWUTS, options.host_uts),
        (libc::CLONE_NEWNET, shares_network),
        (libc::CLONE_NEWIPC, config.host_ipc),
    ];
    let namespaces = shared.into_iter().filter(|(_, is_shared)| !is_shared).fold(0, |all, (flag, _)| all | flag);
    for (path, kind, failure) in [
        (&options.network_namespace, libc::CLONE_NEWNET, "cannot join the network namespace"),
        (&options.ipc_namespace, libc::CLONE_NEWIPC, "cannot join the IPC namespace"),
    ] {
        if let Some(path) = path {
            File::open(path).and_then(|namespace| sys::setns(namespace.as_fd(), kind)).map_err(context(failure))?;
        }
    }
    let users = match config.first_id {
        Some(first) => UserNamespace::for_pod(first, namespaces).map(Some),
        None => sys::unshare(namespaces).map(|()| None),
    };
    let users = users.map_err(context("cannot create the pod's namespaces"))?;
    if !options.host_uts {
        sys::set_hostname(&config.hostname).map_err(context("cannot set the host name"))?;
        if !options.domain_name.is_empty() {
            let set = rustix::system::setdomainname(options.domain_name.as_bytes());
            set.map_err(|error| context("cannot set the domain name")(error.into()))?;
        }
    }
    if !shares_network {
        sys::loopback_up().map_err(context("cannot set the loopback interface up"))?;
        // As containerd does: any user may listen on any port of the pod, and ping.
        let _ = std::fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0");
        let _ = std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647");
    }
    sysctls::set(&config.sysctls, users.as_ref())?;
    Ok(users)
}
