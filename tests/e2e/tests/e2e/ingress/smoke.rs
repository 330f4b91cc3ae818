//! The life of one Ingress.

use anyhow::{Result, ensure};
use corten_testkit::{Lan, eventually};

use super::{TIMEOUT, apply, check, curl, deploy, example, expect, expect_event, proxy_pids, run};

#[test]
fn the_proxy_runs_only_while_a_route_needs_it() {
    check(1, |lan| {
        let (server, ingress) = (lan.server(), example("applications/ingress.md", "name: shop}")?);
        lan.start(&[])?;
        deploy(server, "web", "v1")?;
        ensure!(proxy_pids(server).is_empty() && !server.data_dir().join("corten-ingress").exists());

        apply(server, &ingress)?;
        let get = curl(lan, server.address(), "http://shop.example.com/version?token=secret");
        expect(&get, "GET /version?token=secret\n200")?;
        expect(&server.kubectl(["get", "ingress"]), server.address())?;
        let status = std::fs::read_to_string(format!("/proc/{}/status", proxy_pids(server).concat()))?;
        ensure!(status.contains("Uid:\t65529") && status.contains("CapPrm:\t0000000000000000"), "{status}");
        ensure!(status.contains("THP_enabled:\t0"), "{status}");
        let metrics = server.kubectl(["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"]);
        expect(&metrics, r#"requests_total{code="200",route="Ingress/default/shop",service="default/web:80"} 1"#)?;
        let logs = server.inside([server.program()]).args("search-logs -n kube-system --pod corten-ingress".split(' '));
        let line =
            r#""client":"172.30.0.254","method":"GET","scheme":"http","host":"shop.example.com","path":"/version","#;
        expect(&logs.env("KUBECONFIG", server.kubeconfig()), line)?;

        another_namespace_cannot_take_its_port_or_reach_its_backend(lan)?;

        an_ingress_without_a_class_outlasts_the_arrival_of_another_controller(lan)?;

        headers_follow_their_config_map(lan)?;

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

fn another_namespace_cannot_take_its_port_or_reach_its_backend(lan: &Lan) -> Result<()> {
    let server = lan.server();
    let address = server.address();
    run(server, "create namespace other")?;
    let ports = "[{name: a, port: 80}, {name: b, port: 6443}, {name: c, port: 10250}]";
    let spec = format!("{{externalIPs: [{address}], ports: {ports}}}");
    apply(
        server,
        &format!("apiVersion: v1\nkind: Service\nmetadata: {{name: rival, namespace: other}}\nspec: {spec}"),
    )?;
    expect_event(server, "conflicts with the node's ingress proxy")?;

    let annotate =
        |what: &str| run(server, &format!("-n other annotate ingress rival --overwrite ingress.corten.dev/{what}"));
    let get = curl(lan, address, "http://rival/");
    run(server, "-n other create ingress rival --class=corten --rule=rival/*=rival:80")?;
    annotate("temporal-redirect=http://admitted")?;
    annotate("auth-url=http://web.default.svc/version")?;
    expect_event(server, "Service default/web needs the annotation")?;
    expect(&get, "503")?;
    run(server, "annotate service web ingress.corten.dev/auth-namespaces=other")?;
    expect(&get, "302")?;
    let pod = run(server, "get pods -o=jsonpath={.items[0].status.podIP}")?;
    annotate(&format!("auth-url=http://{pod}:8080/version"))?;
    expect(&get, "the authentication service is unavailable")?;

    ensure!(curl(lan, address, "http://shop.example.com/version").run()?.contains("v1\n200"));
    run(server, "get --raw /api/v1/nodes/node-1/proxy/healthz")?;
    run(server, "-n other delete ingress,service rival").map(drop)
}

fn an_ingress_without_a_class_outlasts_the_arrival_of_another_controller(lan: &Lan) -> Result<()> {
    let server = lan.server();
    run(server, "create ingress early --rule=early/*=web:80")?;
    expect(&server.kubectl(["get", "ingress", "early"]), server.address())?;
    apply(
        server,
        "apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: other}\nspec: {controller: a.test/b}",
    )?;
    run(server, "create ingress late --rule=late/*=web:80")?;
    expect_event(server, "it has no class, and another controller has the class other")?;
    expect(&curl(lan, server.address(), "http://late/version"), "404")?;
    expect(&curl(lan, server.address(), "http://early/version"), "v1\n200")?;
    run(server, "delete ingress early late").map(drop)
}

fn headers_follow_their_config_map(lan: &Lan) -> Result<()> {
    let server = lan.server();
    let get = curl(lan, server.address(), "http://shop.example.com/version").args(["-i"]);
    run(server, "annotate ingress shop nginx.ingress.kubernetes.io/custom-headers=default/headers")?;
    expect_event(server, "ConfigMap default/headers: it does not exist")?;
    run(server, "create configmap headers --from-literal=X-Frame-Options=DENY")?;
    expect(&get, "x-frame-options: DENY")?;
    run(server, r#"patch configmap headers -p {"data":{"X-Frame-Options":"SAMEORIGIN"}}"#)?;
    expect(&get, "x-frame-options: SAMEORIGIN")
}
