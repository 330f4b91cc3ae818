//! Keeps the crates of servers and nodes out of the client.

use std::collections::BTreeSet;

use crate::cross::PACKAGE;
use crate::metadata::Package;

/// The workspace crates that the client may link. Each must compile for all platforms of `cargo xtask client`.
const PORTABLE: &[&str] = &[
    "corten-admin-api",
    "corten-api",
    "corten-base",
    "corten-build-api",
    "corten-cli",
    "corten-client",
    "corten-common",
    "corten-compose",
    "corten-distribution",
    "corten-http",
    "corten-join",
    "corten-log-query",
    "corten-oidc",
    "corten-pki",
    "corten-platform",
    "corten-release",
    "corten-spec",
    "corten-typed",
    "corten-why",
];

/// Returns the other workspace crates that the client depends on, directly or not.
pub(super) fn violations(packages: &[Package]) -> Vec<String> {
    let members: BTreeSet<&str> = packages.iter().map(|package| package.name.as_str()).collect();
    let mut violations = Vec::new();
    for Package { name, dependencies, .. } in packages {
        if name == PACKAGE || PORTABLE.contains(&name.as_str()) {
            let used = dependencies.iter().map(String::as_str);
            let forbidden = used.filter(|used| members.contains(used) && !PORTABLE.contains(used));
            violations.extend(forbidden.map(|used| format!("{name} is part of the client, and may not use {used}")));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_indirect_dependency_on_a_server_crate_is_found() {
        let mut packages = crate::metadata::packages().unwrap();
        let why = packages.iter_mut().find(|package| package.name == "corten-why").unwrap();
        why.dependencies.push("corten-store".to_owned());
        assert_eq!(violations(&packages), ["corten-why is part of the client, and may not use corten-store"]);
    }
}
