//! Node IPAM controller: allocates each node a pod CIDR from each of the cluster's CIDRs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::Node;
use corten_client::{Informer, Key, Next};
use ipnet::{IpAdd, IpNet};
use kube::ResourceExt;
use kube::api::Patch;
use parking_lot::Mutex;
use serde_json::json;

use crate::ClusterCidr;
use crate::context::{Context, Error};

/// The pod CIDRs of all nodes, sorted.
type Taken = Arc<Mutex<Vec<IpNet>>>;

pub(crate) async fn run(cx: Context) {
    let nodes = cx.informers.get::<Node>();
    let queue = cx.queue.clone();
    let families = cx.config.cluster_cidrs.len();
    let waiting = Mutex::new(BTreeSet::new());
    let taken = Taken::default();
    let tracked = Arc::clone(&taken);
    nodes.on_change(move |old, new| {
        let [before, after] = [old, new].map(|node| node.map(subnets).unwrap_or_default());
        if before != after {
            let mut taken = tracked.lock();
            for subnet in &before {
                if let Ok(at) = taken.binary_search(subnet) {
                    taken.remove(at);
                }
            }
            for subnet in &after {
                let at = taken.partition_point(|other| other < subnet);
                taken.insert(at, *subnet);
            }
        }
        let Some(key) = new.or(old).map(Key::from_object) else { return };
        let mut waiting = waiting.lock();
        if new.is_some() && after.len() < families {
            waiting.insert(key.clone());
            queue.add(key);
        } else {
            waiting.remove(&key);
        }
        // A deleted node frees its CIDRs.
        if new.is_none() {
            waiting.iter().for_each(|key| queue.add(key.clone()));
        }
    });
    nodes.synced().await;
    // A single worker, so that two nodes never get the same CIDR.
    cx.run_workers(1, move |cx, key| sync(cx, nodes.clone(), Arc::clone(&taken), key)).await;
}

fn subnets(node: &Node) -> Vec<IpNet> {
    let all = node.spec.iter().flat_map(|spec| match &spec.pod_cidrs {
        Some(all) if !all.is_empty() => all.as_slice(),
        _ => spec.pod_cidr.as_slice(),
    });
    all.filter_map(|text| text.parse().ok()).collect()
}

/// Returns a message that says what to do if one more node would lack a pod CIDR.
pub(crate) fn shortage(clusters: &[ClusterCidr], nodes: &[Arc<Node>]) -> Option<String> {
    let mut taken: Vec<IpNet> = nodes.iter().flat_map(|node| subnets(node)).collect();
    taken.sort_unstable();
    plan(clusters, Vec::new(), &taken).1
}

/// Adds the families that a node lacks to its pod CIDRs. Also returns a message if one of them is exhausted.
fn plan(clusters: &[ClusterCidr], mut subnets: Vec<IpNet>, taken: &[IpNet]) -> (Vec<IpNet>, Option<String>) {
    // Someone else has given the node an IPv6 CIDR first, and nothing can be put before it.
    if matches!(subnets.first(), Some(IpNet::V6(_))) {
        return (subnets, None);
    }
    for &ClusterCidr { cidr, node_mask_size } in clusters.iter().skip(subnets.len()) {
        // A pod has the same offset in both CIDRs, and the node's first one may be larger than those of new nodes.
        let host_bits = subnets.first().map_or(0, |first| first.max_prefix_len() - first.prefix_len());
        let size = node_mask_size.min(cidr.max_prefix_len() - host_bits);
        match first_free(cidr, size, taken) {
            Some(subnet) => subnets.push(subnet),
            None => return (subnets, Some(exhausted(cidr, size))),
        }
    }
    (subnets, None)
}

