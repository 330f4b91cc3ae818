//! Host firewalls that drop IPv6 by default.

use super::{CLIENT, addresses, check_paths, configure, get, ip, join};
use crate::common::echo::serve_tcp;
use crate::firewalls::{install_firewalls, start_firewalld};
use crate::overlay::lan::{Host, Lan, PORT, in_every_mode, run, wait};

/// Asserts that the cluster's traffic passes the firewall of the first host, and nothing else.
fn check_firewall<T>(lan: &Lan, families: &str, load: impl FnOnce(&Host) -> T, list: &str) {
    let mut a = lan.host_with(1, install_firewalls);
    configure(lan, &mut a, families);
    a.namespace().run(|| serve_tcp("host", 9000));
    let _firewall = load(&a);
    let pristine = a.sh(list);
    let (mut a, b) = (a.joined(), join(lan, 2, families));
    for (from, to) in [(&a, &b), (&b, &a)] {
        for (pod, gateway) in addresses(to, 2).into_iter().zip(addresses(from, 1)) {
            wait("the rules are in place", || get(from.namespace(), pod, PORT).ends_with(&format!(" {gateway}")));
        }
    }
    check_paths(lan, &a, &b);
    check_paths(lan, &b, &a);
    lan.switch.run(|| serve_tcp("outside", 9000));
    assert_eq!(get(&a.pods[0].namespace, ip(CLIENT[1]), 9000), "outside fd77::1");
    run(&lan.switch, "ip route add fd00:42::/64 via fd77::1");
    for (address, port) in [(ip("fd77::1"), 9000), (addresses(&a, 2)[1], PORT)] {
        assert!(!get(&lan.switch, address, port).contains(' '), "{address} is open");
    }
    a.wait_for_problems(&[]);
    a.purge();
    assert_eq!(a.sh(list), pristine);
}

fn ip6tables(lan: &Lan, program: &str) {
    let load = format!(
        "printf '%s\\n' '*filter' ':INPUT DROP' ':FORWARD DROP' '-A INPUT -p ipv6-icmp -j ACCEPT' '-A INPUT -i lo -j ACCEPT' \\
            '-A INPUT -s fd00:9::/32 -j ACCEPT' '-A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT' COMMIT | {program}-restore --wait"
    );
    check_firewall(lan, "64", |host| host.sh(&load), &format!("{program} --wait -S"));
}

in_every_mode!(firewall_of_ip6tables_nft);
fn firewall_of_ip6tables_nft(lan: &Lan) {
    ip6tables(lan, "ip6tables-nft");
}

in_every_mode!(firewall_of_ip6tables_legacy);
fn firewall_of_ip6tables_legacy(lan: &Lan) {
    ip6tables(lan, "ip6tables-legacy");
}

in_every_mode!(firewall_that_accepts_only_ipv4);
fn firewall_that_accepts_only_ipv4(lan: &Lan) {
    let rules = "meta nfproto ipv4 accept; ip6 nexthdr icmpv6 accept; ct state established accept; iifname lo accept";
    let chain = |hook| format!("chain {hook} {{ type filter hook {hook} priority 0; policy drop; {rules}; }};");
    let load = format!("nft 'table inet host {{ {} {} }}'", chain("input"), chain("forward"));
    check_firewall(lan, "6", |host| host.sh(&load), "nft list table inet host");
}

in_every_mode!(firewall_of_firewalld);
fn firewall_of_firewalld(lan: &Lan) {
    check_firewall(lan, "64", |host| host.block_on(start_firewalld("yes")), "firewall-cmd --list-all-zones");
}
