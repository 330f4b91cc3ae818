//! Traffic between nodes through real firewalls.

use corten_network::Overlay;
use expect_test::expect;

use super::lan::{Host, Lan, PORT, get, in_every_mode, node, not_ready, run, wait};
use crate::common::echo::serve_tcp;
use crate::firewalls::{install_firewalls, start_firewalld};

const KUBELET: u16 = 10250;
const API: u16 = 6443;

/// A host with the firewall programs, and with servers on the ports of the kubelet and the API.
fn host(lan: &Lan) -> Host {
    let host = lan.host_with(1, install_firewalls);
    host.namespace().run(|| [KUBELET, API].map(|port| serve_tcp("host", port)));
    host
}

/// Asserts that the cluster's traffic passes the firewall of `a`, and nothing else.
fn check(lan: &Lan, a: &Host, b: &Host) {
    let kubelet = (a.address(), KUBELET);
    wait("the kubelet port is open to nodes", || get(b.namespace(), kubelet) == format!("host {}", b.address()));
    a.wait_for(b);
    b.wait_for(a);
    lan.check_paths(a, b);
    lan.check_paths(b, a);
    assert_eq!(get(b.namespace(), (a.gateway(), API)), format!("host {}", b.gateway()), "the path of peer checks");
    run(&lan.switch, &format!("ip route replace 10.42.0.0/24 via {}", a.address()));
    let closed =
        [(b.namespace(), (a.address(), API)), (&lan.switch, kubelet), (&lan.switch, (a.pods[0].address, PORT))];
    for (from, to) in closed {
        let response = get(from, to);
        assert!(response.contains("timed out") || response.contains("os error"), "{to:?}: {response}");
    }
    a.wait_for_problems(&[]);
}

fn node_at_another_site() -> serde_json::Value {
    let mut node = not_ready(node("home", "198.51.100.9", "10.42.9.0/24"));
    node["metadata"]["labels"]["corten.dev/site"] = "home".into();
    node["metadata"]["annotations"]["corten.dev/wireguard-key"] = format!("{}A=", "B".repeat(42)).into();
    node
}

/// Runs the life of a cluster behind a firewall. Returns the rules for other nodes.
fn life_cycle(lan: &Lan, load: &str, list: &str) -> String {
    let a = host(lan);
    a.sh(load);
    let pristine = a.sh(list);
    let mut a = a.joined();
    let alone = a.sh(list);
    let b = lan.join(2);
    check(lan, &a, &b);
    let rules = a.sh(list);

    let third = not_ready(node("n3", "192.168.77.3", "10.42.2.0/24"));
    lan.api.apply(third.clone());
    wait("the third node has rules", || a.sh(list).contains("192.168.77.3"));
    lan.api.delete(&third);
    let sorted = |text: String| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let has_rules = |host: &Host| sorted(host.sh(list)) == sorted(rules.clone());
    wait("the third node's rules are gone", || has_rules(&a));
    if lan.mode == Overlay::Wireguard {
        let remote = node_at_another_site();
        lan.api.apply(remote.clone());
        wait("the port is open to any address", || a.sh(list).contains("0.0.0.0:4789/udp"));
        b.wait_for(&a);
        lan.api.delete(&remote);
        wait("the port is closed again", || has_rules(&a));
    }
    a.sh(load);
    wait("the rules are back after a reload", || has_rules(&a));

    a.stop();
    a.start_without_api();
    a.sh(&format!("ip route delete {}", a.pods[0].address));
    b.wait_for(&a);
    assert!(has_rules(&a), "the rules stay while the nodes are unknown");
    a.stop();
    a.start();
    lan.api.delete(&b.node());
    wait("only the rules of a single node are left", || a.sh(list) == alone);
    lan.api.apply(b.node());
    wait("the rules are back", || has_rules(&a));
    a.purge();
    assert_eq!(a.sh(list), pristine);
    let added = rules.lines().filter(|line| !alone.lines().any(|known| known == *line));
    added.map(|line| format!("{}\n", line.trim())).collect()
}

