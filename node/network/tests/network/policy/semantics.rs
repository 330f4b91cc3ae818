//! The connections that policies allow.

use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, ipproto, recv, sendto, socket, sockopt};
use serde_json::json;

use super::fixture::{SILENCE, app, has_table, namespace, pod, policy, run, web_accepts_clients};
use crate::common::api::{service, slice};
use crate::common::shell::sh;
use crate::common::{NODE, OUTSIDE, config, until};

#[test]
fn ingress_follows_selectors_and_blocks() {
    run(|mut world| async move {
        for (name, app) in [("web", "web"), ("client", "client"), ("plain", "plain"), ("other/guest", "client")] {
            world.local(pod(name, app)).await;
        }
        let mut far = world.remote(pod("far", "client"));
        let mut on_host = pod("on-host", "client");
        on_host["spec"] = json!({ "nodeName": "another", "hostNetwork": true, "containers": [] });
        on_host["status"] = json!({ "podIP": world.address("out").to_string() });
        world.api.apply(on_host);
        world.api.apply(web_accepts_clients());
        let table = "
                    web web:80/udp plain out node
            client  y   y          y     y   y
            far     y   y          y     -   y
            node    y   y          y     y   y
            plain   .   .          y     y   y
            guest   .   .          y     y   y
            out     .   .          y     -   y
            web     y   y          y     y   y";
        world.expect(table).await;

        let teams = json!({ "matchExpressions": [{ "key": "team", "operator": "Exists" }] });
        let block = json!({ "cidr": "0.0.0.0/0", "except": ["10.0.0.0/8", "192.168.77.3/32"] });
        let ingress = json!([
            { "from": [{ "namespaceSelector": teams, "podSelector": app("client") }], "ports": [{ "port": 81 }] },
            { "from": [{ "ipBlock": block }, { "ipBlock": { "cidr": "::/0" } }], "ports": [{ "port": 5000 }] },
        ]);
        world.api.apply(policy("more", app("web"), json!({ "ingress": ingress })));
        world.api.apply(namespace("other", json!({ "team": "blue" })));
        far["status"]["phase"] = json!("Succeeded");
        world.api.apply(far);
        let table = "
                    web web:81 web:81/udp web:5000
            client  y   y      y          y
            far     .   .      .          .
            plain   .   .      .          .
            guest   .   y      .          .
            out     .   .      .          y";
        world.expect(table).await;

        world.api.apply(pod("plain", "client"));
        world.api.apply(pod("client", "plain"));
        world.api.apply(namespace("other", json!({})));
        world.expect("web:81 \n plain y \n client . \n guest .").await;
        world.api.apply(pod("web", "plain"));
        world.expect("web \n client y \n out y").await;
    });
}

#[test]
fn ports_match_by_range_and_by_the_destination_pods_names() {
    run(|mut world| async move {
        let named = |name, kind: &str, port| {
            let mut pod = pod(name, "web");
            let ports = json!([{ "name": "http", "containerPort": port }]);
            pod["spec"][kind] = json!([{ "name": "c", "restartPolicy": "Always", "ports": ports }]);
            pod
        };
        world.local(named("one", "containers", 80)).await;
        world.local(named("two", "initContainers", 81)).await;
        world.remote(named("far", "containers", 5001));
        world.local(pod("client", "client")).await;
        let ports = json!([{ "port": "http" }, { "protocol": "UDP", "port": 81, "endPort": 5000 }]);
        let ingress = policy("ingress", app("web"), json!({ "ingress": [{ "ports": ports }] }));
        world.api.apply(ingress.clone());
        let table = "
                    one one:81 two two:81 one:80/udp one:81/udp one:1023/udp one:5000/udp one:5001/udp one:1023
            client  y   .      .   y      .          y          y            y            .            .";
        world.expect(table).await;

        let ports = json!([{ "port": "http" }, { "protocol": "UDP" }]);
        world.api.apply(policy("egress", app("client"), json!({ "egress": [{ "ports": ports }] })));
        world.api.delete(&ingress);
        let table = "
                    one one:81 two two:81 far far:5001 out out:80/udp one:5001/udp
            client  y   .      .   y      .   y        .   y          y";
        world.expect(table).await;
        for format in ["", "--json"] {
            let listing = sh(&format!("nft {format} list table ip corten-policy"));
            assert!(listing.contains("egress-profiles") && !listing.contains("invalid"), "{listing}");
        }
    });
}

