//! Compares the `--oidc-*` options and `--authentication-config` with those of kube-apiserver.

use std::os::unix::fs::symlink;
use std::time::Duration;

use corten_e2e::upstream::Upstream;
use corten_testkit::Sandbox;

use super::login::client_script;
use super::{check, create_certificates, script};

#[test]
fn a_token_is_the_same_user_as_at_kube_apiserver() {
    let Some(packages) = Sandbox::tool("CORTEN_OIDC_PROVIDER") else { return };
    for mapping in ["--oidc-groups-prefix=oidc:", "--oidc-username-claim=email"] {
        check(3, |lan| {
            create_certificates(lan)?;
            let options = format!(
                "--oidc-issuer-url=https://172.30.0.254:9443 --oidc-client-id=shop --oidc-ca-file={}/ca.crt \
                 --oidc-groups-claim=groups --oidc-required-claim=team=a {mapping}",
                lan.server().dir().display()
            );
            let options = Vec::from_iter(options.split(' '));
            let (upstream, server) = (Upstream::start_in(lan.hosts.remove(2), &options)?, lan.server());
            // The second server gets the options and the CA file from the cluster.
            lan.start_servers(2, &options)?;
            symlink(packages.join("node_modules"), server.dir().join("node_modules"))?;
            let node = script(lan, "id-tokens.mjs").args([lan.hosts[1].url(), upstream.sandbox.url()]);
            node.timeout(Duration::from_mins(2)).run().map(drop)
        });
    }
}

#[test]
fn an_authentication_configuration_means_the_same_as_at_kube_apiserver() {
    check(2, |lan| {
        create_certificates(lan)?;
        let file = lan.server().dir().join("authentication.json");
        std::fs::write(&file, "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration")?;
        let upstream =
            Upstream::start_in(lan.hosts.remove(1), &[&format!("--authentication-config={}", file.display())])?;
        lan.start(&[])?;
        println!("{}", client_script(lan, "authentication-config.mjs")?.args([upstream.sandbox.url()]).run()?);
        Ok(())
    });
}
