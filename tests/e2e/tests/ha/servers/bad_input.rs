//! Mistakes that must be refused with a cause and a remedy, and change no data.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::servers::{Api, block_on, leader, member};
use corten_testkit::{Program, Sandbox};
use http::Method;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{NONE, assert_mentions, check, member_names, read, start, write};

const ALL: [&str; 3] = ["node-1", "node-2", "node-3"];

/// Returns the digest of each file of a server's store, except the lock, which holds a PID.
fn store_files(host: &Sandbox) -> Result<BTreeMap<PathBuf, String>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(host.data_dir().join("store")).into_iter().flatten() {
        let path = entry?.path();
        if !path.ends_with("LOCK") {
            files.insert(path.clone(), hex::encode(Sha256::digest(fs::read(path)?)));
        }
    }
    Ok(files)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    Program::new(["cp", "-aT"]).args([from, to]).run().map(drop)
}

#[test]
fn a_worker_token_cannot_add_a_server() {
    check(2, |lan| {
        let (server, host) = (lan.server(), &lan.hosts[1]);
        server.start()?;
        let token = server.token(["create"]).run()?;
        let join = || host.join(&server.url()).args(["--token", token.trim()]);
        let error = join().args(["--server", "--kubeconfig"]).args([host.kubeconfig()]).fail()?;
        assert_mentions(&error, &["worker", "corten token create --server"]);
        assert_eq!(host.leftovers(), NONE);
        assert_eq!(member_names(server)?, ["node-1"]);
        join().run()?;
        assert!(!host.data_dir().join("pki/ca.key").exists());
        Ok(())
    });
}

#[test]
fn a_server_that_cannot_read_the_store_gets_no_keys() {
    check(1, |lan| {
        let server = lan.server();
        server.start()?;
        // The first releases state no version.
        for request in [json!({"nodeName": "old", "version": 2}), json!({"nodeName": "old"})] {
            let response = block_on(server, async || {
                Api::new(server, TIMEOUT).await?.send(Method::POST, "/corten/v1/join-server", &request).await
            })?;
            assert!(response.status.is_client_error(), "{}", response.status);
            assert_mentions(&response.body.to_string(), &["the cluster has version", "the servers' release on old"]);
        }
        assert_eq!(member_names(server)?, ["node-1"]);
        Ok(())
    });
}

#[test]
fn a_wiped_member_is_refused_until_it_is_removed() {
    check(3, |lan| {
        start(lan, 3)?;
        let first = leader(&lan.hosts)?;
        let (server, wiped) = (&lan.hosts[first], &lan.hosts[(first + 1) % 3]);
        write(server, "before")?;
        wiped.corten("down", NONE).run()?;

        fs::remove_dir_all(wiped.data_dir().join("store"))?;
        assert_mentions(&wiped.corten("up", ["--detach"]).fail()?, &["is empty", "corten join --server"]);
        assert_eq!(store_files(wiped)?, BTreeMap::new());

        wiped.corten("reset", ["--yes"]).run()?;
        assert_mentions(&wiped.join_as_server(server)?.fail()?, &[wiped.node_name(), "corten member remove"]);
        assert_eq!(store_files(wiped)?, BTreeMap::new());
        assert_eq!(member_names(server)?, ALL);

        member(server, &["remove", wiped.node_name()]).run()?;
        wiped.join_as_server(server)?.run()?;
        leader(&lan.hosts)?;
        read(wiped, "before")
    });
}

#[test]
fn another_clusters_data_is_refused() {
    check(4, |lan| {
        start(lan, 3)?;
        let (server, host, foreign) = (lan.server(), &lan.hosts[2], &lan.hosts[3]);
        leader(&lan.hosts[..3])?;
        foreign.start()?;
        foreign.terminate()?;
        let before = store_files(foreign)?;
        assert_mentions(&foreign.join_as_server(server)?.fail()?, &["another cluster", "corten reset"]);
        assert_eq!(store_files(foreign)?, before);

        host.terminate()?;
        // First the store alone, then also the key that decrypts it.
        let names = ["store", "encryption.keys"];
        for name in names {
            fs::rename(host.data_dir().join(name), host.dir().join(name))?;
            copy(&foreign.data_dir().join(name), &host.data_dir().join(name))?;
            let before = store_files(host)?;
            assert_mentions(&host.corten("up", ["--detach"]).fail()?, &["another cluster", "corten "]);
            assert_eq!(store_files(host)?, before);
        }
        write(server, "meanwhile")?;

        fs::remove_dir_all(host.data_dir().join("store"))?;
        names.iter().try_for_each(|name| fs::rename(host.dir().join(name), host.data_dir().join(name)))?;
        host.resume()?;
        assert_eq!(member_names(host)?, ALL);
        read(host, "meanwhile")
    });
}

#[test]
fn a_removal_that_would_lose_the_quorum_is_refused() {
    check(3, |lan| {
        start(lan, 3)?;
        let first = leader(&lan.hosts)?;
        let [server, live, dead] = [0, 1, 2].map(|distance| &lan.hosts[(first + distance) % 3]);
        assert_mentions(&member(server, &["remove", "node-9"]).fail()?, &["node-9", "member"]);
        dead.kill()?;
        for (host, through) in [(live, server), (server, live)] {
            assert_mentions(&member(through, &["remove", host.node_name()]).fail()?, &["quorum", dead.node_name()]);
            server.kubectl(["get", "node", host.node_name()]).run()?;
        }
        assert_eq!(member_names(server)?, ALL);

        for host in [dead, live] {
            member(server, &["remove", host.node_name()]).run()?;
        }
        assert_mentions(&member(server, &["remove", server.node_name()]).fail()?, &["corten reset"]);
        write(server, "after")
    });
}