#[test]
fn egress_applies_to_the_endpoint_of_a_service_and_to_the_node() {
    run(|mut world| async move {
        for name in ["client", "web", "plain"] {
            world.local(pod(name, name)).await;
        }
        world.remote(pod("far", "web"));
        for (number, name) in (20..).zip(["client", "web", "plain", "node"]) {
            world.api.apply(service(name, &format!("10.43.0.{number}"), 80, json!({})));
            world.api.apply(slice(name, "TCP", 81, &[(&world.address(name).to_string(), true)]));
        }
        let header = "10.43.0.20 10.43.0.21 10.43.0.22 10.43.0.23 web:81 far:81 web node out";
        let row = |cells| format!("{header} \n client {cells}");
        world.expect(&row("y y y y y y y y y")).await;
        let to_web = json!({ "to": [{ "podSelector": app("web") }], "ports": [{ "port": 81 }] });
        let services = json!({ "to": [{ "ipBlock": { "cidr": "10.43.0.0/16" } }] });
        world.api.apply(policy("client", app("client"), json!({ "ingress": [], "egress": [to_web, services] })));
        world.expect(&row("y y . . y y . . .")).await;
        world.expect("client \n node y \n web .").await;

        let to_node = json!({ "to": [{ "ipBlock": { "cidr": format!("{NODE}/32") } }], "ports": [{ "port": 81 }] });
        world.api.apply(policy("node", app("client"), json!({ "egress": [to_node] })));
        world.expect(&row("y y . y y y . . .")).await;
        // Both ends have to allow a connection.
        world.api.apply(policy("web", app("web"), json!({ "ingress": [] })));
        world.expect(&row("y . . y . y . . .")).await;
    });
}

#[test]
fn ingress_sees_the_client_of_a_node_port_before_masquerading() {
    run(|mut world| async move {
        world.local(pod("web", "web")).await;
        world.local(pod("plain", "plain")).await;
        let spec = json!({ "type": "NodePort", "ports": [{ "port": 80, "nodePort": 30080 }] });
        world.api.apply(service("web", "10.43.0.20", 80, spec));
        world.api.apply(slice("web", "TCP", 81, &[(&world.address("web").to_string(), true)]));
        world.expect("node:30080 \n out y \n plain y \n node y").await;
        let from = json!([{ "ipBlock": { "cidr": format!("{}/32", world.address("out")) } }]);
        world.api.apply(policy("web", app("web"), json!({ "ingress": [{ "from": from, "ports": [{ "port": 81 }] }] })));
        world.expect("node:30080 \n out y \n plain . \n node y").await;
    });
}

#[test]
fn dns_server_counts_as_the_kube_dns_pod() {
    run(|mut world| async move {
        let system = json!({ "matchLabels": { "kubernetes.io/metadata.name": "kube-system" } });
        let server =
            json!([{ "namespaceSelector": system, "podSelector": { "matchLabels": { "k8s-app": "kube-dns" } } }]);
        let (udp, tcp) = (json!({ "port": 53, "protocol": "UDP" }), json!({ "port": 53 }));
        let mut table = "dns:53/udp dns:53 dns:80".to_owned();
        for (name, egress, cells) in [
            ("anywhere", json!([{ "ports": [udp, tcp] }]), "y y ."),
            ("selector", json!([{ "to": server, "ports": [udp] }]), "y . ."),
            ("named", json!([{ "to": server, "ports": [{ "port": "dns-tcp" }] }]), ". y ."),
            ("all-pods", json!([{ "to": [{ "namespaceSelector": {} }] }]), "y y ."),
            ("block", json!([{ "to": [{ "ipBlock": { "cidr": "10.43.0.10/32" } }], "ports": [udp] }]), "y . ."),
            ("own-namespace", json!([{ "to": [{ "podSelector": {} }] }]), ". . ."),
            ("other-ports", json!([{ "ports": [{ "port": 80, "endPort": 2000 }] }]), ". . y"),
            ("nothing", json!([]), ". . ."),
        ] {
            world.api.apply(policy(name, app(name), json!({ "egress": egress })));
            world.local(pod(name, name)).await;
            table += &format!("\n {name} {cells}");
        }
        world.local(pod("plain", "plain")).await;
        world.expect(&format!("{table} \n plain y y y")).await;
    });
}

