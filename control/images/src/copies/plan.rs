//! Decides which node copies which image, and which import of a tag is the latest. Pure.

use std::collections::BTreeMap;

use corten_admin_api::images::{HeldImage, ImageCopy, Inventory};
use sha2::{Digest, Sha256};

/// Copies that a node is given at a time.
const MAX_COPIES_PER_NODE: usize = 16;
const MAX_SOURCES: usize = 4;

/// A Ready node.
pub(super) struct Candidate<'a> {
    pub(super) name: &'a str,
    pub(super) inventory: &'a Inventory,
    pub(super) has_disk_pressure: bool,
    /// Whether its disk is one of the registry's.
    pub(super) is_server: bool,
}

/// The images of the registry that workloads name.
#[derive(Default)]
pub(super) struct InRegistry {
    /// Their full names by digest.
    pub(super) names: Vec<String>,
    /// The number of servers, each of which keeps one of their copies.
    pub(super) servers: usize,
}

/// A node, and an image that it has.
type Claim<'a> = (&'a str, &'a HeldImage);

/// Returns the copies, by node, that bring each image which `is_wanted` accepts by its key, and each one that is
/// `pushed`, to `count` nodes.
pub(super) fn copies(
    nodes: &[Candidate<'_>],
    is_wanted: impl Fn(&str) -> bool,
    pushed: &InRegistry,
    count: usize,
) -> BTreeMap<String, Vec<ImageCopy>> {
    // Tags sort first, because a copy by tag also serves the digest.
    let mut claims: BTreeMap<(bool, &str, &str), Vec<Claim<'_>>> = BTreeMap::new();
    for node in nodes {
        for image in &node.inventory.images {
            for key in image.keys().into_iter().filter(|key| is_wanted(key)) {
                claims.entry((key != image.name, key, &image.architecture)).or_default().push((node.name, image));
            }
        }
    }
    let mut plan: BTreeMap<String, Vec<ImageCopy>> = BTreeMap::new();
    for ((is_digest, key, architecture), claims) in claims {
        let Some((_, latest)) = claims.iter().max_by_key(|(_, image)| (image.time, &image.digest)) else { continue };
        let name = if is_digest { format!("{}@{key}", repository(&latest.name)) } else { latest.name.clone() };
        let mut copy = ImageCopy { name, digest: latest.digest.clone(), time: latest.time, sources: Vec::new() };
        let mut holders: Vec<&str> =
            claims.iter().filter(|(_, image)| copy.is_met_by(image)).map(|(node, _)| *node).collect();
        holders.dedup();
        copy.sources = holders.iter().take(MAX_SOURCES).map(|node| (*node).to_owned()).collect();
        if is_digest {
            let receivers = plan.iter().filter(|(_, copies)| copies.iter().any(|planned| planned.digest == key));
            let receivers: Vec<_> =
                receivers.filter_map(|(name, _)| nodes.iter().find(|node| node.name == name)).collect();
            holders.extend(receivers.into_iter().map(|node| node.name));
            holders.sort_unstable();
            holders.dedup();
        }
        let can_run = |node: &Candidate<'_>| node.inventory.architecture.as_deref() == Some(architecture);
        for node in targets(nodes, &holders, &copy.digest, can_run, count.saturating_sub(holders.len())) {
            plan.entry(node.to_owned()).or_default().push(copy.clone());
        }
    }
    for (name, digest) in pushed.names.iter().filter_map(|name| Some((name, name.split_once('@')?.1))) {
        let copy = ImageCopy { name: name.clone(), digest: digest.to_owned(), time: 0, sources: Vec::new() };
        let has_it = |node: &&Candidate<'_>| node.inventory.images.iter().any(|image| copy.is_met_by(image));
        let holders: Vec<_> =
            nodes.iter().filter(|node| !node.is_server).filter(has_it).map(|node| node.name).collect();
        // A node finds out itself whether the image is for its architecture.
        let is_worker = |node: &Candidate<'_>| !node.is_server && node.inventory.architecture.is_some();
        for node in targets(nodes, &holders, digest, is_worker, count.saturating_sub(pushed.servers + holders.len())) {
            plan.entry(node.to_owned()).or_default().push(copy.clone());
        }
    }
    plan.values_mut().for_each(|copies| copies.truncate(MAX_COPIES_PER_NODE));
    plan
}

/// Chooses nodes for `missing` more copies: those that have the content under another name, then by rendezvous hashing.
fn targets<'a>(
    nodes: &[Candidate<'a>],
    holders: &[&str],
    digest: &str,
    is_suitable: impl Fn(&Candidate<'_>) -> bool,
    missing: usize,
) -> Vec<&'a str> {
    if missing == 0 {
        return Vec::new();
    }
    let can_copy = |node: &&Candidate<'_>| {
        is_suitable(node)
            && !node.has_disk_pressure
            && !node.inventory.failed.contains(digest)
            && !holders.contains(&node.name)
    };
    let mut candidates: Vec<_> = nodes.iter().filter(can_copy).collect();
    candidates.sort_by_cached_key(|node| {
        let lacks_content = node.inventory.images.iter().all(|image| image.digest != digest);
        (lacks_content, Sha256::digest(format!("{digest} {}", node.name)))
    });
    candidates.into_iter().take(missing).map(|node| node.name).collect()
}

/// Removes the tag or the digest from a full name.
fn repository(name: &str) -> &str {
    name.split_once('@').or_else(|| name.rsplit_once(':')).map_or(name, |(repository, _)| repository)
}

