//! Clusters with IPv4 and IPv6. Host N can have `fd77::N`.

mod firewalls;
mod hosts;
mod rules;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use corten_network::Overlay;
use serde_json::{Value, json};

use super::lan::{Host, Lan, NODE_PORT, PORT, in_every_mode, run, wait};
use crate::common::Namespace;
use crate::common::api::{service, slice};
use crate::common::echo::{read_from, request_udp, serve_tcp, serve_udp};

const WEB: [&str; 2] = ["10.43.0.20", "fd00:43::20"];
const CLIENT: [&str; 2] = ["192.168.77.254", "fd77::fe"];

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Gives a host that runs nothing the cluster's IPv6 ranges, and addresses of these families: `4`, `6`, `46` or `64`.
fn configure(lan: &Lan, host: &mut Host, families: &str) {
    run(&lan.switch, &format!("ip address replace {}/64 dev lan nodad", CLIENT[1]));
    let ipv4 = host.address();
    let ipv6 = ip(&format!("fd77::{}", ipv4.octets()[3]));
    if families.contains('6') {
        host.sh(&format!("ip address add {ipv6}/64 dev uplink nodad"));
    }
    if !families.contains('4') {
        host.sh("ip -4 address flush dev uplink");
    }
    let mut addresses = families.chars().map(|family| if family == '4' { ipv4.into() } else { ipv6 });
    host.config.node_ip = addresses.next().expect("a family");
    host.config.second_ip = addresses.next();
    host.config.cluster_ranges.push((ip("fd00:42::"), 56));
    host.config.service_ranges.push((ip("fd00:43::"), 112));
}

fn join(lan: &Lan, number: u8, families: &str) -> Host {
    let mut host = lan.host(number);
    configure(lan, &mut host, families);
    host.joined()
}

/// The gateway addresses of a host, or with an offset of 2 those of its first pod.
fn addresses(host: &Host, offset: u8) -> Vec<IpAddr> {
    let nth = |(network, _)| match network {
        IpAddr::V4(network) => IpAddr::V4((network.to_bits() + u32::from(offset)).into()),
        IpAddr::V6(network) => IpAddr::V6((network.to_bits() + u128::from(offset)).into()),
    };
    host.ranges().into_iter().map(nth).collect()
}

fn node_addresses(host: &Host) -> impl Iterator<Item = IpAddr> + use<> {
    [host.config.node_ip].into_iter().chain(host.config.second_ip)
}

fn get(from: &Namespace, address: IpAddr, port: u16) -> String {
    from.run(move || read_from(SocketAddr::new(address, port)).unwrap_or_else(|error| format!("{:?}", error.kind())))
}

fn get_udp(from: &Namespace, address: IpAddr, port: u16) -> String {
    let local = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let request = move || request_udp(&UdpSocket::bind(local)?, (address, port));
    from.run(request).unwrap_or_else(|error| format!("{:?}", error.kind()))
}

/// The Service `web`, with both cluster IPs and a node port.
fn web(mut spec: Value) -> Value {
    spec["clusterIPs"] = json!(WEB);
    spec["type"] = json!("LoadBalancer");
    spec["ports"] = json!([{ "port": 80, "nodePort": NODE_PORT }]);
    service("web", WEB[0], 80, spec)
}

/// Makes the first pod of each host an endpoint of `web`.
fn serve_from(lan: &Lan, hosts: &[&Host]) {
    for (index, family) in ["IPv4", "IPv6"].into_iter().enumerate() {
        let mut slice = slice("web", "TCP", PORT, &[]);
        slice["metadata"]["name"] = json!(family);
        slice["addressType"] = json!(family);
        let endpoint =
            |host: &&Host| json!({ "addresses": [addresses(host, 2)[index]], "nodeName": host.config.node_name });
        slice["endpoints"] = hosts.iter().map(endpoint).collect();
        lan.api.apply(slice);
    }
}

