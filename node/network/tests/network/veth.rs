//! Tests of pod veth pairs against the real kernel.

use std::path::Path;
use std::time::Instant;

use corten_network::{Network, purge};
use rtnetlink::LinkVeth;

use crate::common::echo::{request_tcp, serve_tcp};
use crate::common::{Machine, NODE, OUTSIDE, POD_RANGE, Pod, config, link_names, routing};

#[test]
fn pods_reach_each_other_the_node_and_the_outside() {
    let Some(machine) = Machine::new() else { return };
    machine.outside.run(|| serve_tcp("outside", 80));
    machine.run(|| async {
        let network = Network::open(config()).await.expect("open");
        network.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        let (a, b) = (Pod::attach(&network, "uid-a").await, Pod::attach(&network, "uid-b").await);
        serve_tcp("node", 80);
        b.namespace.run(|| serve_tcp("b", 80));
        let to_b = (b.address, 80);
        assert_eq!(a.namespace.run(move || request_tcp(to_b)).expect("pod to pod"), format!("b {}", a.address));
        assert_eq!(request_tcp(to_b).expect("node to pod"), format!("b {NODE}"));
        assert_eq!(a.namespace.run(|| request_tcp((NODE, 80))).expect("pod to node"), format!("node {}", a.address));
        assert_eq!(a.namespace.run(|| request_tcp((OUTSIDE, 80))).expect("pod to outside"), format!("outside {NODE}"));
        let lo = a.address;
        a.namespace.run(move || serve_tcp("a", 81));
        assert_eq!(a.namespace.run(move || request_tcp((lo, 81))).expect("pod to itself"), format!("a {lo}"));
    });
}

#[test]
fn a_new_process_recovers_links_and_addresses() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let first = Network::open(config()).await.expect("open");
        first.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        let (a, b) = (Pod::attach(&first, "uid-a").await, Pod::attach(&first, "uid-b").await);
        b.namespace.run(|| serve_tcp("b", 80));
        drop(first);

        let second = Network::open(config()).await.expect("open again");
        let again = second.attach(&a.uid, a.namespace.path()).await.expect("attach again");
        assert_eq!(again, [a.address], "the address is recovered without a pod CIDR");
        let to_b = (b.address, 80);
        a.namespace.run(move || request_tcp(to_b)).expect("pod to pod");
        second.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        let c = Pod::attach(&second, "uid-c").await;
        assert!(c.address != a.address && c.address != b.address);

        let retained = b.uid.clone();
        second.retain(move |uid| uid == retained).await.expect("retain");
        second.detach("uid-a").await.expect("detach is idempotent");
        assert_eq!(link_names().await.len(), 4, "lo, the uplink, the DNS link and one pod");
        request_tcp(to_b).expect("the pod that stays is untouched");
        let d = Pod::attach(&second, "uid-d").await;
        assert!(d.address > c.address, "addresses are not reused at once");

        // A pod that moved into a new namespace keeps its address.
        let moved = Pod::attach(&second, "uid-b").await;
        assert_eq!(moved.address, b.address);
        moved.namespace.run(|| serve_tcp("moved", 80));
        assert_eq!(request_tcp(to_b).expect("node to pod"), format!("moved {NODE}"));

        // Connections to unallocated pod IPs fail immediately.
        assert_eq!(request_tcp((c.address, 80)).expect_err("no pod").kind(), std::io::ErrorKind::HostUnreachable);

        // As after a reboot, no link shows which addresses were in use.
        second.retain(|_| false).await.expect("retain");
        drop(second);
        let third = Network::open(config()).await.expect("open again");
        third.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        assert!(Pod::attach(&third, "uid-e").await.address > d.address);
    });
}

#[test]
fn retain_attributes_a_partly_created_link_to_its_pod() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let network = Network::open(config()).await.expect("open");
        network.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        // Half of `attach`: the pod has an address and the link has its name, but the alias is not set yet.
        network.attach("a", Path::new("/nonexistent")).await.expect_err("it has no namespace");
        let half = LinkVeth::new("cortenme3dadsj4", "far");
        routing().link().add(half.build()).execute().await.expect("a pair of links");
        let exists = async || link_names().await.iter().any(|name| name == "cortenme3dadsj4");
        network.retain(|pod| pod == "a").await.expect("retain");
        assert!(exists().await, "the link of a retained pod stays");
        network.retain(|pod| pod != "a").await.expect("retain");
        assert!(!exists().await, "the link of any other pod is removed");
    });
}

#[test]
fn purge_leaves_nothing() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        purge().await.expect("purge of an empty namespace");
        let before = crate::common::dump_network_state().await;
        let network = Network::open(config()).await.expect("open");
        network.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        let _pod = Pod::attach(&network, "uid-a").await;
        let during = crate::common::dump_network_state().await;
        assert_ne!(before, during);
        assert!(during.contains("table corten"), "{during}");
        purge().await.expect("purge");
        assert_eq!(crate::common::dump_network_state().await, before);
        purge().await.expect("purge again");
    });
}

#[test]
fn concurrently_attached_pods_get_distinct_addresses() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let network = Network::open(config()).await.expect("open");
        network.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        let spaces: Vec<_> = (0..50).filter_map(|_| crate::common::Namespace::new()).collect();
        let mut times = [Vec::new(), Vec::new()];
        for (n, space) in spaces.iter().enumerate() {
            let start = Instant::now();
            network.attach(&format!("uid-{n}"), space.path()).await.expect("attach");
            times[0].push(start.elapsed());
        }
        for n in 0..spaces.len() {
            let start = Instant::now();
            network.detach(&format!("uid-{n}")).await.expect("detach");
            times[1].push(start.elapsed());
        }
        let pods: Vec<_> = (0..spaces.len()).map(|n| format!("again-{n}")).collect();
        let start = Instant::now();
        let attach = pods.iter().zip(&spaces).map(|(pod, space)| network.attach(pod, space.path()));
        let addresses = futures::future::try_join_all(attach).await.expect("attach all");
        println!("attach {} at once: {:?}", pods.len(), start.elapsed());
        assert_eq!(addresses.into_iter().flatten().collect::<std::collections::HashSet<_>>().len(), pods.len());
        let start = Instant::now();
        futures::future::try_join_all(pods.iter().map(|pod| network.detach(pod))).await.expect("detach all");
        println!("detach {} at once: {:?}", pods.len(), start.elapsed());
        for (what, times) in ["attach", "detach"].iter().zip(&mut times) {
            times.sort();
            println!("{what}: median {:?}, min {:?}, max {:?}", times[25], times[0], times[49]);
        }
    });
}
