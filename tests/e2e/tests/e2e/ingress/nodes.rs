//! Which nodes run the proxy, and who else may have its ports.

use anyhow::ensure;

use super::{apply, check, curl, deploy, example, expect, expect_event, proxy_pids, run};

#[test]
fn whoever_has_a_port_keeps_it() {
    check(1, |lan| {
        let (server, get) = (lan.server(), curl(lan, lan.server().address(), "http://web/version"));
        lan.start(&[])?;
        deploy(server, "web", "v1")?;
        deploy(server, "other", "v2")?;
        let expose = "expose deployment other --name=balancer --type=LoadBalancer --port=80 --target-port=8080";
        run(server, expose)?;
        run(server, "create ingress web --class=corten --rule=/*=web:80")?;
        expect_event(server, "port 80 belongs to Service default/balancer")?;
        expect(&get, "v2\n200")?;

        let program = server.inside([server.testbox_program()]).env("PORT", "80").env("TESTBOX_VERSION", "host");
        let program = server.in_background(&program, &server.dir().join("host.log"))?;
        expect(&server.inside(["cat".into(), server.dir().join("host.log")]), "serves http")?;
        run(server, "delete service balancer")?;
        expect_event(server, "another program listens on port 80")?;
        drop(program);
        expect(&server.kubectl(["get", "ingress"]), server.address())?;

        run(server, expose)?;
        expect_event(server, "taken by the node's ingress proxy")?;
        expect(&get, "v1\n200")?;
        run(server, r#"patch ingress web -p {"spec":{"ingressClassName":"other"}}"#)?;
        expect(&server.kubectl(["get", "ingress", "web", "-ojsonpath={.status.loadBalancer}"]), "{}")?;
        expect(&get, "v2\n200")
    });
}

#[test]
fn a_labelled_worker_serves_and_takes_over_the_pool_address() {
    const POOL: &str = "172.30.0.200";
    check(2, |lan| {
        let (server, worker, get) = (lan.server(), &lan.hosts[1], |address| curl(lan, address, "http://web/version"));
        lan.start(&["--load-balancer-pool", POOL])?;
        run(server, "cordon node-1")?;
        deploy(server, "web", "v1")?;
        let policy = example("applications/ingress.md", "kind: NetworkPolicy")?;
        apply(server, &policy.replace("corten-ingress", "other"))?;
        run(server, "create ingress web --rule=/*=web:80 --annotation=ingress.corten.dev/proxy-connect-timeout=1")?;
        expect(&get(server.address()), "502")?;
        apply(server, &policy)?;
        expect(&get(server.address()), "v1\n200")?;
        expect(&server.kubectl(["get", "ingress"]), POOL)?;
        expect(&get(POOL), "v1\n200")?;

        ensure!(proxy_pids(worker).is_empty());
        let label = "label node node-2 node-role.kubernetes.io/ingress=";
        ensure!(run(server, &format!("{label} --as=system:node:node-2 --as-group=system:nodes")).is_err());
        run(server, label)?;
        expect(&get(worker.address()), "v1\n200")?;
        expect(&server.kubectl("get endpointslice corten-ingress -n kube-system".split(' ')), worker.address())?;
        lan.partition(0)?;
        expect(&get(POOL), "v1\n200")
    });
}
