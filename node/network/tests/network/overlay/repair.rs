//! The overlay survives restarts, is restored after changes by other programs, and is removed by `purge`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corten_network::Overlay;

use super::lan::{Lan, PORT, get, in_every_mode, wait};
use crate::common::dump_network_state;

in_every_mode!(damage_is_repaired);
fn damage_is_repaired(lan: &Lan) {
    let (a, b) = (lan.join(1), lan.join(2));
    a.wait_for(&b);
    let state = || {
        let rest = "nft --stateless list table ip corten-overlay 2>&1 || true
            ip -oneline link 2>/dev/null | grep -Eo 'corten-(vxlan|gw|wg).* mtu [0-9]+' || true
            ip rule; ip route show table all protocol 67 2>/dev/null | grep -E 'blackhole|table 67' || true
            cat /proc/sys/net/ipv4/conf/corten-vxlan/forwarding 2>&1 || true";
        a.overlay_state() + &a.sh(rest)
    };
    let intact = state();
    let link = match lan.mode {
        Overlay::Vxlan => "corten-vxlan",
        Overlay::HostGw => "corten-gw",
        Overlay::Wireguard => "corten-wg",
    };
    let common = [
        "nft flush ruleset",
        "nft flush table ip corten-overlay",
        "nft 'add table ip corten-overlay { flags dormant; }'",
        "nft 'add chain ip corten-overlay other { type filter hook forward priority 0; policy drop; }'",
        "ip route flush protocol 67",
        "ip route flush type blackhole",
        "ip route flush table 67 2>&1 || true",
        "ip rule flush protocol 67",
        "ip route replace 10.42.1.0/24 via 192.168.77.254",
        "ip route add 10.42.7.0/24 via 192.168.77.254 protocol 67",
        &format!("ip link delete {link}"),
        &format!("ip link set {link} down"),
        &format!("ip address flush dev {link}"),
        "ip link set uplink down; sleep 0.3; ip link set uplink up",
        "ip address flush dev uplink; sleep 0.3; ip address add 192.168.77.1/24 dev uplink",
    ];
    let tunnel = [
        "nft flush set ip corten-overlay peers",
        "nft add element ip corten-overlay peers { 192.168.77.254 }",
        "ip neighbour flush dev corten-vxlan nud permanent",
        "ip neighbour replace 10.42.1.1 dev corten-vxlan lladdr 02:00:00:00:00:01",
        "bridge fdb delete 0a:59:0a:2a:01:01 dev corten-vxlan",
        "bridge fdb replace 0a:59:0a:2a:01:01 dev corten-vxlan dst 192.168.77.254",
        "bridge fdb append 00:00:00:00:00:00 dev corten-vxlan dst 192.168.77.254",
        "ip link set corten-vxlan mtu 1300",
        "ip link set corten-vxlan address 02:00:00:00:00:01",
        "echo 0 >/proc/sys/net/ipv4/conf/corten-vxlan/forwarding",
    ];
    for damage in common.into_iter().chain(tunnel.into_iter().filter(|_| lan.mode == Overlay::Vxlan)) {
        a.sh(damage);
        wait(damage, || state() == intact);
        a.wait_for(&b);
    }
    lan.check_paths(&a, &b);
    a.wait_for_problems(&[]);
}

in_every_mode!(restarts_cause_no_gap_and_purge_leaves_nothing);
fn restarts_cause_no_gap_and_purge_leaves_nothing(lan: &Lan) {
    let a = lan.host(1);
    let pristine = a.block_on(dump_network_state());
    let (mut a, b) = (a.joined(), lan.join(2));
    a.wait_for(&b);
    let index = "ip -oneline link 2>/dev/null | grep -Eo '^[0-9]+: corten-(vxlan|gw|wg)'";
    let before = (a.overlay_state(), a.sh(index));

    let (client, target, done) = (a.namespace().clone(), b.pods[0].address, Arc::new(AtomicBool::new(false)));
    let (pod, stop) = (b.pods[0].namespace.clone(), Arc::clone(&done));
    let requests = std::thread::spawn(move || {
        let mut count = 0;
        while count == 0 || !stop.load(Ordering::Relaxed) {
            assert_eq!(get(&client, (target, PORT)), "n2-0 10.42.0.1");
            assert_eq!(get(&pod, ([10, 42, 0, 2].into(), PORT)), format!("n1-0 {target}"));
            std::thread::sleep(std::time::Duration::from_millis(1));
            count += 1;
        }
    });
    a.stop();
    a.start_without_api();
    // The repair of this route shows that the loops are running.
    a.sh("ip route delete 10.43.0.0/16");
    wait("the route is back", || a.sh("ip route").contains("10.43.0.0/16"));
    assert_eq!((a.overlay_state(), a.sh(index)), before, "without the API");
    a.stop();
    a.start();
    assert_eq!((a.overlay_state(), a.sh(index)), before);
    done.store(true, Ordering::Relaxed);
    requests.join().expect("no request fails");

    a.purge();
    assert_eq!(a.block_on(dump_network_state()), pristine);
    assert_eq!(a.overlay_state(), "");
}

#[test]
fn the_connectivity_probe_uses_no_address_of_a_node() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let a = lan.host(1);
    // Counts the probe's connections by source and destination.
    a.sh(
        "nft 'table ip seen { set pairs { type ipv4_addr . ipv4_addr; flags dynamic; }
        chain c { type filter hook forward priority 0; iifname corten-probe0 add @pairs { ip saddr . ip daddr }; }; }'",
    );
    lan.api.apply(super::lan::not_ready(super::lan::node("n2", "192.168.77.2", "10.42.255.0/24")));
    let a = a.joined();
    assert_eq!(a.problems(), []);
    let seen = a.sh("nft list set ip seen pairs");
    assert!(seen.contains("elements = { 10.42.0.0 . 10.42.255.255 }"), "{seen}");
}