/// Raises the time of a pending import above those of the tag's other images. `known` has all recorded images,
/// `own` those of the reporting node, and `floor` is the time in the tag's own record.
pub(super) fn assign_time<'a>(
    image: &HeldImage,
    own: &[HeldImage],
    known: impl Iterator<Item = &'a HeldImage>,
    floor: u64,
) -> u64 {
    // A report is repeated if its response was lost, or the node's disk is full.
    let is_same = |other: &&HeldImage| other.name == image.name && other.pending_time == image.pending_time;
    if let Some(recorded) = own.iter().find(is_same) {
        return recorded.time;
    }
    let latest = known.filter(|other| other.name == image.name).map(|other| (other.time, &other.digest)).max();
    let earliest = match latest {
        Some((time, digest)) if time >= floor && *digest == image.digest => time,
        latest => latest.map_or(0, |(time, _)| time).max(floor).saturating_add(1),
    };
    image.time.max(earliest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `NAME=DIGEST/TIME`.
    fn image(text: &str) -> HeldImage {
        let (name, rest) = text.split_once('=').unwrap();
        let (digest, time) = rest.split_once('/').unwrap();
        let architecture = "amd64".to_owned();
        HeldImage {
            name: name.into(),
            digest: digest.into(),
            architecture,
            time: time.parse().unwrap(),
            pending_time: None,
        }
    }

    /// Each node is its name, followed by images and the words `arm`, `unshared`, `full`, `failed` and `server`. A wanted
    /// name with a digest is in the registry.
    fn check(nodes: &[&str], wanted: &[&str], count: usize, expected: &[&str]) {
        let inventory = |node: &&str| Inventory {
            architecture: (!node.contains("unshared"))
                .then_some(if node.contains("arm") { "arm64" } else { "amd64" }.to_owned()),
            images: node.split(' ').filter(|word| word.contains('=')).map(image).collect(),
            failed: node.contains("failed").then(|| "d1".to_owned()).into_iter().collect(),
        };
        let inventories: Vec<_> = nodes.iter().map(inventory).collect();
        let candidates = nodes.iter().zip(&inventories).map(|(node, inventory)| Candidate {
            name: &node[..1],
            inventory,
            has_disk_pressure: node.contains("full"),
            is_server: node.contains("server"),
        });
        let pushed = InRegistry {
            names: wanted.iter().filter(|name| name.contains('@')).map(|name| (*name).to_owned()).collect(),
            servers: nodes.iter().filter(|node| node.contains("server")).count(),
        };
        let plan = copies(&candidates.collect::<Vec<_>>(), |key| wanted.contains(&key), &pushed, count);
        let lines = plan.iter().flat_map(|(node, copies)| {
            copies.iter().map(move |copy| format!("{node} copies {} from {}", copy.name, copy.sources.join(",")))
        });
        assert_eq!(lines.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn only_named_images_with_too_few_holders_are_copied() {
        let nodes = ["a app:1=d1/1 other:1=d2/1 both:1=d3/1", "b both:1=d3/1"];
        check(&nodes, &["app:1", "both:1", "absent:1"], 2, &["b copies app:1 from a"]);
        check(&nodes, &["app:1"], 1, &[]);
        check(&["a app:1=d1/1", "b", "c"], &["app:1"], 5, &["b copies app:1 from a", "c copies app:1 from a"]);
    }

    #[test]
    fn nodes_that_cannot_keep_a_copy_are_passed_over() {
        let nodes = ["a app:1=d1/1", "b arm", "c unshared", "d full", "e failed", "f"];
        check(&nodes, &["app:1"], 9, &["f copies app:1 from a"]);
    }

    #[test]
    fn workers_keep_the_copies_of_a_pushed_image_for_which_there_are_no_servers() {
        check(&["a server app@d1=d1/0", "b failed", "c arm"], &["app@d1"], 2, &["c copies app@d1 from "]);
        check(&["a server", "b", "c app@d1=platform/0"], &["app@d1"], 2, &[]);
        check(&["a server", "b server", "c"], &["app@d1"], 2, &[]);
        check(&["a server", "b server", "c", "d unshared"], &["app@d1"], 4, &["c copies app@d1 from "]);
    }

    #[test]
    fn only_the_latest_import_of_a_tag_counts() {
        // Without a, the import on c would outrank the same image on b.
        check(&["a app:1=d1/3", "b app:1=d1/1", "c app:1=d2/2"], &["app:1"], 2, &["b copies app:1 from a"]);
    }

    #[test]
    fn a_digest_is_copied_unless_a_tag_brings_it() {
        let nodes = ["a host:5/app:1=d2/2 host:5/app@d1=d1/1", "b"];
        let expected = ["b copies host:5/app:1 from a", "b copies host:5/app@d1 from a"];
        check(&nodes, &["host:5/app:1", "d1", "d2"], 2, &expected);
        check(&nodes, &["d2"], 2, &["b copies host:5/app@d2 from a"]);
        check(&["a app@index=d1/1", "b app:1=d1/1"], &["index", "d1"], 2, &["b copies app@index from a"]);
    }

    #[test]
    fn the_import_that_is_recorded_last_wins_whatever_its_clock_says() {
        let pending = HeldImage { pending_time: Some(10), ..image("app:1=new/10") };
        let assign = |known: &[&str], floor| {
            let known: Vec<_> = known.iter().copied().map(image).collect();
            assign_time(&pending, &[], known.iter(), floor)
        };
        assert_eq!(assign(&["app:1=old/90", "other:1=old/500"], 0), 91);
        assert_eq!(assign(&["app:1=old/5"], 0), 10);
        assert_eq!(assign(&["app:1=new/90"], 90), 90, "the same image needs no new copies");
        assert_eq!(assign(&["app:1=new/50"], 90), 91, "the latest import was lost");
        let recorded = [HeldImage { time: 91, ..pending.clone() }];
        assert_eq!(assign_time(&pending, &recorded, [image("app:1=later/92")].iter(), 92), 91, "a repeated report");
    }
}
