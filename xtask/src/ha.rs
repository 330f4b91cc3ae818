//! The programs for the tests of several servers, external etcd, the etcd API, backup and repair.

use std::path::PathBuf;

use anyhow::Result;

use crate::base_images;
use crate::download::{conda, debian};
use crate::requirements::{Client, E2E, HA};
use crate::run::{replace_link, target};

/// The reference for external etcd and for the etcd API. Some of its tests need no root.
pub(crate) const ETCD: Client = Client {
    variable: "CORTEN_ETCD",
    description: "etcd and etcdctl",
    tests: &[
        ("corten-store::store", "etcd::"),
        ("corten-etcd::etcd_reference", ""),
        (E2E, "ingress::gateway::grpc_"),
        (E2E, "ingress::id_tokens::"),
        (HA, "etcd_api::"),
        (HA, "external_etcd::"),
        (HA, "maintenance::faults::the_cluster_version"),
        (HA, "maintenance::faults::servers_with_an_external_etcd"),
    ],
    fetch: etcd,
};

/// The clients of the main tests.
pub(crate) const CLIENTS: &[Client] = &[
    Client {
        variable: "CORTEN_SEAWEEDFS",
        description: "SeaweedFS",
        tests: &[(HA, "backup::s3::"), (HA, "cluster_backup::s3::")],
        fetch: seaweedfs,
    },
    Client {
        variable: "CORTEN_POSTGRES_IMAGE",
        description: "PostgreSQL",
        tests: &[
            (HA, "recovery::"),
            (HA, "cluster_backup::application::"),
            (HA, "cluster_backup::images::application::"),
            (HA, "ca_rotation::application::"),
            (HA, "cluster_backup::upgrade::"),
            (HA, "maintenance::application::"),
            (HA, "maintenance::upgrade::"),
            (HA, "replicated::"),
        ],
        fetch: base_images::postgres,
    },
    Client {
        variable: "CORTEN_SSHD",
        description: "OpenSSH's server",
        tests: &[(HA, "maintenance::ssh::")],
        fetch: sshd,
    },
    Client { variable: "CORTEN_RESTIC", description: "restic", tests: &[(HA, "cluster_backup::")], fetch: restic },
];

/// Returns a directory with etcd and etcdctl.
pub(crate) fn etcd() -> Result<PathBuf> {
    let dir = target().join("clients/etcd");
    for (package, program) in [("etcd-server", "etcd"), ("etcd-client", "etcdctl")] {
        replace_link(&debian::file(package, "sid", &format!("usr/bin/{program}"))?, &dir.join(program))?;
    }
    Ok(dir)
}

/// Returns restic from conda-forge, since that of Debian 12 is old.
pub(crate) fn restic() -> Result<PathBuf> {
    conda::program("restic")
}

/// Returns SeaweedFS from conda-forge, since Debian has no package of it.
fn seaweedfs() -> Result<PathBuf> {
    conda::program("weed")
}

/// Returns sshd from conda-forge, since Debian's package would start it on this machine.
fn sshd() -> Result<PathBuf> {
    crate::setup::programs(&[("ssh", "openssh-client")])?;
    conda::program("sshd")
}