/// Returns the first free subnet with this prefix length. `taken` is sorted. Its subnets may have other lengths,
/// because the mask size can change during a cluster's lifetime.
fn first_free(cluster: IpNet, size: u8, taken: &[IpNet]) -> Option<IpNet> {
    let mut free = IpNet::new(cluster.network(), size).ok()?;
    for other in taken {
        if free.contains(other) || other.contains(&free) {
            let next: IpAddr = match free.broadcast().max(other.broadcast()) {
                IpAddr::V4(last) => last.saturating_add(1).into(),
                IpAddr::V6(last) => last.saturating_add(1).into(),
            };
            free = IpNet::new(next, size).ok()?;
        }
    }
    cluster.contains(&free).then_some(free)
}

fn exhausted(cluster: IpNet, size: u8) -> String {
    let option = if cluster.addr().is_ipv4() { "--node-cidr-mask-size" } else { "--node-cidr-mask-size-ipv6" };
    format!(
        "no pod CIDR available: {cluster} holds {} subnets of /{size}; delete a node, use smaller subnets for new \
         nodes (corten up {option}) or create a cluster with a larger --cluster-cidr",
        size.checked_sub(cluster.prefix_len()).map_or(0, |bits| 2_u128.saturating_pow(bits.into()))
    )
}

async fn sync(cx: Context, nodes: Informer<Node>, taken: Taken, key: Key) -> Result<Next, Error> {
    let Some(node) = nodes.by_key(&key) else { return Ok(Next::Wait) };
    let before = subnets(&node);
    let (ranges, shortage) = plan(&cx.config.cluster_cidrs, before.clone(), &taken.lock());
    if let Some(message) = shortage {
        tracing::error!(node = key.name, "{message}");
        cx.warning(&*node, "CIDRNotAvailable", message);
    }
    if ranges == before {
        return Ok(Next::Wait);
    }
    let spec = json!({"podCIDR": ranges.first(), "podCIDRs": ranges});
    let patch = Patch::Merge(json!({"metadata": {"uid": node.uid()}, "spec": spec}));
    cx.patch(&*node, patch).await?;
    Ok(Next::Wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> IpNet {
        text.parse().expect("a range")
    }

    #[test]
    fn no_two_nodes_share_a_range() {
        let mut taken = Vec::new();
        for expected in ["10.42.0.0/24", "10.42.1.0/24", "10.42.2.0/24", "10.42.3.0/24"] {
            let range = first_free(net("10.42.0.0/22"), 24, &taken).expect("one is left");
            assert_eq!(range, net(expected));
            taken.push(range);
        }
        assert_eq!(first_free(net("10.42.0.0/22"), 24, &taken), None);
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
            let taken: Vec<IpNet> = taken.into_iter().map(net).collect();
            assert_eq!(first_free(net("10.42.0.0/22"), size, &taken), expected.map(net));
        }
    }

    #[test]
    fn a_node_gets_the_families_that_it_lacks() {
        let nets = |text: &str| text.split_whitespace().map(net).collect::<Vec<_>>();
        for (case, size, has, taken, expected, is_short) in [
            ("new", 64, "", "10.42.0.0/24 fd00::/64", "10.42.1.0/24 fd00:0:0:1::/64", false),
            ("existing", 64, "10.42.7.0/24", "10.42.7.0/24", "10.42.7.0/24 fd00::/64", false),
            ("a larger IPv4 CIDR", 120, "10.42.0.0/22", "fd00::/120", "10.42.0.0/22 fd00::400/118", false),
            ("after a much larger subnet", 120, "", "fd00::/64", "10.42.0.0/24 fd00:0:0:1::/120", false),
            ("IPv6 is exhausted", 64, "", "fd00::/64 fd00:0:0:1::/64", "10.42.0.0/24", true),
            ("IPv6 came first", 64, "fd01::/64", "", "fd01::/64", false),
        ] {
            let clusters = [("10.42.0.0/16", 24), ("fd00::/63", size)]
                .map(|(cidr, node_mask_size)| ClusterCidr { cidr: net(cidr), node_mask_size });
            let (subnets, shortage) = plan(&clusters, nets(has), &nets(taken));
            assert_eq!((subnets, shortage.is_some()), (nets(expected), is_short), "{case}");
        }
    }
}
