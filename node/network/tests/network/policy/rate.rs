//! Measures the cost of many policies. It asserts that they are enforced, but no speed.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::fixture::{World, app, has_table, pod, policy, run};
use crate::common::until;

const POLICIES: u16 = 1000;
const LOCAL_PODS: u16 = 100;
const REMOTE_PODS: u16 = 5000;
const PORT: u16 = 7000;

/// Policies for `web` and `client`, and others for the app that `target` names.
fn policies(target: fn(u16) -> String) -> Vec<Value> {
    let rule =
        |key: &str, peer| json!([{ key: [{ "podSelector": app(peer) }], "ports": [{ "port": 80 }, { "port": PORT }] }]);
    let others = (2..POLICIES).map(|number| {
        let block = json!({ "ipBlock": { "cidr": format!("172.{}.{}.0/24", 16 + number / 256, number % 256) } });
        let from = json!([{ "podSelector": app(&format!("remote-{number}")) }, block]);
        let ingress = json!([{ "from": from, "ports": [{ "port": 10_000 + number }] }]);
        policy(&format!("policy-{number}"), app(&target(number)), json!({ "ingress": ingress }))
    });
    let web = policy("web", app("web"), json!({ "ingress": rule("from", "client") }));
    others.chain([web, policy("client", app("client"), json!({ "egress": rule("to", "web") }))]).collect()
}

/// Connections per second between two pods, in the best of many short runs. One thread does both ends.
fn connection_rate(world: &World, listener: &TcpListener) -> f64 {
    const CONNECTIONS: u32 = 100;
    let (listener, to) = (listener.try_clone().expect("a descriptor"), (world.address("web"), PORT));
    let time = move |_| {
        let start = Instant::now();
        for _ in 0..CONNECTIONS {
            let client = TcpStream::connect(to).expect("connect");
            // A reset leaves no socket in TIME_WAIT to slow down later runs.
            rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO)).expect("linger");
            let _server = listener.accept().expect("accept");
            drop(client);
        }
        start.elapsed()
    };
    f64::from(CONNECTIONS) / world.host("client").run(|| (0..200).map(time).min()).expect("a run").as_secs_f64()
}

#[test]
#[ignore = "a measurement; run it with --run-ignored only --no-capture"]
fn connection_rate_with_many_policies() {
    run(|mut world| async move {
        for name in ["web", "client", "plain"] {
            world.local(pod(name, name)).await;
        }
        for number in 0..LOCAL_PODS {
            world.local(pod(&format!("local-{number}"), &format!("local-{number}"))).await;
        }
        for number in 0..REMOTE_PODS {
            let mut pod = pod(&format!("remote-{number}"), &format!("remote-{}", number % POLICIES));
            pod["spec"]["nodeName"] = json!("another");
            pod["status"] = json!({ "podIP": format!("10.42.{}.{}", 2 + number / 250, number % 250) });
            world.api.apply(pod);
        }
        let listener = world.host("web").run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).expect("bind"));
        let (spread, same) = (policies(|number| format!("local-{}", number % LOCAL_PODS)), policies(|_| "web".into()));
        for (round, (name, policies)) in [("different pods", &spread), ("one pod", &same)].repeat(3).iter().enumerate()
        {
            let without = connection_rate(&world, &listener);
            policies.iter().for_each(|policy| world.api.apply(policy.clone()));
            world.expect("web plain \n client y . \n plain . -").await;
            // Returns after a sync that has all policies.
            world.local(pod(&format!("first-{round}"), "plain")).await;
            let with = connection_rate(&world, &listener);
            let start = Instant::now();
            world.local(pod(&format!("second-{round}"), "client")).await;
            let (ratio, attach) = (with / without, start.elapsed());
            println!("{name}: {without:.0}/s without, {with:.0}/s with, ratio {ratio:.3}; attach {attach:.1?}");
            policies.iter().for_each(|policy| world.api.delete(policy));
            until("the table is removed", || !has_table()).await;
        }
    });
}
