//! Checks the dependencies between crates against the table of layers below.

use std::collections::BTreeMap;

use crate::metadata::Package;

/// The workspace crates that each crate may depend on, in addition to `corten-base`.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("corten-base", &[]),
    ("corten-typed", &[]),
    ("corten-api", &["corten-typed"]),
    ("corten-admin-api", &["corten-api", "corten-release"]),
    ("corten-build-api", &[]),
    ("corten-grpc", &[]),
    ("corten-http", &[]),
    ("corten-pki", &[]),
    ("corten-release", &[]),
    ("corten-revocation", &[]),
    ("corten-oidc", &["corten-http"]),
    ("corten-routes", &["corten-oidc"]),
    ("corten-spec", &[]),
    ("corten-shim", &["corten-spec"]),
    ("corten-streams", &[]),
    ("corten-supervisor", &[]),
    ("corten-volume", &[]),
    ("corten-replication", &[]),
    ("corten-drbd", &["corten-api", "corten-replication", "corten-supervisor", "corten-volume"]),
    ("corten-upgrade", &["corten-release"]),
    ("corten-log-query", &["corten-api"]),
    ("corten-log-search", &["corten-log-query", "corten-streams"]),
    ("corten-distribution", &["corten-http"]),
    ("corten-image", &["corten-distribution"]),
    ("corten-runtime", &["corten-shim", "corten-spec"]),
    ("corten-client", &["corten-api"]),
    ("corten-store", &["corten-grpc"]),
    ("corten-etcd", &["corten-grpc", "corten-revocation", "corten-store"]),
    ("corten-backup", &["corten-http"]),
    ("corten-journal", &["corten-api", "corten-store"]),
    ("corten-cel", &["corten-api"]),
    ("corten-kinds", &["corten-api", "corten-cel"]),
    (
        "corten-apiserver",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-cel",
            "corten-http",
            "corten-journal",
            "corten-kinds",
            "corten-log-query",
            "corten-oidc",
            "corten-pki",
            "corten-revocation",
            "corten-store",
        ],
    ),
    ("corten-controllers", &["corten-api", "corten-client"]),
    ("corten-ingress-controller", &["corten-api", "corten-client", "corten-http", "corten-oidc", "corten-routes"]),
    (
        "corten-ingress",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-client",
            "corten-http",
            "corten-oidc",
            "corten-routes",
            "corten-supervisor",
        ],
    ),
    ("corten-scheduler", &["corten-api", "corten-client"]),
    ("corten-network", &["corten-api", "corten-client", "corten-supervisor"]),
    (
        "corten-agent",
        &[
            "corten-api",
            "corten-build-api",
            "corten-client",
            "corten-drbd",
            "corten-grpc",
            "corten-http",
            "corten-log-query",
            "corten-log-search",
            "corten-node-settings",
            "corten-replication",
            "corten-revocation",
            "corten-spec",
            "corten-streams",
            "corten-volume",
        ],
    ),
    ("corten-join", &["corten-admin-api", "corten-api", "corten-client", "corten-http", "corten-pki"]),
    ("corten-cri", &["corten-agent", "corten-api", "corten-grpc"]),
    ("corten-hollow", &["corten-agent", "corten-api", "corten-client", "corten-node-settings"]),
    ("corten-build", &["corten-build-api", "corten-http", "corten-image", "corten-runtime"]),
    ("corten-registry", &["corten-admin-api", "corten-image", "corten-jobs", "corten-store"]),
    (
        "corten-docker",
        &[
            "corten-api",
            "corten-build",
            "corten-build-api",
            "corten-client",
            "corten-image",
            "corten-network",
            "corten-runtime",
            "corten-streams",
            "corten-supervisor",
        ],
    ),
    (
        "corten-cli",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-build-api",
            "corten-client",
            "corten-http",
            "corten-join",
            "corten-log-query",
            "corten-oidc",
            "corten-pki",
            "corten-platform",
            "corten-release",
            "corten-why",
        ],
    ),
    ("corten-transfer", &["corten-api", "corten-image", "corten-runtime", "corten-volume"]),
    (
        "corten-cluster-backup",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-backup",
            "corten-cli",
            "corten-client",
            "corten-image",
            "corten-store",
            "corten-transfer",
        ],
    ),
    ("corten-dashboard", &[]),
    (
        "corten-compose",
        &["corten-admin-api", "corten-api", "corten-cli", "corten-client", "corten-http", "corten-platform"],
    ),
    ("corten-why", &["corten-admin-api", "corten-api", "corten-client", "corten-spec"]),
    ("corten-jobs", &["corten-admin-api"]),
    ("corten-node-settings", &["corten-api"]),
    (
        "corten-config",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-backup",
            "corten-join",
            "corten-node-settings",
            "corten-oidc",
            "corten-pki",
            "corten-release",
            "corten-store",
        ],
    ),
    (
        "corten-server",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-client",
            "corten-config",
            "corten-jobs",
            "corten-pki",
            "corten-store",
        ],
    ),
    (
        "corten-health",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-client",
            "corten-pki",
            "corten-server",
            "corten-store",
            "corten-why",
        ],
    ),
    (
        "corten-alerts",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-config",
            "corten-health",
            "corten-http",
            "corten-jobs",
            "corten-server",
            "corten-store",
            "corten-why",
        ],
    ),
    (
        "corten-snapshots",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-backup",
            "corten-client",
            "corten-config",
            "corten-health",
            "corten-jobs",
            "corten-pki",
            "corten-server",
            "corten-store",
            "corten-why",
        ],
    ),
    (
        "corten-ca-rotation",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-config",
            "corten-health",
            "corten-jobs",
            "corten-pki",
            "corten-server",
            "corten-store",
            "corten-why",
        ],
    ),
    (
        "corten-maintenance",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-ca-rotation",
            "corten-client",
            "corten-health",
            "corten-jobs",
            "corten-release",
            "corten-server",
            "corten-snapshots",
            "corten-store",
            "corten-upgrade",
            "corten-why",
        ],
    ),
    (
        "corten-options",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-ca-rotation",
            "corten-client",
            "corten-config",
            "corten-jobs",
            "corten-join",
            "corten-maintenance",
            "corten-pki",
            "corten-server",
            "corten-store",
            "corten-upgrade",
        ],
    ),
    (
        "corten-members",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-ca-rotation",
            "corten-client",
            "corten-config",
            "corten-join",
            "corten-pki",
            "corten-server",
            "corten-store",
        ],
    ),
    (
        "corten-cluster-images",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-health",
            "corten-image",
            "corten-jobs",
            "corten-registry",
            "corten-server",
            "corten-store",
            "corten-why",
        ],
    ),
    ("corten-applications", &["corten-admin-api", "corten-api", "corten-apiserver", "corten-pki", "corten-server"]),
    (
        "corten-remote-builds",
        &[
            "corten-admin-api",
            "corten-api",
            "corten-apiserver",
            "corten-build-api",
            "corten-client",
            "corten-cluster-images",
            "corten-image",
            "corten-registry",
            "corten-server",
        ],
    ),
    (
        "corten-image-service",
        &[
            "corten-admin-api",
            "corten-agent",
            "corten-api",
            "corten-client",
            "corten-cri",
            "corten-image",
            "corten-jobs",
            "corten-pki",
        ],
    ),
    (
        "corten-node-maintenance",
        &["corten-admin-api", "corten-client", "corten-config", "corten-jobs", "corten-release", "corten-upgrade"],
    ),
    (
        "corten-node-options",
        &["corten-admin-api", "corten-api", "corten-client", "corten-config", "corten-join", "corten-pki"],
    ),
    ("corten-platform", &[]),
    ("corten-common", &["corten-cli", "corten-compose", "corten-distribution"]),
    ("corten-remote", &["corten-cli", "corten-common", "corten-compose", "corten-platform"]),
    ("testbox", &[]),
    ("xtask", &["corten-release"]),
];
/// Crates that wire up or test the others, and may depend on any of them.
const UNRESTRICTED: &[&str] =
    &["corten", "corten-host", "corten-roles", "corten-testkit", "corten-e2e", "corten-bench", "corten-simulation"];

/// Returns the dependencies that the table does not allow. Dev and build dependencies are not checked.
pub(super) fn violations(packages: &[Package]) -> Vec<String> {
    let allowed: BTreeMap<&str, &[&str]> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    let mut violations = Vec::new();
    for package in packages {
        let name = package.name.as_str();
        if UNRESTRICTED.contains(&name) {
            continue;
        }
        let Some(may_use) = allowed.get(name) else {
            violations.push(format!("{name} is not in the layering table of xtask/src/tidy/crates.rs"));
            continue;
        };
        for used in package.dependencies.iter().map(String::as_str) {
            let is_internal = allowed.contains_key(used) || UNRESTRICTED.contains(&used);
            if is_internal && used != "corten-base" && !may_use.contains(&used) {
                violations.push(format!("{name} may not use {used}"));
            }
        }
    }
    violations
}
