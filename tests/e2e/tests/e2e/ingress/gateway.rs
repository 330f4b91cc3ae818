//! The releases of docs/gateway.md and docs/ingress.md, with the published CRDs.

use anyhow::{Context, Result, ensure};
use corten_e2e::reference::Reference;
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::json;

use super::{TIMEOUT, apply, check, curl, deploy, example, expect, expect_event, run};

/// Waits until this share of 100 requests, give or take two, goes to the new version. All must succeed.
fn expect_share(lan: &Lan, percent: usize) -> Result<()> {
    eventually(&format!("{percent} % go to the new version"), TIMEOUT, || {
        let output = curl(lan, lan.server().address(), "http://shop.example.com/[1-100]").run()?;
        let [old, new] = ["testbox v1", "testbox v2"].map(|version| output.matches(version).count());
        let tolerance = if percent.is_multiple_of(100) { 0 } else { 2 };
        ensure!(old + new == 100 && new.abs_diff(percent) <= tolerance, "{old} and {new}: {output:.200}");
        Ok(())
    })
}

#[test]
fn canary_and_blue_green_releases() {
    let Some(_) = Sandbox::tool("CORTEN_REFERENCE_DATA") else { return };
    check(1, |lan| {
        let server = lan.server();
        lan.start(&[])?;
        deploy(server, "web", "v1")?;
        deploy(server, "web-next", "v2")?;
        apply(server, &example("ingress.md", "name: shop}")?)?;
        apply(server, &example("ingress.md", "canary-weight")?)?;
        expect_share(lan, 10)?;
        run(server, "delete ingress shop-canary")?;
        expect_share(lan, 0)?;
        run(server, "delete ingress shop")?;

        let mut definitions = Reference::load()?.context("no reference data")?.definitions;
        definitions.retain(|definition| definition["spec"]["group"] == "gateway.networking.k8s.io");
        let list = json!({"apiVersion": "v1", "kind": "List", "items": definitions});
        server.kubectl(["create", "-f", "-"]).input(list.to_string()).run()?;
        run(server, "wait --for=condition=Established crd --all")?;
        expect(&server.kubectl(["get", "gatewayclass", "corten"]), "True")?;
        apply(server, &example("gateway.md", "kind: Gateway\n")?)?;
        run(server, "wait --for=condition=Programmed gateway/public")?;
        let route = example("gateway.md", "weight: 90")?;
        for percent in [10, 100, 0] {
            let weighted = route.replace("weight: 10}", &format!("weight: {percent}}}"));
            apply(server, &weighted.replace("weight: 90}", &format!("weight: {}}}", 100 - percent)))?;
            expect_share(lan, percent)?;
        }
        let get = || curl(lan, server.address(), "http://shop.example.com/version");
        expect(&get().args(["-H", "X-Release: next"]), "v2\n200")?;
        let reasons =
            server.kubectl(["get", "httproute", "shop", "-ojsonpath={.status.parents[0].conditions[*].reason}"]);
        expect(&reasons, "Accepted ResolvedRefs")?;
        run(server, "delete service web-next")?;
        expect(&reasons, "Accepted BackendNotFound")?;

        run(server, "create ingress thief -n kube-public --rule=shop.example.com/version=web:80")?;
        expect_event(server, "host shop.example.com belongs to namespace default")?;
        expect(&get(), "v1\n200")?;
        run(server, "delete ingress thief -n kube-public")?;
        run(server, "delete crd --all")?;
        expect(&get(), "curl: (7)")
    });
}
