//! Enforcement while pods, policies and the process come and go.

use std::convert::Infallible;
use std::io::Write;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::Arc;

use corten_network::purge;
use parking_lot::Mutex;
use serde_json::json;
use tower::ServiceExt;

use super::fixture::{SILENCE, World, app, has_table, namespace, pod, policy, run, web_accepts_clients};
use crate::common::echo::request_udp;
use crate::common::shell::sh;
use crate::common::{Namespace, until};

const STATIC_UID: &str = "0123456789abcdef0123456789abcdef";
const ENFORCED: &str = "web \n client y \n plain .";

/// Starts the pods `web`, `client` and `plain`, and waits until `web` accepts only `client`.
async fn guard_web(world: &mut World) {
    for name in ["web", "client", "plain"] {
        world.local(pod(name, name)).await;
    }
    world.api.apply(web_accepts_clients());
    let is_written = |tables: String| tables.contains("corten-policy") && !tables.contains("policy-stand-in");
    until("the table is written", || is_written(sh("nft list tables"))).await;
    world.expect(ENFORCED).await;
}

#[test]
fn rules_are_in_force_when_attach_returns() {
    run(|mut world| async move {
        let egress = json!([{ "to": [{ "podSelector": app("web") }] }]);
        world.api.apply(policy("client", app("client"), json!({ "ingress": [], "egress": egress })));
        guard_web(&mut world).await;
        world.expect("out \n client .").await;
        for number in 0..5 {
            let name = format!("new-{number}");
            world.local(pod(&name, "client")).await;
            // UDP, because nothing repeats a dropped packet.
            let table = format!("web:80/udp out:80/udp {name}:80/udp \n {name} y . - \n plain - - .");
            world.expect_now(&table);
        }
    });
}

#[test]
fn attach_fails_until_the_pod_and_its_namespace_are_known() {
    run(|mut world| async move {
        guard_web(&mut world).await;
        world.api.apply(pod("late/early", "plain"));
        let netns = Namespace::new().expect("a namespace");
        let attach = |uid| world.network.attach(uid, netns.path());
        let errors = <[_; 2]>::from(tokio::join!(attach("missing"), attach("early")));
        let errors = errors.map(|result| result.expect_err("a failure").message);
        expect_test::expect![[r#"
            cannot apply the network policies of pod missing: timed out after 10s: the API server has not sent this pod yet
            cannot apply the network policies of pod early: timed out after 10s: the API server has not sent its namespace late yet"#]]
        .assert_eq(&errors.join("\n"));
        assert!(!netns.run(|| sh("ip link")).contains("eth0"));
        let (attached, ()) = tokio::join!(attach("early"), async { world.api.apply(namespace("late", json!({}))) });
        attached.expect("attach");
    });
}

#[test]
fn reused_address_inherits_neither_permissions_nor_connections() {
    run(|mut world| async move {
        // Room for five pods.
        world.network.set_pod_ranges(vec![(Ipv4Addr::new(10, 42, 0, 0).into(), 29)]).await.expect("range");
        guard_web(&mut world).await;
        world.local(pod("fourth", "plain")).await;
        world.local(pod("fifth", "plain")).await;
        let (web, address) = ((world.address("web"), 80), world.address("client"));
        let bind = || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 7000)).expect("bind");
        request_udp(&world.host("client").run(bind), web).expect("a response");
        let mut old = pod("client", "client");
        old["status"] = json!({ "phase": "Running", "podIP": address.to_string() });
        world.api.apply(old);
        world.network.detach("client").await.expect("detach");
        world.local(pod("successor", "plain")).await;
        assert_eq!(world.address("successor"), address);
        let socket = world.host("successor").run(bind);
        socket.set_read_timeout(Some(SILENCE)).expect("a timeout");
        socket.send_to(b"?", web).expect("send");
        socket.recv(&mut [0; 64]).expect_err("the old pod's flow");
        world.expect_now("web plain \n successor . y");
    });
}

#[test]
fn pods_that_the_api_does_not_know_start_without_policies() {
    run(|mut world| async move {
        guard_web(&mut world).await;
        world.attach("crictl", "cri-1").await;
        world.attach("static", STATIC_UID).await;
        world.expect_now("web crictl static \n crictl . - y \n static . y - \n plain . y y");
        let mut mirror = pod("static", "web");
        mirror["metadata"]["annotations"] = json!({ "kubernetes.io/config.mirror": STATIC_UID });
        world.api.apply(mirror);
        world.expect("static \n client y \n plain .").await;
    });
}

