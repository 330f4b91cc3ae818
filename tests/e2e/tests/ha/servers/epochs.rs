//! A recovery must not leave two clusters, and machines join again without a reset.

use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::servers::{leader, member, members};
use corten_testkit::{Program, Sandbox, eventually};

use super::{NONE, assert_mentions, check, member_names, read, schedule_pod, start, wait_for_endpoints, write};
use crate::objects::{corten, create_config_maps, refuses, start_pod};
use crate::repair::{flip, store_files};

fn wait_for_exit(host: &Sandbox) -> Result<()> {
    eventually("the abandoned server exits", TIMEOUT, || {
        ensure!(!host.is_running());
        Ok(())
    })
}

#[test]
fn a_recovery_beside_a_leader_needs_force_and_can_be_taken_back() {
    check(3, |lan| {
        start(lan, 3)?;
        let [first, second, third] = &lan.hosts[..] else { unreachable!() };
        third.terminate()?;
        refuses(third, &member(third, &["recover"]), "still runs on node-1 and node-2")?;
        write(first, "later")?;
        member(third, &["recover", "--force"]).run()?;
        third.resume()?;
        [first, second].into_iter().try_for_each(wait_for_exit)?;
        assert_mentions(&member(first, &["recover"]).fail()?, &["still runs on node-3"]);

        third.terminate()?;
        for host in [first, second] {
            assert_mentions(&host.corten("up", ["--detach"]).fail()?, &["recovered without this server"]);
            fs::remove_file(host.data_dir().join("pki/epoch"))?;
            host.resume()?;
        }
        leader(&lan.hosts)?;
        refuses(third, &third.join_as_server(first)?, "left behind by a restore or a recovery")?;
        third.join_as_server(first)?.args(["--force"]).run()?;
        read(third, "later")?;
        write(third, "recorded")?;
        eventually("the history has the change", TIMEOUT, || {
            let history = corten(third, "history -n demo").run()?;
            ensure!(history.contains("recorded"), "{history}");
            Ok(())
        })
    });
}

#[test]
fn a_worker_does_not_follow_the_abandoned_servers() {
    check(4, |lan| {
        start(lan, 3)?;
        let [first, second, survivor, worker] = &lan.hosts[..] else { unreachable!() };
        wait_for_endpoints(first, &[first.address(), second.address(), survivor.address()])?;
        lan.join(worker)?;
        survivor.kubectl(["cordon", "node-1", "node-2", "node-3"]).run()?;
        [first, second, survivor].into_iter().try_for_each(Sandbox::kill)?;
        member(survivor, &["recover"]).run()?;
        survivor.resume()?;
        let newer = start_pod(survivor, "newer", &[])?;

        // The old servers cannot learn of the recovery, and the worker's own server is one of them.
        survivor.terminate()?;
        first.resume()?;
        second.resume()?;
        leader(&lan.hosts[..2])?;
        worker.terminate()?;
        assert_mentions(
            &worker.corten("up", ["--detach"]).output()?.all(),
            &["left behind by a restore or a recovery"],
        );

        survivor.resume()?;
        [first, second].into_iter().try_for_each(wait_for_exit)?;
        schedule_pod(survivor, "newest", worker)?;
        assert!(newer.exists(), "the pod has the same process");
        Ok(())
    });
}

#[test]
fn a_worker_becomes_a_server_with_its_volumes_and_the_command_can_be_repeated() {
    check(2, |lan| {
        start(lan, 1)?;
        let [server, host] = &lan.hosts[..] else { unreachable!() };
        lan.join(host)?;
        let disk = host.data_dir().join("agent/volumes");
        Program::new(["mount", "--mkdir", "-t", "tmpfs", "volumes"]).args([&disk]).run()?;
        fs::write(disk.join("kept"), "")?;
        let join = host.join_as_server(server)?;
        assert_mentions(&join.fail()?, &["running already"]);
        host.corten("down", NONE).run()?;

        lan.block_port(0, 1, 6444)?;
        assert_mentions(&join.fail()?, &["6444"]);
        lan.unblock_all()?;
        join.run()?;
        assert_eq!(member_names(host)?, ["node-1", "node-2"]);
        schedule_pod(host, "new", host)?;

        host.terminate()?;
        let output = join.output()?;
        ensure!(output.code == 0 && !output.all().contains("previous store"), "{}", output.all());
        assert!(disk.join("kept").exists());
        Ok(())
    });
}

#[test]
fn a_lost_or_damaged_server_does_not_replace_the_newer_data_of_the_others() {
    check(3, |lan| {
        start(lan, 3)?;
        let [first, second, third] = &lan.hosts[..] else { unreachable!() };
        let snapshot = first.dir().join("saved.snapshot");
        corten(first, "snapshot save").args([&snapshot]).run()?;

        second.terminate()?;
        fs::write(second.data_dir().join("pki/ca.crt"), "damaged")?;
        refuses(second, &second.join_as_server(first)?, "ca.crt is missing or damaged")?;
        second.join_as_server(first)?.args(["--force"]).run()?;
        leader(&lan.hosts)?;

        // A new machine at the address of a lost server.
        third.corten("reset", ["--yes"]).run()?;
        let error = corten(third, "snapshot restore").args([&snapshot]).fail()?;
        assert_mentions(&error, &["still runs on node-1 and node-2", "corten join --server"]);
        // Elsewhere, the servers would not notice it.
        corten(&lan.outside, "snapshot restore").args([&snapshot]).run()?;

        create_config_maps(first, "partly-lost", 21, 100_000)?;
        second.kill()?;
        flip(&store_files(second, "wal")?.pop().unwrap())?;
        eventually("the first server notices that it has no quorum", TIMEOUT, || {
            ensure!(members(first)?.iter().all(|member| member.role != "leader"));
            Ok(())
        })?;
        refuses(second, &member(second, &["recover"]), "recover node-1 instead")?;
        assert_mentions(&member(second, &["recover", "--force"]).run()?, &["Lost: every write after revision"]);
        Ok(())
    });
}
