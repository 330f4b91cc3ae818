//! Revocation with a restore, a partition, a full disk, and a machine that is down.

use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::servers::leader;
use corten_testkit::{Sandbox, eventually};

use super::{ADD_DEV, Client, DEADLINE, PODS, root, token};
use crate::servers::{assert_mentions, check};

fn wait_for_refusal(client: &Client<'_>, host: &Sandbox, target: &str) -> Result<()> {
    eventually("the credential is refused", TIMEOUT, || {
        let status = client.status(host, target)?;
        ensure!(status == 401, "{status}");
        Ok(())
    })
}

#[test]
fn a_restore_does_not_bring_credentials_back() {
    check(2, |lan| {
        let [server, fresh] = &lan.hosts[..] else { unreachable!() };
        server.start()?;
        let dev = Client::with_token(lan, token(&root(server, ADD_DEV).run()?)?);
        let copy = Client::with_certificate(lan, &server.data_dir().join("pki/admin"))?;
        let [older, later] = ["older", "later"].map(|name| lan.outside.dir().join(name));
        root(server, "snapshot save").args([&older]).run()?;
        root(server, "user revoke dev").run()?;
        root(server, "user revoke admin.conf").run()?;
        server.terminate()?;
        assert_mentions(&root(server, "snapshot restore").args([&older]).run()?, &["stay in effect"]);
        server.resume()?;
        assert_eq!([dev.status(server, PODS)?, copy.status(server, PODS)?], [401; 2]);

        // The binding has returned with the snapshot.
        fs::write(lan.outside.kubeconfig(), root(server, "user add dev --role view -n demo").run()?)?;
        assert_mentions(&lan.outside.kubectl(["get", "secrets"]).fail()?, &["Forbidden"]);

        root(server, "snapshot save").args([&later]).run()?;
        server.terminate()?;
        assert_mentions(
            &root(fresh, "snapshot restore").args([&later]).run()?,
            &["have access again", "revocations.json"],
        );
        fresh.start()?;
        assert_eq!([dev.status(fresh, PODS)?, copy.status(fresh, PODS)?], [401; 2]);
        fresh.kubectl(["get", "nodes"]).run().map(drop)
    });
}

#[test]
fn machines_that_miss_a_revocation_are_named_and_catch_up() {
    check(4, |lan| {
        lan.start_servers(3, &[])?;
        let worker = &lan.hosts[3];
        lan.join(worker)?;
        let first = leader(&lan.hosts[..3])?;
        let [healthy, isolated] = [first, (first + 1) % 3].map(|index| &lan.hosts[index]);
        let dev = Client::with_token(lan, token(&root(healthy, ADD_DEV).run()?)?);
        let copy = Client::with_certificate(lan, &isolated.data_dir().join("pki/admin"))?;
        super::start_pod(healthy, isolated)?;
        let log = dev.stream(isolated, &format!("{PODS}/web/log?follow=true"))?;
        worker.kill()?;
        lan.isolate((first + 1) % 3)?;

        let server = format!("error: the server {} has not confirmed", isolated.node_name());
        for command in ["user revoke dev", "user revoke admin.conf"] {
            assert_mentions(&root(healthy, command).fail()?, &["2 of 4", &server, "warning: the worker node-4"]);
        }
        log.wait(DEADLINE)?;
        assert_eq!(dev.status(isolated, &format!("{PODS}?resourceVersion=0"))?, 503);
        assert_eq!(copy.status(isolated, PODS)?, 503);

        lan.unblock_all()?;
        wait_for_refusal(&copy, isolated, PODS)?;
        eventually("it replaces its admin.conf", TIMEOUT, || isolated.kubectl(["get", "nodes"]).run())?;
        fs::write(worker.data_dir().join("pki/revocations.json"), "{damaged")?;
        worker.resume()?;
        wait_for_refusal(&copy, worker, "10250/pods")
    });
}

#[test]
fn a_full_disk_does_not_prevent_a_revocation() {
    check(1, |lan| {
        let server = lan.server();
        server.limit_disk(128)?;
        lan.start_servers(1, &[])?;
        let dev = Client::with_token(lan, token(&root(server, ADD_DEV).run()?)?);
        let copy = Client::with_certificate(lan, &server.data_dir().join("pki/admin"))?;
        server.fill_disk()?;
        crate::full_disk::use_up_segment(server)?;
        server.fill_disk()?;
        assert_mentions(&root(server, "user add ops --cluster-role view").fail()?, &["is full"]);
        let output = super::revoke(&root(server, "user revoke dev"), vec![dev.watch(server)?])?;
        assert_mentions(&output, &["1 of 1", "revocations.json"]);
        let output = super::revoke(&root(server, "user revoke admin.conf"), vec![copy.watch(server)?])?;
        assert_mentions(&output, &["cannot replace admin.conf"]);

        server.kill()?;
        server.fill_disk()?;
        server.resume()?;
        assert_eq!([dev.status(server, PODS)?, copy.status(server, PODS)?], [401; 2]);
        server.free_disk()?;
        eventually("the files are written", TIMEOUT, || {
            ensure!(fs::read_to_string(server.data_dir().join("pki/revocations.json"))?.contains("\"dev\""));
            server.kubectl(["get", "nodes"]).run().map(drop)
        })
    });
}

#[test]
fn root_on_a_server_without_the_store_remains_the_administrator() {
    check(3, |lan| {
        lan.start_servers(3, &[])?;
        let healthy = leader(&lan.hosts)?;
        let sick = (healthy + 1) % 3;
        for other in [healthy, (healthy + 2) % 3] {
            lan.block_port(sick, other, 6444)?;
            lan.block_port(other, sick, 6444)?;
        }
        let [healthy, sick] = [healthy, sick].map(|index| &lan.hosts[index]);
        eventually("it uses the other servers", TIMEOUT, || {
            ensure!(sick.log().contains("now uses the other servers"));
            root(sick, "user list").run()
        })?;
        root(sick, "user revoke admin.conf").run()?;
        root(sick, ADD_DEV).run()?;
        assert_mentions(
            &root(healthy, "history rolebinding/corten:user:dev:edit -n demo").run()?,
            &["kubernetes-admin"],
        );
        Ok(())
    });
}