/// Asserts every kind of traffic from one node to the pod of another in both families, and the source that it sees.
fn check_paths(lan: &Lan, from: &Host, to: &Host) {
    lan.api.apply(web(json!({})));
    serve_from(lan, &[to]);
    let client = &from.pods[0].namespace;
    for (index, pod) in addresses(to, 2).into_iter().enumerate() {
        let [from_pod, from_node] = [2, 1].map(|it| format!("{} {}", to.pods[0].uid, addresses(from, it)[index]));
        wait(&format!("{} has the response {from_pod}", WEB[index]), || get(client, ip(WEB[index]), 80) == from_pod);
        assert_eq!(get(client, pod, PORT), from_pod, "pod to pod");
        assert_eq!(get(from.namespace(), pod, PORT), from_node, "node to pod");
        assert_eq!(get(from.namespace(), ip(WEB[index]), 80), from_node, "node to cluster IP");
        for node in node_addresses(from).filter(|node| node.is_ipv4() == pod.is_ipv4()) {
            assert_eq!(get(from.namespace(), node, NODE_PORT), from_node, "node to node port");
            assert_eq!(get(&lan.switch, node, NODE_PORT), from_node, "outside to node port");
        }
        let hairpin = || get(&to.pods[0].namespace, ip(WEB[index]), 80).starts_with(&to.pods[0].uid);
        wait("a pod reaches itself through the Service", hairpin);
        assert!(get(to.namespace(), pod, PORT).starts_with(&to.pods[0].uid), "node to its own pod");
    }
}

/// Asserts that a pod reaches the addresses of another node.
fn check_node_addresses(from: &Host, to: &Host, port: u16) {
    to.namespace().run(move || [serve_tcp, serve_udp].map(|serve| serve("host", port)));
    for address in node_addresses(to) {
        for get in [get, get_udp] {
            let response = get(&from.pods[0].namespace, address, port);
            assert!(response.starts_with("host "), "{} to {address}: {response}", from.pods[0].uid);
        }
    }
}

fn check_cluster(lan: &Lan, families: [&str; 2]) -> [Host; 2] {
    let hosts = [1, 2].map(|number| join(lan, number, families[usize::from(number - 1)]));
    for (from, to) in [(0, 1), (1, 0)] {
        check_paths(lan, &hosts[from], &hosts[to]);
        check_node_addresses(&hosts[from], &hosts[to], 9000);
    }
    hosts.iter().for_each(|host| drop(host.wait_for_problems(&[])));
    hosts
}

in_every_mode!(both_families_reach_remote_pods_and_leave_with_the_address_of_the_node);
fn both_families_reach_remote_pods_and_leave_with_the_address_of_the_node(lan: &Lan) {
    let [mut a, _b] = check_cluster(lan, ["46", "46"]);
    lan.switch.run(|| serve_tcp("outside", 9000));
    for (outside, node) in CLIENT.into_iter().zip(node_addresses(&a)) {
        assert_eq!(get(&a.pods[0].namespace, ip(outside), 9000), format!("outside {node}"));
        assert_eq!(get(a.namespace(), ip(outside), 9000), format!("outside {node}"));
    }
    assert_eq!(get(&a.pods[0].namespace, ip("fd00:42:0:1::77"), PORT), "NetworkUnreachable");
    assert_eq!(get(&a.pods[0].namespace, ip("fd00:43::99"), 80), "ConnectionRefused");
    a.sh("nft list ruleset");
    a.purge();
    let left = a.sh("ip -6 address; ip -6 route show table all; ip -6 rule; nft list tables");
    assert!(!["corten", "fd00:4", "lookup 67"].iter().any(|it| left.contains(it)), "{left}");
}

// Only the sender may fragment an IPv6 packet, yet the nodes reassemble it to translate its addresses.
in_every_mode!(fragments_pass_a_service_in_both_directions);
fn fragments_pass_a_service_in_both_directions(lan: &Lan) {
    let [a, b] = [1, 2].map(|number| join(lan, number, "46"));
    let server = b.pods[0].namespace.run(|| UdpSocket::bind("[::]:7001")).expect("bind");
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok((length, from)) = server.recv_from(&mut buffer) {
            let _ = server.send_to(&buffer[..length], from);
        }
    });
    let ports = json!([{ "port": 80, "protocol": "UDP", "nodePort": NODE_PORT }]);
    lan.api.apply(service("echo", WEB[1], 80, json!({ "type": "NodePort", "ports": ports })));
    let mut slice = slice("echo", "UDP", 7001, &[(&addresses(&b, 2)[1].to_string(), true)]);
    slice["addressType"] = json!("IPv6");
    lan.api.apply(slice);
    let (cluster_ip, node_port) = ((ip(WEB[1]), 80), (ip("fd77::1"), NODE_PORT));
    let pod = &a.pods[0].namespace;
    let paths = [(pod, cluster_ip), (pod, node_port), (a.namespace(), cluster_ip), (&lan.switch, node_port)];
    for (number, (client, target)) in paths.into_iter().enumerate() {
        let socket = client.run(|| UdpSocket::bind("[::]:0")).expect("bind");
        socket.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
        for size in [1, 1452, 2000, 20_000] {
            // The datagram that causes an ICMP error is lost.
            wait(&format!("{size} bytes return on path {number}"), || {
                socket.send_to(&vec![0; size], target).is_ok()
                    && socket.recv(&mut vec![0; 1 << 16]).is_ok_and(|length| length == size)
            });
        }
    }
}

