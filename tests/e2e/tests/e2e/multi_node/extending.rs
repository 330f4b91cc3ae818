//! The options with which other software extends a cluster: those of a cloud controller manager, and those of DNS.

use anyhow::ensure;
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_testkit::eventually;
use serde_json::json;

use super::{NONE, check, corten, create_namespace, exec, join_at, pod, run_pods, start, wait_for_field};

#[test]
fn a_node_works_with_the_addresses_of_a_cloud_controller() {
    check(2, |lan| {
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
        server.up().args(["--detach", "--node-label=pool=web"]).timeout(3 * TIMEOUT).run()?;
        let options = ["--cloud-provider=external", "--provider-id=test://2", "--node-taint=pool=db:PreferNoSchedule"];
        join_at(lan, 1, &server.url())?.args(options).run()?;
        create_namespace(server, super::NAMESPACE)?;
        wait_for_field(server, "node/node-1", ".metadata.labels.pool", "web")?;
        wait_for_field(server, "node/node-2", ".spec.providerID", "test://2")?;
        wait_for_field(
            server,
            "node/node-2",
            ".spec.taints[*].key",
            "pool node.cloudprovider.kubernetes.io/uninitialized",
        )?;

        // The writes of a provider that knows the node IP as a public address, and another network too.
        kubectl(server, &["taint", "node", "node-2", "node.cloudprovider.kubernetes.io/uninitialized-"])?;
        let addresses = json!([{"type": "ExternalIP", "address": worker.address()}, {"type": "InternalIP", "address": "192.0.2.2"}]);
        let patch = json!({"status": {"addresses": addresses}}).to_string();
        kubectl(server, &["patch", "node", "node-2", "--subresource=status", "--type=merge", "-p", &patch])?;
        worker.terminate()?;
        worker.corten("up", ["--detach", "--node-label=late=true"]).timeout(3 * TIMEOUT).run()?;
        let [first, second] = run_pods(server, [pod("a", "node-1", "a"), pod("b", "node-2", "b")])?;
        exec(server, "a", &["get", &format!("http://{second}:8080/")])?;
        exec(server, "b", &["get", &format!("http://{first}:8080/")])?;
        wait_for_field(
            server,
            "node/node-2",
            ".status.addresses[*].address",
            &format!("{} 192.0.2.2", worker.address()),
        )?;
        let status = worker.corten("status", NONE).output()?.all();
        ensure!(status.contains("run `kubectl label --overwrite node node-2 late=true`, or"), "{status}");
        Ok(())
    });
}

#[test]
fn dns_options_reach_a_worker_without_a_restart() {
    check(2, |lan| {
        start(lan, &NONE)?;
        let (server, worker) = (lan.server(), lan.hosts[1].pid()?);
        run_pods(server, [pod("a", "node-2", "a")])?;
        let refusal = corten(server, "config set dns-forward cluster.local=192.0.2.53").fail()?;
        ensure!(refusal.contains("would hide the names of all Services"), "{refusal}");
        let rules = "dns-host nas.corp.test=192.0.2.9 dns-rewrite api.corp.test=kubernetes.default.svc.cluster.local";
        corten(server, &format!("config set {rules}")).run()?;
        let resolve = |name| exec(server, "a", &["resolve", name]);
        assert_eq!(eventually("the host resolves", TIMEOUT, || resolve("nas.corp.test"))?, "192.0.2.9");
        assert_eq!(resolve("api.corp.test")?, "10.43.0.1");
        assert_eq!(lan.hosts[1].pid()?, worker);

        kubectl(
            server,
            &["create", "configmap", "coredns-custom", "--namespace=kube-system", "--from-literal=a.server=b"],
        )?;
        let why = server.inside([server.program()]).args(["why", "-ojson", "--kubeconfig"]).args([server.kubeconfig()]);
        let why = why.output()?.all();
        ensure!(why.contains("does not read this ConfigMap"), "{why}");
        Ok(())
    });
}
