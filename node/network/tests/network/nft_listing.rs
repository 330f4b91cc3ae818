//! Tests that `nft` can list the service rules.

use std::io::ErrorKind;
use std::process::Command;
use std::sync::Arc;

use corten_client::Informers;
use corten_network::Network;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::common::api::{FakeApi, service, slice};
use crate::common::echo::{request_tcp, serve_tcp};
use crate::common::{Machine, NODE, config, until};

/// Runs `nft` in the thread's namespace and returns its output; `None` if it is not installed.
fn nft(arguments: &[&str]) -> Option<String> {
    let output = match Command::new("nft").args(arguments).output() {
        Ok(output) => output,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            assert!(std::env::var_os("CORTEN_MUST_RUN").is_none(), "nft is not installed");
            println!("skipped: no nft");
            return None;
        }
        Err(error) => panic!("nft: {error}"),
    };
    let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    // Old versions warn that they cannot print map update statements as JSON.
    let only_warns = errors.lines().all(|line| line.starts_with("warning: "));
    assert!(output.status.success() && only_warns, "{arguments:?}: {}\n{errors}\n{text}", output.status);
    Some(text.into_owned())
}

#[test]
fn nft_lists_every_kind_of_rule() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let network = Network::open(config()).await.expect("open");
        if nft(&["list", "tables"]).is_none() {
            return;
        }
        nft(&["list", "ruleset"]);
        let api = FakeApi::new();
        let (client, cancel) = (api.client(), CancellationToken::new());
        let running = Arc::clone(&network);
        let informers = Informers::new(client, cancel.child_token());
        tokio::spawn(async move { running.run(&informers, cancel).await.expect("run") });
        // One Service of each kind: with and without affinity, with each traffic policy, and with local, remote or no
        // endpoints.
        for (n, affinity) in [(0, "None"), (1, "ClientIP")] {
            for (m, policy) in [(0, "Cluster"), (1, "Local")] {
                for (k, endpoints) in [(0, &["10.42.0.2", "10.42.0.3"][..]), (1, &[])] {
                    let number = 20 + n * 4 + m * 2 + k;
                    let ports = json!([{ "port": 80, "protocol": "TCP", "nodePort": 30000 + number }]);
                    let spec = json!({ "type": "NodePort", "ports": ports, "sessionAffinity": affinity,
                        "externalIPs": [format!("192.168.77.{number}")], "externalTrafficPolicy": policy });
                    let name = format!("service-{number}");
                    api.apply(service(&name, &format!("10.43.0.{number}"), 80, spec));
                    let endpoints: Vec<_> = endpoints.iter().map(|address| (*address, true)).collect();
                    api.apply(slice(&name, "TCP", 8080, &endpoints));
                }
            }
        }
        let elsewhere = json!({ "type": "NodePort", "externalTrafficPolicy": "Local",
            "ports": [{ "port": 80, "protocol": "TCP", "nodePort": 30050 }] });
        api.apply(service("elsewhere", "10.43.0.50", 80, elsewhere));
        let mut remote = slice("elsewhere", "TCP", 8080, &[("10.42.0.4", true)]);
        remote["endpoints"][0]["nodeName"] = json!("another");
        api.apply(remote);
        let guarded =
            json!({ "type": "LoadBalancer", "loadBalancerSourceRanges": ["192.0.2.0/24", "198.51.100.7/32"] });
        let mut guarded = service("guarded", "10.43.0.52", 80, guarded);
        guarded["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": "192.168.77.52" }] } });
        api.apply(guarded);
        api.apply(service("last", "10.43.0.51", 80, json!({})));
        api.apply(slice("last", "TCP", 8081, &[(&NODE.to_string(), true)]));
        serve_tcp("last", 8081);
        until("rules are there", || request_tcp(([10, 43, 0, 51].into(), 80)).is_ok()).await;

        nft(&["list", "tables"]);
        nft(&["--json", "list", "ruleset"]);
        let text = nft(&["list", "ruleset"]).expect("a listing");
        for part in [
            "10.43.0.51 . tcp . 80 . 0x00000000 : 192.168.77.1 . 8081",
            "map @sticky",
            "meta oifkind \"veth\"",
            "ct original ip daddr 10.43.0.0/16",
            "map @external-local-2",
            "192.0.2.0/24 . 192.168.77.52 . tcp . 80",
            "198.51.100.7 . 192.168.77.52 . tcp . 80",
        ] {
            assert!(text.contains(part), "{part}");
        }
        assert!(!text.contains("invalid"));
    });
}

#[test]
fn session_affinity_preserves_the_packet_mark() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let network = Network::open(config()).await.expect("open");
        let rules = "table ip probe {
            chain marking { type route hook output priority mangle; meta mark set 0x42; };
            chain counting { type filter hook postrouting priority 200;
                ip daddr 192.168.77.1 tcp dport 8081 meta mark 0x42 counter comment same;
                ip daddr 192.168.77.1 tcp dport 8081 meta mark != 0x42 counter comment other; }; }";
        if nft(&[rules]).is_none() {
            return;
        }
        let api = FakeApi::new();
        let (client, cancel) = (api.client(), CancellationToken::new());
        let informers = Informers::new(client, cancel.child_token());
        tokio::spawn(async move { network.run(&informers, cancel).await.expect("run") });
        api.apply(service(
            "web",
            "10.43.0.20",
            80,
            json!({ "type": "NodePort", "sessionAffinity": "ClientIP",
            "ports": [{ "port": 80, "protocol": "TCP", "nodePort": 30080 }] }),
        ));
        api.apply(slice("web", "TCP", 8081, &[(&NODE.to_string(), true)]));
        serve_tcp("web", 8081);
        for to in [([10, 43, 0, 20].into(), 80), (NODE, 30080)] {
            until("the service responds", || request_tcp(to).is_ok()).await; // no affinity entry yet
            for _ in 0..3 {
                request_tcp(to).expect("a response"); // uses the affinity entry
            }
        }
        let counted = nft(&["list", "table", "ip", "probe"]).expect("a listing");
        let line =
            |comment: &str| counted.lines().find(|line| line.ends_with(&format!("{comment}\""))).expect("a rule");
        assert!(!line("same").contains("packets 0 ") && line("other").contains("packets 0 "), "{counted}");
    });
}