fn iptables(lan: &Lan, program: &str) {
    let established = "-m conntrack --ctstate ESTABLISHED -j ACCEPT";
    let load = format!(
        "printf '%s\\n' '*filter' ':INPUT DROP' ':FORWARD DROP' ':OUTPUT DROP' '-A OUTPUT {established}' \\
            '-A OUTPUT -o lo -j ACCEPT' COMMIT | {program}-restore --wait"
    );
    let rules = life_cycle(lan, &load, &format!("{program} --wait -S"));
    match lan.mode {
        Overlay::Vxlan | Overlay::Wireguard => expect![[r#"
            -A INPUT -s 192.168.77.2/32 -p udp -m udp --dport 4789 -m comment --comment "corten: from node 192.168.77.2:4789/udp" -j ACCEPT
            -A INPUT -s 192.168.77.2/32 -p tcp -m tcp --dport 10250 -m comment --comment "corten: from node 192.168.77.2:10250/tcp" -j ACCEPT
            -A OUTPUT -d 192.168.77.2/32 -p udp -m udp --dport 4789 -m comment --comment "corten: to node 192.168.77.2:4789/udp" -j ACCEPT
            -A OUTPUT -d 192.168.77.2/32 -p tcp -m tcp --dport 10250 -m comment --comment "corten: to node 192.168.77.2:10250/tcp" -j ACCEPT
        "#]],
        Overlay::HostGw => expect![[r#"
            -A INPUT -s 10.42.0.0/16 -d 10.42.0.0/16 -m comment --comment "corten: remote pods to the node 10.42.0.0/16" -j ACCEPT
            -A INPUT -s 10.42.0.0/16 -m conntrack --ctstate RELATED,ESTABLISHED -m comment --comment "corten: replies of remote pods to the node 10.42.0.0/16" -j ACCEPT
            -A INPUT -s 192.168.77.2/32 -p tcp -m tcp --dport 10250 -m comment --comment "corten: from node 192.168.77.2:10250/tcp" -j ACCEPT
            -A FORWARD -s 10.42.0.0/16 -d 10.42.0.0/16 -m comment --comment "corten: from remote pods 10.42.0.0/16" -j ACCEPT
            -A FORWARD -s 10.42.0.0/16 -m conntrack --ctstate RELATED,ESTABLISHED -m comment --comment "corten: replies of remote pods 10.42.0.0/16" -j ACCEPT
            -A FORWARD -d 10.42.0.0/16 -m conntrack --ctstate DNAT -m comment --comment "corten: services to remote pods 10.42.0.0/16" -j ACCEPT
            -A OUTPUT -d 10.42.0.0/16 -m comment --comment "corten: the node to remote pods 10.42.0.0/16" -j ACCEPT
            -A OUTPUT -d 192.168.77.2/32 -p tcp -m tcp --dport 10250 -m comment --comment "corten: to node 192.168.77.2:10250/tcp" -j ACCEPT
        "#]],
    }
    .assert_eq(&rules);
}

in_every_mode!(iptables_nft);
fn iptables_nft(lan: &Lan) {
    iptables(lan, "iptables-nft");
}

in_every_mode!(iptables_legacy);
fn iptables_legacy(lan: &Lan) {
    iptables(lan, "iptables-legacy");
}

const NATIVE: &str = "nft 'add table inet office; delete table inet office; table inet office {
    chain incoming { type filter hook input priority 0; ct state established accept; iif lo accept; log; drop; }
    chain routed { type filter hook forward priority 0; policy drop; }
}'";

in_every_mode!(native_tables);
fn native_tables(lan: &Lan) {
    let rules = life_cycle(lan, NATIVE, "nft --stateless list table inet office");
    match lan.mode {
        Overlay::Vxlan | Overlay::Wireguard => expect![[r#"
            ip saddr 192.168.77.2 udp dport 4789 counter accept comment "corten: from node 192.168.77.2:4789/udp"
            ip saddr 192.168.77.2 tcp dport 10250 counter accept comment "corten: from node 192.168.77.2:10250/tcp"
        "#]],
        Overlay::HostGw => expect![[r#"
            ip saddr 10.42.0.0/16 ip daddr 10.42.0.0/16 counter accept comment "corten: remote pods to the node 10.42.0.0/16"
            ip saddr 10.42.0.0/16 ct state established,related counter accept comment "corten: replies of remote pods to the node 10.42.0.0/16"
            ip saddr 192.168.77.2 tcp dport 10250 counter accept comment "corten: from node 192.168.77.2:10250/tcp"
            ip saddr 10.42.0.0/16 ip daddr 10.42.0.0/16 counter accept comment "corten: from remote pods 10.42.0.0/16"
            ip saddr 10.42.0.0/16 ct state established,related counter accept comment "corten: replies of remote pods 10.42.0.0/16"
            ip daddr 10.42.0.0/16 ct status dnat counter accept comment "corten: services to remote pods 10.42.0.0/16"
        "#]],
    }
    .assert_eq(&rules);
}

in_every_mode!(ufw_enabled_later);
fn ufw_enabled_later(lan: &Lan) {
    let (a, b) = (host(lan).joined(), lan.join(2));
    a.sh("ufw --force enable");
    wait("the rules are added", || a.sh("iptables -S").contains("from node"));
    check(lan, &a, &b);
}

in_every_mode!(firewalld_with_a_locked_table);
fn firewalld_with_a_locked_table(lan: &Lan) {
    let a = host(lan);
    let _daemons = a.block_on(start_firewalld("yes"));
    // firewalld keeps the empty chains of a zone that is no longer in use.
    let list = "nft --stateless list table inet firewalld | grep -E 'accept|drop|reject'";
    let pristine = a.sh(list);
    let (mut a, b) = (a.joined(), lan.join(2));
    let has_rules = |a: &Host| {
        let rules = a.sh(list);
        rules.contains("dport 10250") && (lan.mode != Overlay::HostGw || rules.contains("10.42.0.0/16"))
    };
    wait("the rules are added", || has_rules(&a));
    check(lan, &a, &b);
    a.sh("firewall-cmd --reload");
    wait("the rules are back", || has_rules(&a));
    if lan.mode == Overlay::Wireguard {
        lan.api.apply(node_at_another_site());
        wait("the port is open to any address", || a.sh("firewall-cmd --list-rich-rules").contains("0.0.0.0/0"));
    }
    b.wait_for(&a);
    a.purge();
    assert_eq!(a.sh(list), pristine);
}

#[test]
fn the_opt_out_reports_commands_for_direct_routes() {
    let Some(lan) = Lan::new(Overlay::HostGw) else { return };
    let mut a = host(&lan);
    a.config.manage_firewall = false;
    a.sh(NATIVE);
    let b = lan.join(2);
    let a = a.joined();
    wait("the report covers remote pods", || a.problems().iter().any(|it| it.remedy.contains("10.42.0.0/16")));
    assert!(!a.sh("nft list table inet office").contains("corten"));
    a.sh(a.problems()[0].remedy.split_once(": ").expect("commands").1);
    a.wait_for_problems(&[]);
    lan.check_paths(&a, &b);
    lan.check_paths(&b, &a);
}