#[test]
fn rules_stay_untouched_while_the_api_is_unreachable() {
    run(|mut world| async move {
        guard_web(&mut world).await;
        let listing = || sh("nft --handle --stateless list table ip corten-policy");
        let (before, (called, mut calls)) = (listing(), tokio::sync::mpsc::channel(1));
        let silent = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            if request.uri().path().ends_with("networkpolicies") {
                let _ = called.try_send(());
            }
            std::future::pending::<Result<http::Response<kube::client::Body>, Infallible>>()
        });
        world.restart(kube::Client::new(silent, "default")).await;
        calls.recv().await.expect("the loop has started");
        world.attach("static", STATIC_UID).await;
        let netns = Namespace::new().expect("a namespace");
        let error = world.network.attach("new", netns.path()).await.expect_err("a failure");
        assert!(error.message.ends_with("not loaded yet; check the API server connection"), "{error}");
        assert_eq!(listing(), before);
        world.expect_now("web plain \n client y y \n plain . - \n static . y");

        world.api.apply(pod("plain", "client"));
        world.restart(world.api.client()).await;
        world.expect("web \n plain y \n static .").await;
        world.stop().await;
        world.api.delete(&web_accepts_clients());
        world.restart(world.api.client()).await;
        until("the table is removed", || !has_table()).await;
    });
}

#[test]
fn nothing_is_watched_or_filtered_without_a_policy() {
    run(|mut world| async move {
        let (requests, api) = (Arc::new(Mutex::new(String::new())), world.api.client());
        let log = Arc::clone(&requests);
        let forward = tower::service_fn(move |request| {
            let api = api.clone();
            async move { api.send(request).await }
        });
        let recording = forward.map_request(move |request: http::Request<kube::client::Body>| {
            log.lock().push_str(request.uri().path());
            request
        });
        world.restart(kube::Client::new(recording, "default")).await;
        world.network.reconciled().await;
        world.attach("unknown", "unknown").await;
        let watches = || ["/networkpolicies", "/pods", "/namespaces"].map(|path| requests.lock().contains(path));
        assert_eq!((watches(), has_table()), ([true, false, false], false));

        guard_web(&mut world).await;
        world.expect_now("plain \n unknown .");
        world.api.delete(&web_accepts_clients());
        until("the table is removed", || !has_table()).await;
        world.expect_now("web \n plain y \n unknown y");
        world.api.apply(web_accepts_clients());
        world.expect(ENFORCED).await;
        world.stop().await;
        purge().await.expect("purge");
        assert!(!has_table());
    });
}

#[test]
fn damaged_rules_are_restored() {
    run(|mut world| async move {
        guard_web(&mut world).await;
        let listing = || sh("(nft --stateless list table ip corten-policy 2>&1 || true) | sort");
        let intact = listing();
        for damage in [
            "nft flush ruleset",
            "nft flush table ip corten-policy",
            "nft flush map ip corten-policy ingress-profiles",
            "nft insert rule ip corten-policy filter accept",
            "nft 'add table ip corten-policy { flags dormant; }'",
        ] {
            sh(damage);
            until(damage, || listing() == intact).await;
            world.expect_now(ENFORCED);
        }
    });
}

#[test]
fn lost_notifications_cause_a_replacement_only_after_damage() {
    run(|mut world| async move {
        guard_web(&mut world).await;
        // One transaction whose notifications overflow the queue.
        let flood = |more: &str| {
            sh(&format!(
                "(echo 'add table ip other; add chain ip other c'; yes 'add rule ip other c counter' | head -30000
                  echo 'delete table ip other; {more}') | nft -f -"
            ))
        };
        let listing = || sh("nft --handle --stateless list table ip corten-policy");
        let before = listing();
        flood("");
        world.expect_now(ENFORCED);
        assert_eq!(listing(), before);
        flood("flush table ip corten-policy");
        world.expect(ENFORCED).await;
    });
}

#[test]
fn firewall_loop_and_probe_accept_a_node_that_denies_everything() {
    run(|mut world| async move {
        world.api.apply(policy("deny", json!({}), json!({ "ingress": [], "egress": [] })));
        world.local(pod("web", "web")).await;
        world.restart(world.api.client()).await;
        world.network.reconciled().await;
        assert_eq!(*world.network.problems().borrow(), []);
        let listing = sh("nft list ruleset");
        assert!(listing.contains("goto egress-") && !listing.contains("comment"), "{listing}");
        world.expect_now("node dns:53/udp \n web . .");
    });
}

#[test]
fn refused_rules_are_reported_and_retried() {
    run(|mut world| async move {
        // A table with this flag can be changed only through the socket that created it.
        let mut owner = Command::new("nft").arg("-i").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("nft");
        let mut commands = owner.stdin.take().expect("a pipe");
        writeln!(commands, "add table ip corten-policy {{ flags owner; }}").expect("write");
        until("the table is locked", has_table).await;
        world.api.apply(web_accepts_clients());
        let problems = world.network.problems();
        let refusal = || problems.borrow().iter().find(|problem| problem.reason == "PolicyRulesRefused").cloned();
        until("the problem is reported", || refusal().is_some()).await;
        assert!(refusal().expect("a problem").remedy.contains("owns the table"));
        world.api.apply(pod("web", "web"));
        let netns = Namespace::new().expect("a namespace");
        let error = world.network.attach("web", netns.path()).await.expect_err("a failure");
        assert!(error.message.contains("the kernel refuses"), "{error}");
        drop(commands);
        owner.wait().expect("nft ends");
        until("the problem is resolved", || refusal().is_none()).await;
        guard_web(&mut world).await;
    });
}
