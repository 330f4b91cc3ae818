//! Adding servers to a running cluster, and restarting all of them.

use std::time::Instant;

use corten_e2e::cluster::{from_client, kubectl};
use corten_e2e::servers::{leader, wait_until_ready};
use corten_e2e::story::{self, run_chapters};

use super::{NONE, assert_mentions, check, containers, deploy, live_addresses, member_names, read, schedule_pod};
use super::{start, wait_for_endpoints, write, write_without_quorum};

#[test]
fn five_servers_tolerate_two_failures_but_not_three() {
    check(5, |lan| {
        start(lan, 1)?;
        let before = deploy(lan.server())?;
        let token = kubectl(lan.server(), &["create", "token", "default"])?;
        // Each joins through the one before, which is a follower.
        for pair in lan.hosts.windows(2) {
            pair[1].join_as_server(&pair[0])?.run()?;
        }
        let (first, last) = (leader(&lan.hosts)?, &lan.hosts[4]);
        assert_eq!(member_names(last)?, ["node-1", "node-2", "node-3", "node-4", "node-5"]);
        wait_for_endpoints(last, &live_addresses(&lan.hosts))?;
        assert_eq!(containers(last)?, before);
        from_client(last, &["get", "http://web/"])?;
        // All servers have the same encryption and service account keys.
        assert_eq!(kubectl(last, &["get", "secret/web", "-ojsonpath={.data.PASSWORD}"])?, "bm90IHNvIHNlY3JldA==");
        last.kubectl(["config", "set-credentials", "pod", "--token", token.trim()]).run()?;
        assert_mentions(&kubectl(last, &["--user=pod", "auth", "whoami"])?, &["system:serviceaccount:demo:default"]);

        let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(|distance| &lan.hosts[(first + distance) % 5]);
        a.kill().and_then(|()| b.kill())?;
        leader(&lan.hosts)?;
        schedule_pod(d, "new", e)?;
        write(d, "three-of-five")?;
        c.kill()?;
        assert_mentions(&write_without_quorum(d)?, &["quorum"]);
        a.resume()?;
        read(a, "three-of-five")
    });
}

#[test]
fn stopped_servers_start_one_after_the_other() {
    check(3, |lan| {
        start(lan, 3)?;
        deploy(lan.server())?;
        leader(&lan.hosts)?;
        write(&lan.hosts[2], "before")?;
        lan.hosts.iter().try_for_each(|host| host.corten("down", NONE).run().map(drop))?;

        let alone = lan.hosts[2].corten("up", ["--detach"]).output()?;
        assert_eq!(alone.code, 0, "{}", alone.all());
        assert_mentions(&alone.all(), &["no quorum", "start the others"]);
        lan.hosts[1].resume()?;
        wait_until_ready(&lan.hosts[2])?;
        read(&lan.hosts[2], "before")?;
        lan.server().resume()?;
        leader(&lan.hosts)?;
        containers(lan.server())?;
        schedule_pod(lan.server(), "new", &lan.hosts[2])
    });
}

#[test]
fn a_rollout_loses_no_request_when_the_leader_is_killed() {
    check(3, |lan| {
        let start = Instant::now();
        run_chapters(start, lan.server(), &[story::SETUP])?;
        run_chapters(start, &*lan, &[story::NODES, story::SERVERS])
    });
}
