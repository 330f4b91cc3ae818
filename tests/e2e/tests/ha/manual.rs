//! Runs the commands of docs/operations/high-availability.md.

use anyhow::Result;
use corten_e2e::manual::Page;
use corten_e2e::servers::{leader, members};
use corten_testkit::Lan;

/// The page's stable address is the machine outside the cluster, which forwards to one server.
fn forward(lan: &Lan, server: usize) -> Result<()> {
    let (address, target) = (lan.outside.address(), lan.hosts[server].address());
    let rules = format!(
        "flush ruleset\ntable ip balancer {{\nchain output {{\ntype nat hook output priority -100\n\
         ip daddr {address} tcp dport 6443 dnat to {target}\n}}\n}}\n"
    );
    lan.outside.inside(["nft", "-f", "-"]).input(rules).run().map(drop)
}

#[test]
fn the_commands_of_the_high_availability_page_work() -> Result<()> {
    let Some(lan) = Lan::new(3) else { return Ok(()) };
    let [first, second, third] = [0, 1, 2].map(|index| &lan.hosts[index]);
    let mut page = Page::load("operations/high-availability.md")?;
    page.replace("192.0.2.1", first.address());
    page.replace("k8s.example.org", lan.outside.address());

    page.run(first, "corten up --detach --tls-san")?;
    let token = page.run(first, "corten token create --server")?;
    page.replace("TOKEN", token.trim());
    page.run(second, "--token TOKEN --server")?;
    page.run(third, "--token TOKEN --server")?;
    leader(&lan.hosts)?;
    let list = page.run(second, "corten member list")?;
    assert_eq!(list.matches("follower").count(), 2, "{list}");

    std::fs::copy(first.kubeconfig(), lan.outside.dir().join("cluster.conf"))?;
    for server in 0..3 {
        forward(&lan, server)?;
        let nodes = page.run(&lan.outside, "kubectl config set-cluster")?;
        assert_eq!(nodes.matches(" Ready ").count(), 3, "{nodes}");
    }

    page.run(first, "corten member remove")?;
    page.run(third, "corten reset")?;
    assert_eq!(members(first)?.len(), 2);

    second.kill()?;
    page.run(first, "corten member recover")?;
    page.run(first, "kubectl delete node")?;
    assert_eq!(members(first)?.len(), 1);
    assert_eq!(first.kubectl(["get", "nodes", "-o=name"]).run()?, "node/node-1\n");
    // The tests in `recovery` run these.
    page.skip("--server --token TOKEN")?;
    page.skip("198.51.100.1")?;
    // The tests in `servers::access` run this.
    page.skip("corten config set api-address")?;
    page.finish()
}
