//! Machines that fail or join during a rotation, and credentials that were revoked before it.

use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::servers::{leader, member};
use corten_testkit::{Sandbox, eventually};

use super::{accepts, certificate, copy_pki, follows, mentions, on_lan, rotate, status, trusted_cas};
use crate::external_etcd::Etcd;
use crate::objects::corten;

fn wait_until_reported(server: &Sandbox, text: &str) -> Result<()> {
    eventually(text, TIMEOUT, || mentions(&corten(server, "certificate status -o json").run()?, &[text]))
}

#[test]
fn a_lost_server_must_be_removed_first_and_machines_join_in_any_stage() {
    on_lan(5, |lan| {
        let [first, second, lost, replacement, worker] = [0, 1, 2, 3, 4].map(|index| &lan.hosts[index]);
        lan.start_servers(3, &[])?;
        let old_token = first.token(["create", "--server"]).run()?;
        lost.terminate()?;
        wait_until_reported(first, "it is down")?;
        mentions(&rotate(first, "--yes --force").fail()?, &["server node-3", "corten member remove"])?;
        member(first, &["remove", "node-3"]).run()?;

        let command = first.in_background(&rotate(first, "--yes"), &first.dir().join("rotation"))?;
        wait_until_reported(first, r#""stage": "trust""#)?;
        drop(command);
        second.kill()?;
        second.resume()?;
        leader(&lan.hosts[..2])?;
        rotate(second, "--until trust").run()?;
        let join = |token: &str| worker.join(&first.url()).args(["--token", token.trim()]);
        mentions(&join(&old_token).fail()?, &["rejected the token"])?;
        let token = first.token(["create"]).run()?;
        lan.join_server(replacement)?;
        rotate(replacement, "--until renew").run()?;
        join(&token).run()?;
        mentions(&rotate(first, "--observe 1s").run()?, &["node node-4 joined", "node node-5 joined"])?;
        ensure!(!accepts(first, &certificate(&lost.data_dir().join("pki"), "admin"))?);

        // A script may repeat the first join at every boot.
        second.terminate()?;
        let options = ["--server", "--token", old_token.trim(), "--kubeconfig"];
        second.join(&first.url()).args(options).args([second.kubeconfig()]).run()?;
        [second, replacement, worker].into_iter().try_for_each(|host| follows(host, first))
    });
}

#[test]
fn nodes_that_are_down_catch_up_or_if_left_behind_join_again() {
    on_lan(4, |lan| {
        let [first, server, worker] = [0, 2, 3].map(|index| &lan.hosts[index]);
        lan.start_servers(3, &[])?;
        lan.join(worker)?;
        let stop_both = || {
            rotate(first, "--yes --until trust").run()?;
            [server, worker].into_iter().try_for_each(Sandbox::terminate)
        };
        stop_both()?;
        rotate(first, "--until issue").run()?;
        mentions(&rotate(first, "--timeout 1s").fail()?, &["server node-3: it is down"])?;
        server.resume()?;
        rotate(first, "--until issue").run()?;
        mentions(&rotate(first, "--observe 0s --timeout 3s").fail()?, &["node node-4"])?;
        worker.resume()?;
        rotate(first, "--observe 0s").run()?;
        [server, worker].into_iter().try_for_each(|host| follows(host, first))?;

        stop_both()?;
        mentions(
            &rotate(first, "--force --timeout 20s").run()?,
            &["Leaving behind", "join again:\n  node-3\n  node-4\n"],
        )?;
        lan.join_server(server)?;
        leader(&lan.hosts[..3])?;
        mentions(&worker.resume()?, &["the CA was rotated"])?;
        first.kubectl(["delete", "node", "node-4"]).run()?;
        corten(worker, "down").run()?;
        lan.join(worker)?;
        [server, worker].into_iter().try_for_each(|host| follows(host, first))
    });
}

#[test]
fn a_worker_with_a_full_disk_follows_once_it_has_space() {
    on_lan(2, |lan| {
        let [server, worker] = [0, 1].map(|index| &lan.hosts[index]);
        worker.limit_disk(128)?;
        lan.start(&[])?;
        worker.fill_disk()?;
        mentions(&rotate(server, "--yes --timeout 10s").fail()?, &["node node-2: it does not trust"])?;
        mentions(&corten(worker, "doctor").output()?.all(), &["cannot follow the rotation"])?;
        worker.free_disk()?;
        rotate(server, "--observe 0s").run()?;
        follows(worker, server)
    });
}

/// Fills the disk of the last server before each stage that changes its keys.
fn a_full_disk_stops_the_rotation(servers: usize) {
    on_lan(servers, |lan| {
        let [first, full] = [0, servers - 1].map(|index| &lan.hosts[index]);
        full.limit_disk(128)?;
        lan.start_servers(servers, &[])?;
        let old_admin = certificate(&copy_pki(first)?, "admin");
        for resume in ["--until trust", "--until renew", "--observe 0s"] {
            full.fill_disk()?;
            let output = rotate(first, "--yes --force --timeout 10s").fail()?;
            mentions(&output, &[&format!("server {}", full.node_name()), "No space left", "repeat the command"])?;
            ensure!(accepts(full, &certificate(&full.data_dir().join("pki"), "admin"))?);
            for server in &lan.hosts {
                eventually("the server serves", TIMEOUT, || server.kubectl(["get", "namespaces"]).run())?;
            }
            full.free_disk()?;
            rotate(first, resume).run()?;
        }
        ensure!(!accepts(full, &old_admin)?);
        lan.hosts.iter().try_for_each(|host| follows(host, first))
    });
}

#[test]
fn the_only_server_resumes_once_it_has_space() {
    a_full_disk_stops_the_rotation(1);
}

#[test]
fn one_of_three_servers_resumes_once_it_has_space() {
    a_full_disk_stops_the_rotation(3);
}

#[test]
fn servers_on_an_external_etcd_rotate_and_one_without_the_new_keys_does_not_start() {
    on_lan(2, |lan| {
        let Some(etcd) = Etcd::start(&lan.outside)? else { return Ok(()) };
        let [first, second] = [0, 1].map(|index| &lan.hosts[index]);
        etcd.up(first).run()?;
        lan.join_server(second)?;
        let old_admin = certificate(&copy_pki(second)?, "admin");
        mentions(&rotate(first, "--yes --observe 0s").run()?, &["datastore-endpoint"])?;
        ensure!(!accepts(second, &old_admin)?);
        follows(second, first)?;

        second.terminate()?;
        first.kubectl(["delete", "node", "node-2"]).run()?;
        rotate(first, "--yes --observe 0s").run()?;
        ensure!(trusted_cas(first)? != trusted_cas(second)?);
        mentions(&second.resume().unwrap_err().to_string(), &["rotated without this server"])?;
        lan.join_server(second)?;
        assert_eq!(status(second, "stage")?, "done");
        follows(second, first)
    });
}

#[test]
fn users_and_revocations_outlast_a_rotation() {
    on_lan(2, |lan| {
        let [server, worker] = [0, 1].map(|index| &lan.hosts[index]);
        lan.start(&[])?;
        for name in ["kept", "revoked"] {
            let kubeconfig = corten(server, &format!("user add {name} --role view --namespace default")).run()?;
            fs::write(server.dir().join(name), kubeconfig)?;
        }
        let old_admin = certificate(&copy_pki(server)?, "admin");
        for command in ["user revoke revoked", "user revoke admin.conf", "node remove node-2"] {
            corten(server, command).run()?;
        }
        corten(worker, "down").run()?;
        lan.join(worker)?;
        let list_as = |name: &str| server.kubectl(["get", "pods", "--kubeconfig"]).args([server.dir().join(name)]);
        for options in ["--yes --until renew", "--observe 0s"] {
            rotate(server, options).run()?;
            list_as("kept").run()?;
            let ca = "sed -n 's/.*certificate-authority-data: //p' | base64 -di | grep -c BEGIN";
            let renewed = corten(server, "user renew kept").run()?;
            assert_eq!(server.inside(["sh", "-c", ca]).input(renewed).run()?, "1\n", "it must not trust the old CA");
            mentions(&list_as("revoked").fail()?, &["You must be logged in"])?;
            ensure!(!accepts(server, &old_admin)?);
            follows(worker, server)?;
        }
        let update = server.inside([server.program()]).args(["certificate", "update-kubeconfig"]);
        update.args([status(server, "fingerprint")?]).env("KUBECONFIG", server.dir().join("kept")).run()?;
        list_as("kept").run().map(drop)
    });
}
