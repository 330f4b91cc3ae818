//! Runs the commands of docs/getting-started/tutorial.md, and follows its instructions in Chromium.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::manual::Page;
use corten_testkit::{Lan, Program, Sandbox};

use super::acme::start_pebble;
use super::{check, curl, expect, run};

const TIMEOUT: Duration = Duration::from_mins(3);

#[test]
fn the_tutorial_works() {
    let Some(pebble) = Sandbox::tool("CORTEN_PEBBLE") else { return };
    check(3, |lan| {
        let (server, (_pebble, options)) = (lan.server(), start_pebble(lan, &pebble, 3600)?);
        let mut page = start(server, &format!("--acme-email admin@example.com {}", options.join(" ")))?;
        let expected = "orders:8081 is open\norders:8080 is blocked\npostgres:5432 is blocked\n";
        assert_eq!(page.run(server, "is blocked")?, expected);
        page.skip("openssl req")?;
        publish_and_shop(lan, &mut page, "root.crt")?;

        let token = page.run(server, "corten token create")?;
        page.replace("TOKEN", token.trim());
        page.replace("192.0.2.1", server.address());
        for worker in &lan.hosts[1..] {
            page.run(worker, "corten join")?;
        }
        let pods = page.run(server, "--replicas=3")?;
        ensure!(lan.hosts.iter().all(|host| pods.contains(host.node_name())), "{pods}");

        page.run(server, "VERSION=2")?;
        browse(lan, "versions", r"^Version 1: \d+ %Version 2: (9|10|11) %$")?;
        page.run(server, "delete -f")?;
        browse(lan, "versions", "^Version 1: 100 %$")?;

        page.run(server, "\"cents\": 500")?;
        expect(&curl(lan, server.address(), "https://shop.example.com/api/products").args(["-k"]), ":500")?;
        run(server, "rollout status -n shop deployment/catalog")?;
        browse(lan, "see", "Tea, €5.00, 1 sold")?;
        page.run(server, "delete namespace")?;
        page.finish()
    });
}

#[test]
fn the_tutorial_works_without_a_public_address() {
    let Some(_) = Sandbox::tool("CORTEN_SHOP") else { return };
    check(1, |lan| {
        let mut page = start(lan.server(), "")?;
        page.run(lan.server(), "openssl req")?;
        publish_and_shop(lan, &mut page, "ca.crt")?;
        assert_eq!(run(lan.server(), "get events -A -oname --field-selector=reason=CertificateFailed")?, "");
        Ok(())
    });
}

/// Steps 1 to 4.
fn start(server: &Sandbox, acme_options: &str) -> Result<Page> {
    let source = Sandbox::tool("CORTEN_SHOP").context("the shop's packages are missing")?;
    Program::new(["cp", "-rT"]).args([source, server.dir()]).run()?;
    let mut page = Page::load("getting-started/tutorial.md")?;
    page.replace("--acme-email \"admin@$DOMAIN\"", acme_options);
    page.replace("$DOMAIN", "example.com");
    page.replace("export KUBECONFIG=/etc/corten/admin.conf", "");
    page.replace("--from-literal=client-id", "--from-file=ca.crt=provider.crt --from-literal=client-id");

    // The server gets its own hosts file, in a mount namespace.
    fs::write(
        server.dir().join("hosts"),
        format!("127.0.0.1 localhost\n{} id.example.com web.example.com\n", server.address()),
    )?;
    let with_hosts = ["unshare", "--mount", "sh", "-euc", r#"mount --bind "$HOME/hosts" /etc/hosts; exec "$@""#, "sh"];
    page.program(server, "corten up")?.under(with_hosts).run()?;
    for image in fs::read_dir(Sandbox::tool("CORTEN_SHOP_IMAGES").context("the base images are missing")?)? {
        let import = server.corten_image(["import", "--data-dir"]).args([server.data_dir(), image?.path()]);
        import.timeout(TIMEOUT).run()?;
    }
    if !acme_options.is_empty() {
        let deploy = page.program(server, "corten deploy")?.env("SSL_CERT_FILE", server.dir().join("root.crt"));
        assert_eq!(deploy.under(with_hosts).run()?, "https://web.example.com\n");
        page.run(server, "-p web down")?;
    }
    page.run(server, "shop-web:1")?;
    page.run(server, "database.yaml")?;
    Ok(page)
}

/// Steps 5 and 6. `ca` has issued the certificates.
fn publish_and_shop(lan: &Lan, page: &mut Page, ca: &str) -> Result<()> {
    let (server, ca) = (lan.server(), lan.server().dir().join(ca));
    fs::copy(&ca, server.dir().join("provider.crt"))?;
    let output = page.run(server, "identity.yaml")?;
    let (_, password) = output.split_once("Password: ").context("no password was printed")?;
    page.run(server, "routes.yaml")?;
    expect(&curl(lan, server.address(), "https://shop.example.com").args([Path::new("--cacert"), &ca]), "<h1>Shop")?;
    browse(lan, "shop", password.trim())
}

fn browse(lan: &Lan, step: &str, value: &str) -> Result<()> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/ingress/tutorial.mjs");
    lan.outside.inside(["node", script, step, value]).timeout(TIMEOUT).run().map(drop)
}
