//! The other programs that this binary is, depending on the name under which it runs.

use std::process::ExitCode;

use clap::Parser;
use corten_base::Program;

use crate::commands::{compose, oci};
use crate::{allocator, descriptors};

type Main = fn() -> anyhow::Result<ExitCode>;

const PROGRAMS: [(Program, Main); 10] = [
    (corten_applications::PROGRAM, compose::run_confined),
    (corten_cri::cni::PLUGIN, || Ok(corten_cri::cni::plugin())),
    (oci::PROGRAM, || oci::run(oci::Arguments::parse())),
    (corten_network::DNS_PROGRAM, || {
        allocator::keep_small();
        Ok(corten_network::dns_main())
    }),
    (corten_network::WIREGUARD_PROGRAM, || Ok(corten_network::wireguard_main())),
    (corten_ingress::PROXY_PROGRAM, || {
        allocator::keep_small();
        Ok(corten_ingress::proxy_main())
    }),
    (corten_supervisor::KEEPER_PROGRAM, || Ok(corten_supervisor::keeper_main())),
    (corten_drbd::RELAY_PROGRAM, || Ok(corten_drbd::relay_main())),
    (corten_transfer::PROGRAM, || {
        descriptors::raise_limit();
        corten_transfer::server_main().map(|()| ExitCode::SUCCESS)
    }),
    (corten_transfer::GUARD_PROGRAM, || corten_transfer::guard_main().map(|()| ExitCode::SUCCESS)),
];

/// Runs the program that `argv[0]` names. Returns `None` for `corten` itself. During an upgrade, the selected release
/// replaces the process first.
#[must_use]
pub fn run_as_other_program() -> Option<anyhow::Result<ExitCode>> {
    corten_upgrade::Installation::current().delegate();
    let arg0 = std::env::args_os().next()?;
    PROGRAMS.iter().find(|(program, _)| program.is_named(&arg0)).map(|(_, main)| main())
}
