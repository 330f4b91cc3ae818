//! The real clients and peers of the end-to-end tests, and the tests that need each.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::download::{cached, conda, debian, npm, python};
use crate::requirements::{Client, DOCKER, E2E, NETWORK};
use crate::run::{find, replace_link, step, target};

/// The clients of the tests that need root.
pub(crate) const CLIENTS: &[Client] = &[
    Client {
        // It supports only SPDY.
        variable: "CORTEN_KUBECTL_OLD",
        description: "kubectl 1.20, the oldest that Debian has",
        tests: &[
            (E2E, "kubectl::sessions_with_oldest_kubectl"),
            (E2E, "old_kubectl::"),
            (E2E, "resource_usage::usage_drives_top_autoscaling_and_eviction"),
        ],
        fetch: || debian::file("kubernetes-client", "bookworm", "usr/bin/kubectl"),
    },
    Client {
        variable: "CORTEN_KUBECTL_STABLE",
        description: "kubectl 1.32 of Debian 13",
        tests: &[(E2E, "kubectl::sessions_with_stable_kubectl")],
        fetch: stable_kubectl,
    },
    Client {
        variable: "CORTEN_KUBECTL_NEW",
        description: "the newest kubectl that Debian has",
        tests: &[(E2E, "kubectl::sessions_with_newest_kubectl")],
        fetch: || debian::file("kubectl", "sid", "usr/bin/kubectl"),
    },
    Client {
        variable: "CORTEN_CONTAINERD",
        description: "containerd",
        tests: &[
            (E2E, "container_runtime::containerd_"),
            (E2E, "images::layers::containerd_"),
            (E2E, "images::pulls::containerd_"),
        ],
        fetch: containerd,
    },
    Client {
        variable: "CORTEN_REGISTRY",
        description: "docker-registry",
        tests: &[
            (E2E, "images::distribution::"),
            (DOCKER, "images::"),
            (DOCKER, "cli::"),
            (DOCKER, "remote_builds::private_"),
        ],
        fetch: registry,
    },
    Client {
        variable: "CORTEN_PYTHON",
        description: "Kubernetes' Python client and schemathesis",
        tests: &[(E2E, "python::"), (E2E, "schemathesis::")],
        fetch: || python::environment("kubernetes"),
    },
    Client {
        variable: "CORTEN_NODE",
        description: "Kubernetes' JavaScript client",
        tests: &[(E2E, "javascript::")],
        fetch: || npm::packages("kubernetes"),
    },
    Client {
        variable: "CORTEN_FIREWALLS",
        description: "iptables, ufw and firewalld of Debian 13",
        tests: &[
            (NETWORK, "firewalls::"),
            (NETWORK, "overlay::dual_stack::firewalls::"),
            (NETWORK, "overlay::firewalls::"),
            (NETWORK, "bridges::lifecycle::traffic_passes"),
        ],
        fetch: firewalls,
    },
    Client {
        variable: "CORTEN_HELM",
        description: "Helm",
        tests: &[(E2E, "extensions::helm::")],
        fetch: || conda::program("helm"),
    },
    Client {
        variable: "CORTEN_TRAEFIK",
        description: "Traefik",
        tests: &[(E2E, "extensions::traefik::"), (E2E, "ingress::differential::"), (DOCKER, "compose_socket::")],
        fetch: traefik,
    },
];

/// The kubectl that tests use: the one on the PATH, else Debian's.
pub(crate) fn kubectl() -> Result<PathBuf> {
    find("kubectl").map_or_else(stable_kubectl, Ok)
}

/// The kubectl of Debian 13.
pub(crate) fn stable_kubectl() -> Result<PathBuf> {
    debian::file("kubectl", "trixie", "usr/bin/kubectl")
}

/// Fetches the runtimes that the runtime benchmark compares against, and returns their environment variables.
pub(crate) fn runtimes() -> Result<[(&'static str, PathBuf); 4]> {
    let fetch = |package, path| debian::file(package, "bookworm", path);
    Ok([
        ("CORTEN_RUNC", fetch("runc", "usr/sbin/runc")?),
        ("CORTEN_CRUN", fetch("crun", "usr/bin/crun")?),
        ("CORTEN_SECCOMP", fetch("golang-github-containers-common", "usr/share/containers/seccomp.json")?),
        // Needed by crun.
        ("LD_LIBRARY_PATH", fetch("libyajl2", "usr/lib/x86_64-linux-gnu")?),
    ])
}

pub(crate) fn traefik() -> Result<PathBuf> {
    conda::program("traefik")
}

/// Returns the reference implementation of a registry.
pub(crate) fn registry() -> Result<PathBuf> {
    debian::file("docker-registry", "bookworm", "usr/bin/docker-registry")
}

/// Returns a directory with containerd and its helpers in `bin`, and its CNI plugins in `cni`.
fn containerd() -> Result<PathBuf> {
    const SUITE: &str = "bookworm";
    let dir = target().join("clients/containerd");
    for (package, program, subdir) in [
        ("containerd", "usr/bin/containerd", "bin"),
        ("containerd", "usr/bin/containerd-shim-runc-v2", "bin"),
        ("containerd", "usr/bin/ctr", "bin"),
        ("runc", "usr/sbin/runc", "bin"),
        ("apparmor", "sbin/apparmor_parser", "bin"),
        ("containernetworking-plugins", "usr/lib/cni/loopback", "cni"),
    ] {
        let program = debian::file(package, SUITE, program)?;
        let link = dir.join(subdir).join(program.file_name().context("a program has a name")?);
        replace_link(&program, &link)?;
    }
    Ok(dir)
}

/// A root directory with the firewall programs and all their dependencies, which tests mount over /usr and /etc.
pub(crate) fn firewalls() -> Result<PathBuf> {
    const PACKAGES: [&str; 8] = ["coreutils", "dash", "firewalld", "iproute2", "iptables", "nftables", "sed", "ufw"];
    cached("debian/firewalls", &PACKAGES.join(" "), |root| {
        step("download the firewalls");
        debian::unpack_with_dependencies(&PACKAGES, "trixie", root)
    })
}
