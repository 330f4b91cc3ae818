//! The life of one Ingress.

use anyhow::ensure;
use corten_testkit::eventually;

use super::{TIMEOUT, apply, check, curl, deploy, example, expect, proxy_pids, run};

#[test]
fn the_proxy_runs_only_while_a_route_needs_it() {
    check(1, |lan| {
        let (server, ingress) = (lan.server(), example("ingress.md", "name: shop}")?);
        lan.start(&[])?;
        deploy(server, "web", "v1")?;
        ensure!(proxy_pids(server).is_empty() && !server.data_dir().join("corten-ingress").exists());

        apply(server, &ingress)?;
        let get = curl(lan, server.address(), "http://shop.example.com/version?token=secret");
        expect(&get, "GET /version?token=secret\n200")?;
        expect(&server.kubectl(["get", "ingress"]), server.address())?;
        let status = std::fs::read_to_string(format!("/proc/{}/status", proxy_pids(server).concat()))?;
        ensure!(status.contains("Uid:\t65529") && status.contains("CapPrm:\t0000000000000000"), "{status}");
        let metrics = server.kubectl(["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"]);
        expect(&metrics, r#"requests_total{code="200",route="Ingress/default/shop",service="default/web:80"} 1"#)?;
        let logs = server.inside([server.program()]).args("search-logs -n kube-system --pod corten-ingress".split(' '));
        let line =
            r#""client":"172.30.0.254","method":"GET","scheme":"http","host":"shop.example.com","path":"/version","#;
        expect(&logs.env("KUBECONFIG", server.kubeconfig()), line)?;

        run(server, "delete ingress shop")?;
        eventually("the proxy exits", TIMEOUT, || {
            ensure!(proxy_pids(server).is_empty());
            Ok(())
        })?;
        expect(&get, "curl: (7)")?;
        apply(server, &ingress)?;
        expect(&get, "GET /version?token=secret\n200")?;
        server.corten("reset", ["--yes"]).run()?;
        ensure!(server.leftovers().is_empty(), "{:?}", server.leftovers());
        Ok(())
    });
}
