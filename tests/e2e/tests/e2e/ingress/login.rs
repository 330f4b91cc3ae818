//! `corten login`, for people and for CI jobs.

use std::os::unix::fs::symlink;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Lan, Program, Sandbox};

use super::{check, create_certificates, script};

#[test]
fn a_person_signs_in_and_kubectl_refreshes_the_token() {
    let Some(packages) = Sandbox::tool("CORTEN_OIDC_PROVIDER") else { return };
    check(1, |lan| {
        let server = lan.server();
        create_certificates(lan)?;
        lan.start(&[
            "--oidc-issuer-url=https://172.30.0.254:9443",
            "--oidc-client-id=cluster",
            "--oidc-username-prefix=oidc:",
            &format!("--oidc-ca-file={}/ca.crt", server.dir().display()),
        ])?;
        symlink(packages.join("node_modules"), server.dir().join("node_modules"))?;
        client_script(lan, "login.mjs")?.run().map(drop)
    });
}

#[test]
fn the_ci_recipes_admit_only_their_repository() {
    check(2, |lan| {
        create_certificates(lan)?;
        lan.start_servers(2, &[])?;
        lan.server().import("v1")?;
        client_script(lan, "ci.mjs")?.args([lan.hosts[1].url()]).run()?;
        ensure!(!lan.hosts[1].log().contains("restarting"), "{}", lan.hosts[1].log());
        Ok(())
    });
}

/// A script that runs corten and kubectl on the outside machine. Its first argument is the first server's URL.
pub(super) fn client_script(lan: &Lan, name: &str) -> Result<Program> {
    let server = lan.server();
    std::fs::copy(server.data_dir().join("pki/ca.crt"), server.dir().join("cluster-ca.crt"))?;
    let node = script(lan, name).env("CORTEN", server.program()).env("KUBECTL", server.kubectl_program());
    let node = node.env("KUBECONFIG", server.kubeconfig()).env("NODE_EXTRA_CA_CERTS", "ca.crt");
    Ok(node.args([server.url()]).timeout(Duration::from_mins(4)))
}
