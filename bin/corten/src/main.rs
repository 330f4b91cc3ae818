//! Corten: a complete Kubernetes distribution in one binary.
//!
//! This crate contains the command line, the settings and the host checks. corten-roles starts the components.
//!
//! Architecture invariant: no Kubernetes logic here. `commands` has one file per command, and `cluster` configures the
//! roles from the settings.

/// Prints a line to standard output. Write errors, such as a pipe closed by `head`, are ignored.
macro_rules! say {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

mod address;
mod allocator;
mod cluster;
mod cluster_config;
mod cluster_files;
mod commands;
mod control;
mod daemon;
mod descriptors;
mod files;
mod formats;
mod host;
mod instance;
mod known_servers;
mod kubeconfig;
mod listeners;
mod logging;
mod mounts;
mod network_namespace;
mod options;
mod orphans;
mod other_servers;
mod preflight;
mod ranges;
mod registries;
mod remove;
mod report;
mod role_config;
mod settings;
mod systemd;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    if corten_cri::cni::is_plugin(std::env::args_os().next().as_deref()) {
        return corten_cri::cni::plugin();
    }
    if std::env::args_os().next().is_some_and(|name| name == corten_network::DNS_PROGRAM) {
        allocator::release_in_background();
        return corten_network::dns_main();
    }
    if std::env::args_os().next().is_some_and(|name| name == corten_ingress::PROXY_PROGRAM) {
        allocator::release_in_background();
        return corten_ingress::proxy_main();
    }
    let result = if commands::oci::is_invoked_as_runc(std::env::args_os().next().as_deref()) {
        commands::oci::run(commands::oci::Arguments::parse())
    } else {
        commands::Cli::parse().run()
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
