//! Servers that die, stop, fall behind or move.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, create_pod, get, kubectl, processes};
use corten_e2e::servers::{Api, block_on, leader, members};
use corten_testkit::{Program, Sandbox, eventually};
use http::Method;
use serde_json::{Value, json};

use super::{assert_mentions, check, live_addresses, read, role, schedule_pod, start, wait_for_endpoints, write};

/// Sends requests to the `kubernetes` Service from a pod's network namespace, each on a new connection.
fn call_service(server: &Sandbox, pod: &str) -> Result<()> {
    let id = get(server, &["pod", pod])?["status"]["containerStatuses"][0]["containerID"].take();
    let id = id.as_str().and_then(|id| id.split_once("://")).context("no container ID")?.1;
    let pid = processes(id)?.first().context("no process")?.to_string();
    let address = server.kubectl(["get", "service/kubernetes", "-ojsonpath={.spec.clusterIP}"]).run()?;
    let curl =
        Program::new(["nsenter", "--net", "--target", &pid, "curl", "-fsS", "--noproxy", "*", "--max-time", "5"])
            .args([format!("https://{address}/api/v1/namespaces/demo")]);
    let files = [("--cacert", "ca.crt"), ("--cert", "admin.crt"), ("--key", "admin.key")];
    let curl = files
        .into_iter()
        .fold(curl, |curl, (option, name)| curl.args([option]).args([server.data_dir().join("pki").join(name)]));
    (0..20).try_for_each(|_| curl.run().map(drop))
}

#[test]
fn workers_pods_and_the_scheduler_fail_over_from_a_dead_leader() {
    check(4, |lan| {
        start(lan, 3)?;
        let (servers, worker) = (&lan.hosts[..3], &lan.hosts[3]);
        let first = leader(servers)?;
        let (old, survivor) = (&servers[first], &servers[(first + 1) % 3]);
        worker.join(&old.url()).args(["--token", survivor.token(["create"]).run()?.trim()]).run()?;
        wait_for_endpoints(survivor, &live_addresses(servers))?;
        schedule_pod(survivor, "client", worker)?;
        call_service(survivor, "client")?;

        // The whole machine fails, so open connections get no reset.
        lan.partition(first)?;
        old.kill()?;
        let second = leader(servers)?;
        write(survivor, "after")?;
        assert_eq!(role(survivor, old)?, "unreachable");
        wait_for_endpoints(survivor, &live_addresses(servers))?;
        schedule_pod(survivor, "after", worker)?;
        call_service(survivor, "client")?;
        kubectl(survivor, &["exec", "after", "--", "/testbox", "echo", "hello"])?;

        // A restarted worker remembers the other servers.
        worker.terminate()?;
        worker.resume()?;
        schedule_pod(survivor, "restarted", worker)?;

        let follower = &servers[3 - first - second];
        let spec = json!({"nodeSelector": {"pool": "none"}, "containers": [{"name": "main", "image": "localhost/testbox:v1"}]});
        create_pod(follower, "pending", &spec)?;
        kubectl(follower, &["wait", "--for=condition=PodScheduled=false", "pod/pending", "--timeout=30s"])?;
        let explanation = follower.corten("explain-scheduling", ["-n", "demo", "pending"]).output()?.all();
        assert_mentions(&explanation, &["fits nowhere", "NodeAffinity"]);

        lan.heal(first)?;
        old.resume()?;
        read(old, "after")?;
        wait_for_endpoints(old, &live_addresses(servers))
    });
}

#[test]
fn a_stopping_leader_transfers_leadership() {
    check(3, |lan| {
        start(lan, 3)?;
        for round in 0..3 {
            let first = leader(&lan.hosts)?;
            let (old, survivor) = (&lan.hosts[first], &lan.hosts[(first + 1) % 3]);
            old.terminate()?;
            // Without a transfer, the election would start only after the process has exited.
            let log = old.log();
            assert_mentions(log.rsplit_once("stopping").context("no shutdown in the log")?.1, &["has a new leader"]);
            let members = members(survivor)?;
            ensure!(
                members.iter().any(|member| member.role == "leader" && member.name != old.node_name()),
                "{members:?}"
            );
            write(survivor, &format!("round-{round}"))?;
            old.resume()?;
        }
        Ok(())
    });
}

#[test]
fn a_member_that_missed_more_than_the_log_holds_catches_up_from_a_snapshot() {
    const PATH: &str = "/api/v1/namespaces/demo/configmaps";
    const OBJECTS: usize = 8;
    check(3, |lan| {
        start(lan, 3)?;
        let first = leader(&lan.hosts)?;
        let [server, other, absent] = [0, 1, 2].map(|distance| &lan.hosts[(first + distance) % 3]);
        write(absent, "deleted")?;
        absent.kill()?;
        kubectl(server, &["delete", "configmap/deleted"])?;
        let expected = block_on(&lan.outside, async || {
            let api = Api::new(server, TIMEOUT).await?;
            // 100 MB in all.
            for number in 0..200 {
                let name = format!("large-{}", number % OBJECTS);
                let object =
                    json!({"metadata": {"name": name}, "data": {"data": format!("{number:05}").repeat(100_000)}});
                let (method, path) = if number < OBJECTS {
                    (Method::POST, PATH.to_owned())
                } else {
                    (Method::PUT, format!("{PATH}/{name}"))
                };
                api.call(method, &path, &object).await?;
            }
            Ok(api.call(Method::GET, PATH, &Value::Null).await?["items"].take())
        })?;

        let log_before = absent.log();
        absent.resume()?;
        let log = absent.log();
        assert_mentions(log.strip_prefix(&log_before).unwrap_or(&log), &["installed the leader's snapshot"]);
        ensure!(
            get(absent, &["configmaps"])?["items"] == get(server, &["configmaps"])?["items"],
            "the replicas differ"
        );
        // The snapshot is durable, and the member counts for the quorum.
        absent.kill()?;
        absent.resume()?;
        other.kill()?;
        write(absent, "after")?;
        kubectl(absent, &["delete", "configmap/after"])?;
        let found = block_on(&lan.outside, async || {
            Api::new(absent, TIMEOUT).await?.call(Method::GET, PATH, &Value::Null).await
        })?;
        ensure!(found["items"] == expected, "the objects differ after a restart");
        Ok(())
    });
}

#[test]
fn members_follow_a_server_to_its_new_address() {
    check(3, |lan| {
        start(lan, 3)?;
        let first = leader(&lan.hosts)?;
        let [old_leader, follower, unmoved] = [0, 1, 2].map(|distance| &lan.hosts[(first + distance) % 3]);
        for (host, new) in [(follower, "172.30.0.21"), (old_leader, "172.30.0.22")] {
            let commands = format!("addr del {}/24 dev eth0\naddr add {new}/24 dev eth0\n", host.address());
            host.inside(["ip", "-batch", "-"]).input(commands).run()?;
            eventually("the member has its new address", TIMEOUT + Duration::from_secs(30), || {
                let members = members(unmoved)?;
                ensure!(
                    members.iter().any(|member| member.name == host.node_name() && member.address.starts_with(new)),
                    "{members:?}"
                );
                Ok(())
            })?;
            leader(&lan.hosts)?;
        }
        let mut expected = [unmoved.address(), "172.30.0.21", "172.30.0.22"];
        expected.sort_unstable();
        wait_for_endpoints(unmoved, &expected)?;
        unmoved.kill()?;
        leader(&lan.hosts)?;
        // Whichever leads, the other must not send its write over a connection to the old address.
        schedule_pod(follower, "new", old_leader)?;
        schedule_pod(old_leader, "newer", follower)
    });
}
