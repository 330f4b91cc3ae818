//! The other programs that this binary is, depending on the name under which it runs.

use std::process::ExitCode;

use clap::Parser;

use crate::commands::oci;
use crate::{allocator, descriptors};

/// Runs the CNI plugin, the DNS server, WireGuard, the ingress proxy, the socket keeper, the OCI runtime or a process of a backup.
/// Returns `None` for `corten` itself. During an upgrade, the selected release replaces the process first.
#[must_use]
pub fn run_as_other_program() -> Option<anyhow::Result<ExitCode>> {
    corten_upgrade::Installation::current().delegate();
    let name = std::env::args_os().next();
    match name.as_deref() {
        name if corten_cri::cni::is_plugin(name) => Some(Ok(corten_cri::cni::plugin())),
        name if oci::is_invoked_as_runc(name) => Some(oci::run(oci::Arguments::parse())),
        Some(name) if name == corten_network::DNS_PROGRAM => {
            allocator::keep_small();
            Some(Ok(corten_network::dns_main()))
        }
        Some(name) if name == corten_network::WIREGUARD_PROGRAM => Some(Ok(corten_network::wireguard_main())),
        Some(name) if name == corten_ingress::PROXY_PROGRAM => {
            allocator::keep_small();
            Some(Ok(corten_ingress::proxy_main()))
        }
        Some(name) if name == corten_supervisor::KEEPER_PROGRAM => Some(Ok(corten_supervisor::keeper_main())),
        Some(name) if name == corten_drbd::RELAY_PROGRAM => Some(Ok(corten_drbd::relay_main())),
        Some(name) if name == corten_transfer::PROGRAM => {
            descriptors::raise_limit();
            Some(corten_transfer::server_main().map(|()| ExitCode::SUCCESS))
        }
        Some(name) if name == corten_transfer::GUARD_PROGRAM => {
            Some(corten_transfer::guard_main().map(|()| ExitCode::SUCCESS))
        }
        _ => None,
    }
}
