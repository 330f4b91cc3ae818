//! Node IPAM controller: allocates each node a pod CIDR from the cluster CIDR.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::api::core::v1::Node;
use corten_client::{Api, Informer, Key, Next, Writes, reference};
use ipnet::Ipv4Net;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Error, ignore_not_found};

/// The pod CIDRs of all nodes, sorted.
type Taken = Arc<Mutex<Vec<Ipv4Net>>>;

pub(crate) async fn run(cx: Context) {
    let nodes = cx.informers.get::<Node>();
    let queue = cx.queue.clone();
    let waiting = Mutex::new(BTreeSet::new());
    let taken = Taken::default();
    let tracked = Arc::clone(&taken);
    nodes.on_change(move |old, new| {
        let [before, after] = [old, new].map(|node| subnet(node?));
        if before != after {
            let mut taken = tracked.lock();
            if let Some(Ok(at)) = before.map(|subnet| taken.binary_search(&subnet)) {
                taken.remove(at);
            }
            if let Some(subnet) = after {
                let at = taken.partition_point(|other| *other < subnet);
                taken.insert(at, subnet);
            }
        }
        let Some(key) = new.or(old).map(Key::from_object) else { return };
        let mut waiting = waiting.lock();
        if new.is_some_and(|node| pod_cidr(node).is_none()) {
            waiting.insert(key.clone());
            queue.add(key);
        } else {
            waiting.remove(&key);
        }
        // A deleted node frees its CIDR.
        if new.is_none() {
            waiting.iter().for_each(|key| queue.add(key.clone()));
        }
    });
    nodes.synced().await;
    // A single worker, so that two nodes never get the same CIDR.
    cx.run_workers(1, move |cx, key| sync(cx, nodes.clone(), Arc::clone(&taken), key)).await;
}

fn pod_cidr(node: &Node) -> Option<&str> {
    node.spec.as_ref()?.pod_cidr.as_deref().filter(|range| !range.is_empty())
}

/// Returns the first free subnet with this prefix length. Allocated subnets may have other lengths, because the mask
/// size can change during a cluster's lifetime.
fn plan(cluster: Ipv4Net, size: u8, mut taken: Vec<Ipv4Net>) -> Option<Ipv4Net> {
    taken.sort_unstable();
    let mut free = cluster.subnets(size).ok()?;
    let mut first = free.next()?;
    for other in taken {
        while first.contains(&other) || other.contains(&first) {
            first = free.next()?;
        }
    }
    Some(first)
}

/// Returns the pod CIDR for one more node, or a message that says what to do without one.
pub(crate) fn next_cidr(cluster: Ipv4Net, size: u8, nodes: &[Arc<Node>]) -> Result<Ipv4Net, String> {
    allocate(cluster, size, nodes.iter().filter_map(|node| subnet(node)).collect())
}

fn subnet(node: &Node) -> Option<Ipv4Net> {
    pod_cidr(node)?.parse().ok()
}

fn allocate(cluster: Ipv4Net, size: u8, taken: Vec<Ipv4Net>) -> Result<Ipv4Net, String> {
    plan(cluster, size, taken).ok_or_else(|| {
        format!(
            "no pod CIDR available: {cluster} holds {} subnets of /{size}; delete a node, use smaller subnets for new \
             nodes (corten up --node-cidr-mask-size) or create a cluster with a larger --cluster-cidr",
            cluster.subnets(size).map_or(0, Iterator::count)
        )
    })
}

async fn sync(cx: Context, nodes: Informer<Node>, taken: Taken, key: Key) -> Result<Next, Error> {
    let Some(node) = nodes.by_key(&key).filter(|node| pod_cidr(node).is_none()) else { return Ok(Next::Wait) };
    let taken = taken.lock().clone();
    let range = match allocate(cx.config.cluster_cidr, cx.config.node_cidr_mask_size, taken) {
        Ok(range) => range,
        Err(message) => {
            tracing::error!(node = key.name, "{message}");
            cx.recorder.warning(&cx.config.clock, reference(&*node), "CIDRNotAvailable", message);
            return Ok(Next::Wait);
        }
    };
    let patch = Patch::Merge(json!({"metadata": {"uid": node.uid()}, "spec": {"podCIDR": range, "podCIDRs": [range]}}));
    let mut writes = Writes::default();
    let patched = Api::<Node>::all(cx.client.clone()).patch(&key.name, &PatchParams::default(), &patch).await;
    ignore_not_found(patched)?.iter().for_each(|node| writes.record(&nodes, node));
    writes.wait_for_caches().await;
    Ok(Next::Wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> Ipv4Net {
        text.parse().expect("a range")
    }

    #[test]
    fn no_two_nodes_share_a_range() {
        let mut taken = Vec::new();
        for expected in ["10.42.0.0/24", "10.42.1.0/24", "10.42.2.0/24", "10.42.3.0/24"] {
            let range = plan(net("10.42.0.0/22"), 24, taken.clone()).expect("one is left");
            assert_eq!(range, net(expected));
            taken.insert(0, range);
        }
        assert_eq!(plan(net("10.42.0.0/22"), 24, taken), None);
    }

    #[test]
    fn allocation_avoids_ranges_of_other_sizes() {
        for (size, taken, expected) in [
            (26, vec!["10.42.0.0/24", "10.42.1.64/26"], Some("10.42.1.0/26")),
            (26, vec!["10.42.0.0/24", "10.42.1.0/26"], Some("10.42.1.64/26")),
            (24, vec!["10.42.0.64/26", "10.42.0.192/26", "10.42.1.0/28", "192.0.2.0/24"], Some("10.42.2.0/24")),
            (24, vec!["10.42.0.0/23", "10.42.2.0/26", "10.42.3.128/25"], None),
            (16, vec![], None),
        ] {
            let taken = taken.into_iter().map(net).collect();
            assert_eq!(plan(net("10.42.0.0/22"), size, taken), expected.map(net));
        }
    }
}
