//! Kernel state that other programs change is restored.

use std::net::Ipv4Addr;
use std::time::Duration;

use corten_network::{AddressWatch, Config, Network, diagnose, purge};
use expect_test::expect;
use tokio::time::timeout;

use crate::common::cluster::Cluster;
use crate::common::echo::request_tcp;
use crate::common::shell::{sh, unshare_mounts};
use crate::common::{Machine, NODE, OUTSIDE, config, until};

/// The link of pod `a`.
const LINK: &str = "cortenme3dadsj4";

fn kernel_state() -> String {
    sh("(nft list ruleset; ip route; ip neighbour show nud permanent; ip -4 -brief address | sed 's/[@ ].* 1/ 1/'
        cd /proc/sys/net/ipv4; grep . ip_forward conf/corten?????????/forwarding conf/uplink/forwarding || true
        grep 1 conf/*/route_localnet || true) | sed 's/ linkdown//' | sort")
}

#[test]
fn rules_routes_and_links_are_restored() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(|| async move {
        let cluster = Cluster::with_web(config(), &outside).await;
        let intact = kernel_state();
        for damage in [
            "nft flush ruleset",
            "nft flush table ip corten",
            "nft flush map ip corten internal-1",
            "nft insert rule ip corten forward drop",
            "nft 'add table ip corten { flags dormant; }'",
            "ip route flush protocol 67",
            "ip route replace 10.42.0.2 dev uplink",
            "ip neighbour flush nud permanent",
            "ip link delete corten-dns",
            "ip link set corten-dns down",
            "ip address flush dev corten-dns",
            &format!("ip link set {LINK} down"),
            &format!("ip link delete {LINK}"),
            &format!("ip address delete {NODE}/24 dev uplink; ip address add {NODE}/24 dev uplink"),
            &format!("ip address delete {NODE}/24 dev uplink; sleep 0.3; ip address add {NODE}/24 dev uplink"),
            "echo 0 >/proc/sys/net/ipv4/ip_forward",
            "echo 0 >/proc/sys/net/ipv4/conf/uplink/forwarding",
        ] {
            sh(damage);
            let took = until(damage, || kernel_state() == intact).await;
            println!("{damage}: restored after {took:?}");
            cluster.check_paths(&outside);
        }
        assert_eq!(*cluster.network.problems().borrow(), []);

        cluster.network.detach("c").await.expect("detach");
        let handles = sh("nft --handle list table ip corten");
        sh("nft add table ip other");
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(sh("nft --handle list table ip corten"), handles, "an intact table is not rewritten");
        request_tcp((cluster.pods[2].address, 8080)).expect_err("a detached pod stays detached");
    });
}

#[test]
fn pods_keep_their_addresses_when_the_node_address_changed_meanwhile() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let cluster = Cluster::start().await;
        cluster.stop().await;
        let new = Ipv4Addr::new(192, 168, 78, 1);
        sh(&format!("ip address flush dev uplink; ip address add {new}/24 dev uplink; ip link set {LINK} down"));
        let network = Network::open(Config { node_ip: new.into(), ..config() }).await.expect("open");
        for pod in &cluster.pods {
            assert_eq!(request_tcp((pod.address, 8080)).expect("node to pod"), format!("{} {new}", pod.uid));
            assert_eq!(network.attach(&pod.uid, pod.namespace.path()).await.expect("attach"), [pod.address]);
        }
    });
}

#[test]
fn forwarding_that_cannot_be_enabled_is_reported() {
    let Some(machine) = Machine::new() else { return };
    machine.node.run(unshare_mounts);
    machine.run(|| async {
        let before = crate::common::dump_network_state().await;
        assert_eq!(diagnose(&config().cluster_ranges, true), []);
        assert_eq!(crate::common::dump_network_state().await, before, "a diagnosis changes nothing");
        sh("echo 0 >/proc/sys/net/ipv4/ip_forward; mount --bind -o ro /proc/sys /proc/sys");
        let cluster = Cluster::start().await;
        let problems = cluster.network.problems();
        assert_eq!(problems.borrow()[0].reason, "ForwardingDisabled");
        assert_eq!(*problems.borrow(), diagnose(&config().cluster_ranges, true));
        sh("umount --lazy /proc/sys; echo 1 >/proc/sys/net/ipv4/ip_forward");
        until("the problem is cleared", || problems.borrow().is_empty()).await;
    });
}

#[test]
fn routing_rules_of_the_host_do_not_divert_cluster_traffic() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(|| async move {
        let cluster = Cluster::with_web(config(), &outside).await;
        let ours = || sh("ip rule | grep 'proto 67' | cut -d' ' -f1,4,6 || true");
        let at = |priority: u32| format!("{priority}:\tfrom 10.42.0.0/16 main\n{priority}:\tfrom 10.43.0.0/16 main\n");
        assert_eq!(ours(), "");
        sh(&format!("ip route add default via {OUTSIDE} table 1000; ip route add {OUTSIDE} dev uplink table 1000"));
        let rules = [
            (30_000, format!("from {NODE} lookup 1000")),
            (5270, "lookup 1000".to_owned()),
            (200, "not fwmark 7 lookup 1000".to_owned()),
            (1, "to 10.0.0.0/8 unreachable".to_owned()),
        ];
        for (priority, rule) in &rules {
            sh(&format!("ip rule add priority {priority} {rule}"));
            until(rule, || ours() == at(priority - 1)).await;
            cluster.check_paths(&outside);
        }
        sh("ip rule flush protocol 67");
        until("deleted rules are restored", || ours() == at(0)).await;
        rules.iter().for_each(|(priority, _)| drop(sh(&format!("ip rule delete priority {priority}"))));
        until("unneeded rules are removed", || ours().is_empty()).await;

        let problems = cluster.network.problems();
        sh("ip rule add priority 0 lookup 1000");
        until("the conflict is reported", || problems.borrow().iter().any(|it| it.reason == "RoutingRulesConflict"))
            .await;
        sh("ip rule delete priority 0 lookup 1000; ip rule add priority 9 lookup 1000");
        until("the conflict is resolved", || problems.borrow().is_empty() && ours() == at(8)).await;
        cluster.stop().await;
        purge().await.expect("purge");
        assert_eq!(ours(), "");
    });
}

#[test]
fn blocked_traffic_that_cannot_be_repaired_is_reported() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(|| async move {
        let load = |chain: &str| {
            sh(&format!("nft 'add table ip host; delete table ip host; table ip host {{ chain c {{ {chain}; }}; }}'"));
        };
        // Must not affect the test pods.
        sh("cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 >conf/default/forwarding");
        load("type filter hook prerouting priority 0; policy drop");
        let cluster = Cluster::with_web(config(), &outside).await;
        let problems = cluster.network.problems();
        expect![[r#"
            [
                Problem {
                    reason: "PodTrafficBlocked",
                    message: "a test connection from a pod to the cluster's DNS (10.43.0.10:53) failed: timed out",
                    remedy: "accept the traffic of interfaces corten+ in the firewall; its tables are: ip host",
                },
            ]
        "#]]
        .assert_debug_eq(&*problems.borrow());
        for (chain, path) in [
            ("type nat hook prerouting priority -110; tcp dport 443 redirect to 1", "to the kubernetes Service"),
            ("type filter hook forward priority 0; tcp flags syn reject", "from one pod to another"),
            ("type filter hook output priority 0; tcp dport 8080 drop", "from the node to a pod"),
        ] {
            load(chain);
            until(path, || problems.borrow().iter().any(|problem| problem.message.contains(path))).await;
        }
        sh("nft delete table ip host");
        until("the problem is cleared", || problems.borrow().is_empty()).await;
        until("the test pods are gone", || !sh("ip link; ip route").contains("probe")).await;
    });
}

#[test]
fn the_address_watch_fires_for_addresses_and_default_routes() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let mut watch = AddressWatch::open().expect("open");
        sh("ip route add 198.51.100.0/24 dev uplink");
        timeout(Duration::from_millis(300), watch.changed()).await.expect_err("another route");
        for change in
            ["ip address add 192.0.2.1/24 dev uplink", "ip route add default dev uplink", "ip link set uplink down"]
        {
            sh(change);
            timeout(Duration::from_secs(20), watch.changed()).await.expect(change);
        }
    });
}