/// Uses raw sockets, because the kernel may lack SCTP.
#[test]
fn sctp_is_matched_by_port() {
    run(|mut world| async move {
        world.local(pod("web", "web")).await;
        world.local(pod("client", "client")).await;
        let ingress = json!([{ "ports": [{ "protocol": "SCTP", "port": 81 }] }]);
        world.api.apply(policy("web", app("web"), json!({ "ingress": ingress })));
        until("the table exists", has_table).await;
        world.expect("web:81 \n client .").await;
        let open = || socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::SCTP)).expect("a raw socket");
        let (server, client) = (world.host("web").run(open), world.host("client").run(open));
        let arrives = |port: u8, timeout| {
            let packet = [0, 9, 0, port, 0, 0, 0, 0, 0, 0, 0, 0];
            sendto(&client, &packet, SendFlags::empty(), &SocketAddr::from((world.address("web"), 0))).expect("send");
            sockopt::set_socket_timeout(&server, sockopt::Timeout::Recv, Some(timeout)).expect("a timeout");
            recv(&server, &mut [0; 64][..], RecvFlags::empty()).is_ok()
        };
        assert_eq!([arrives(81, Duration::from_secs(10)), arrives(80, SILENCE)], [true, false]);
    });
}

#[test]
fn packets_with_another_pods_source_are_dropped() {
    run(|mut world| async move {
        for name in ["web", "client", "plain"] {
            world.local(pod(name, name)).await;
        }
        world.remote(pod("far", "client"));
        let bind = |address: Ipv4Addr| move || UdpSocket::bind((address, 7000)).expect("bind");
        let (server, to) = (world.host("web").run(bind(Ipv4Addr::UNSPECIFIED)), (world.address("web"), 7000));
        sh("for setting in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 > $setting; done");
        let senders = ["client", "far"].map(|name| {
            let address = world.address(name);
            world.host("plain").run(move || sh(&format!("ip address add {address}/32 dev lo")));
            world.host("plain").run(bind(address))
        });
        let arrives = |sender: &UdpSocket, timeout| {
            sender.send_to(b"?", to).expect("send");
            server.set_read_timeout(Some(timeout)).expect("a timeout");
            server.recv(&mut [0; 8]).is_ok()
        };
        assert!(senders.iter().all(|sender| arrives(sender, Duration::from_secs(10))), "without policies");
        world.api.apply(web_accepts_clients());
        until("the table exists", has_table).await;
        world.expect("web \n client y \n far y \n plain .").await;
        assert!(!senders.iter().any(|sender| arrives(sender, SILENCE)));
    });
}

#[test]
fn the_ingress_proxy_cannot_bypass_a_policy_through_an_address_that_it_does_not_know() {
    run(|mut world| async move {
        world.local(pod("web", "web")).await;
        let address = world.address("web");
        world.api.apply(service("web", "10.43.0.20", 80, json!({ "ports": [{ "port": 80, "nodePort": 30080 }] })));
        world.api.apply(slice("web", "TCP", 80, &[(&address.to_string(), true)]));
        // From an additional ServiceCIDR.
        let additional = (Ipv4Addr::new(10, 99, 0, 20), 80);
        world.api.apply(service("other", &additional.0.to_string(), 80, json!({})));
        world.api.apply(slice("other", "TCP", 80, &[(&address.to_string(), true)]));
        sh(&format!("ip route add 10.99.0.0/16 via {OUTSIDE}"));
        let connects = |user: u32, to: (Ipv4Addr, u16)| {
            let attempt = std::thread::spawn(move || {
                rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(user)).expect("a user");
                TcpStream::connect_timeout(&to.into(), SILENCE).is_ok()
            });
            attempt.join().expect("a result")
        };
        let proxy = config().ingress_user;
        until("the node port is open", || connects(proxy, (NODE, 30080)) && connects(proxy, additional)).await;
        world.api.apply(web_accepts_clients());
        until("the policy applies", || !connects(proxy, (NODE, 30080))).await;
        assert!(!connects(proxy, additional));
        assert!(connects(0, (NODE, 30080)) && connects(0, additional), "other processes of the node are admitted");
        assert!(connects(proxy, (address, 80)), "as a backend");
        assert!(connects(proxy, (Ipv4Addr::new(10, 43, 0, 20), 80)), "as an authentication service");
    });
}