in_every_mode!(nodes_with_only_ipv6_carry_both_families);
fn nodes_with_only_ipv6_carry_both_families(lan: &Lan) {
    let [a, b] = check_cluster(lan, ["6", "6"]);
    super::traffic::transfer(&a.pods[0].namespace, &b.pods[0].namespace, b.pods[0].address, 1 << 20);

    // Pods reach a server at its gateway address, also on the server itself.
    a.namespace().run(|| serve_tcp("api", 6443));
    let mut endpoints = slice("kubernetes", "TCP", 6443, &[("fd77::1", true)]);
    endpoints["addressType"] = json!("IPv6");
    for mut object in [service("kubernetes", "10.43.0.1", 443, json!({})), endpoints] {
        object["metadata"]["namespace"] = json!("default");
        lan.api.apply(object);
    }
    for client in [a.namespace(), &a.pods[0].namespace, b.namespace(), &b.pods[0].namespace] {
        wait("the API responds", || get(client, ip("10.43.0.1"), 443).starts_with("api "));
    }
}

#[test]
fn tunnels_carry_ipv6_between_nodes_that_lack_it() {
    for lan in [Overlay::Vxlan, Overlay::Wireguard].into_iter().filter_map(Lan::new) {
        check_cluster(&lan, ["4", "46"]);
    }
}

#[test]
fn wireguard_relays_between_nodes_without_a_common_family() {
    let Some(lan) = Lan::new(Overlay::Wireguard) else { return };
    let hosts = [(1, "46"), (2, "4"), (3, "6")].map(|(number, families)| join(&lan, number, families));
    let mut server = hosts[0].node();
    server["metadata"]["labels"] = json!({ "node-role.kubernetes.io/control-plane": "" });
    lan.api.apply(server);
    for (port, (from, to)) in (9000..).zip([(2, 0), (0, 2), (1, 2), (2, 1)]) {
        check_paths(&lan, &hosts[from], &hosts[to]);
        check_node_addresses(&hosts[from], &hosts[to], port);
    }
    hosts.iter().for_each(|host| drop(host.wait_for_problems(&[])));
}

in_every_mode!(running_pods_gain_ipv6_and_lose_it_again);
fn running_pods_gain_ipv6_and_lose_it_again(lan: &Lan) {
    // As a VPN's link, this leaves less than the minimum of IPv6 for a tunnel.
    let mut hosts =
        [1, 2].map(|it| lan.host_with(it, |machine| drop(run(&machine.node, "ip link set uplink mtu 1280"))).joined());
    hosts[0].wait_for(&hosts[1]);
    for host in &mut hosts {
        host.stop();
        configure(lan, host, "46");
        lan.api.apply(host.node());
        host.start();
        host.adopt_pods();
    }
    let [a, b] = &mut hosts;
    check_paths(lan, a, b);
    super::traffic::transfer(&a.pods[0].namespace, &b.pods[0].namespace, addresses(b, 2)[1], 1 << 20);
    a.wait_for_problems(&[]);

    a.stop();
    a.config.cluster_ranges.truncate(1);
    a.config.service_ranges.truncate(1);
    a.config.second_ip = None;
    a.start();
    a.wait_for(b);
    let left = a.sh("ip -6 address; ip -6 route show table all; ip -6 rule; nft list tables");
    assert!(!["ip6 corten", "fd00:4", "lookup 67"].iter().any(|it| left.contains(it)), "{left}");
}
