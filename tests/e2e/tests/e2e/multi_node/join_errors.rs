//! Joins that must fail with a cause and a remedy, and leave nothing behind.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_base::Clock;
use corten_e2e::cluster::TIMEOUT;
use corten_join::Bootstrap;
use corten_testkit::{Lan, Program, eventually};

use super::{NONE, check, node_names};

/// Asserts that the last machine's join fails with all of these phrases.
fn assert_fails(lan: &Lan, join: Program, phrases: &[&str]) -> Result<()> {
    let (worker, nodes) = (lan.hosts.last().expect("a machine"), node_names(lan.server())?);
    let error = join.fail()?;
    ensure!(phrases.iter().all(|phrase| error.contains(phrase)), "expected {phrases:?} in: {error}");
    assert_eq!(worker.leftovers(), NONE, "{error}");
    assert!(!worker.data_dir().exists(), "{error}");
    assert_eq!(node_names(lan.server())?, nodes, "{error}");
    Ok(())
}

#[test]
fn invalid_tokens_and_servers_are_rejected() {
    check(2, |lan| {
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        server.start()?;
        let create = |ttl: &str| anyhow::Ok(server.token(["create", "--ttl", ttl]).run()?.trim().to_owned());
        let (token, expired, deleted) = (create("0")?, create("1ms")?, create("1h")?);
        server.token(["delete", &deleted]).run()?;
        ensure!(server.token(["delete", &deleted[..6]]).fail()?.contains("no such token"));
        eventually("the token expires", TIMEOUT, || {
            let listed = server.token(["list", "-o=json"]).run()?;
            ensure!(listed.contains(&token[..6]) && !listed.contains(&expired[..6]), "{listed}");
            Ok(())
        })?;
        let join = |token: &str| worker.join(&server.url()).args(["--token", token]);
        let wrong_secret = format!("{}{}{}", &token[..7], "0".repeat(16), &token[23..]);
        for token in [&expired, &deleted, &wrong_secret] {
            assert_fails(lan, join(token), &["wrong, has expired or was deleted", "corten token create"])?;
        }
        assert_fails(lan, worker.join(&server.url()), &["--token is required"])?;
        assert_fails(lan, join(&token[..50]), &["malformed or incomplete"])?;
        assert_fails(lan, join(&format!("{}{}", &token[..24], "0".repeat(64))), &["has the fingerprint"])?;
        for (url, phrase) in [
            ("https://172.30.0.1:6444", "Connection refused"),
            ("https://172.30.0.99:6443", "no firewall blocks TCP port 6443"),
            ("https://172.30.0.1:10250", "the address and port of the API server"),
            ("http://172.30.0.1:6443", "such as https://"),
        ] {
            assert_fails(lan, worker.join(url).args(["--token", &token]), &[phrase])?;
        }
        assert_fails(lan, join(&token).args(["--tls-san=a.test"]), &["--tls-san applies to the server"])?;
        assert_fails(lan, join(&token).args(["--overlay=host-gw"]), &["the cluster has --overlay vxlan"])?;
        ensure!(server.join(&server.url()).args(["--token", &token]).fail()?.contains("a cluster of its own"));

        // The clock of a process cannot be changed without changing the machine's.
        let skewed = worker.enter(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
                let clock = Clock::virtual_from(Clock::system().now() - Duration::from_secs(3600));
                let (url, token) = (server.url().parse().unwrap(), token.parse().unwrap());
                Ok(Bootstrap::connect(&url, &token, &clock).await.err().map(|error| error.message))
            })
        })?;
        assert_eq!(skewed.as_deref(), Some("this machine's clock is 60 minutes behind the server's"));

        let file = lan.outside.dir().join("token");
        std::fs::write(&file, format!("{token}\r\n"))?;
        worker.join(server.address()).args(["--overlay=vxlan", "--token-file"]).args([file]).run().map(drop)
    });
}

#[test]
fn conflicting_names_addresses_and_ranges_are_rejected() {
    check(3, |lan| {
        lan.server().up().args(["--detach", "--cluster-cidr=10.42.0.0/23"]).run()?;
        let token = lan.server().token(["create"]).run()?;
        let join = |lan: &Lan| lan.hosts[2].join(&lan.server().url()).args(["--token", token.trim()]);
        lan.hosts[2].rename("node-1");
        assert_fails(lan, join(lan), &["\"node-1\" is already in the cluster", "--node-name"])?;
        lan.hosts[2].rename("node-3");

        let ip = |command: &str| lan.hosts[2].inside(["ip"]).args(command.split(' ')).run();
        ip("addr add 10.42.1.7/24 dev eth0")?;
        assert_fails(lan, join(lan), &["10.42.0.0/23 overlaps the network 10.42.1.0/24 on eth0"])?;
        ip("addr del 10.42.1.7/24 dev eth0")?;
        ip("addr add 10.43.0.1/32 dev lo")?;
        assert_fails(lan, join(lan).args(["--node-ip=10.43.0.1"]), &["inside the pod or service CIDR"])?;
        ip("addr del 10.43.0.1/32 dev lo")?;
        assert_fails(lan, join(lan).args(["--node-ip=127.0.0.1"]), &["belongs to the API server", "--node-ip"])?;

        lan.join(&lan.hosts[1])?;
        assert_fails(lan, join(lan), &["no pod CIDR available", "holds 2 subnets of /24", "delete a node"])?;

        // A node that waits for a range gets the first that is freed.
        let server = lan.server();
        super::apply(
            server,
            &[serde_json::json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "waiting"}})],
        )?;
        server.kubectl(["delete", "node", "node-2"]).run()?;
        server.kubectl(["wait", "node/waiting", "--for=jsonpath={.spec.podCIDR}=10.42.1.0/24"]).run().map(drop)
    });
}
