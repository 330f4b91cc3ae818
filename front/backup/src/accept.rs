//! `corten volume accept`.

use anyhow::{Context, ensure};
use corten_api::replication::{ANNOTATION, Replication};

use crate::cluster::{Cluster, NODES, VOLUMES};
use crate::json::{self, claim_of, has_condition, name};

/// Declares the data on `node` the current one of a replicated or a held claim. `confirm` gets what that means, and fails to prevent it.
pub fn accept_copy(
    cluster: &Cluster,
    claim: &str,
    node: &str,
    is_forced: bool,
    confirm: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let volumes = cluster.list(VOLUMES)?;
    let volume = volumes.iter().find(|it| claim_of(it).as_deref() == Some(claim) && json::phase(it) == "Bound");
    let nodes = cluster.list(NODES)?;
    let find_up = |wanted: &str| nodes.iter().find(|node| name(node) == wanted && has_condition(node, "Ready"));
    if let Some(held) = volume.filter(|volume| json::hold(volume).is_some()) {
        let node = find_up(node).with_context(|| format!("{node:?} is not a Ready node"))?;
        return crate::adopt::adopt_data(cluster, held, node, &nodes, confirm);
    }
    let (volume, seen) = volume.and_then(|volume| Some((volume, json::replication(volume)?))).with_context(|| {
        format!(
            "{claim:?} is not a claim with a replicated or held volume: pass NAMESPACE/NAME from `corten volume ls`"
        )
    })?;
    let is_up = |wanted: &str| find_up(wanted).is_some();
    let index = check(&seen, node, is_up, is_forced)?;
    confirm(&format!("Whatever was written to {claim} after the copy on {node} was last current will be lost."))?;

    let mut record = seen.clone();
    record.accept(index);
    let current = cluster.get(&format!("{VOLUMES}/{}", name(volume)))?.context("the volume is gone")?;
    ensure!(json::replication(&current) == Some(seen), "the volume's state has changed: look at it again");
    let set = |volume: &mut serde_json::Value| json::set_annotation(volume, ANNOTATION, record.next());
    let written = json::replication(&cluster.update(&current, set)?);
    ensure!(
        written.is_some_and(|record| record.holder == Some(index)),
        "the volume's state has changed: look at it again"
    );
    say!("The copy on {node} is now the current one.");
    Ok(())
}

/// Returns the index of the node's copy.
fn check(record: &Replication, node: &str, is_up: impl Fn(&str) -> bool, is_forced: bool) -> anyhow::Result<usize> {
    let nodes = Vec::from_iter(record.copies().map(|replica| &*replica.node)).join(" and ");
    let index = record.position(node).with_context(|| format!("{node:?} has no copy: they are on {nodes}"))?;
    ensure!(is_up(node), "the node {node} is not Ready");
    ensure!(record.holder != Some(index), "the copy on {node} is the current one already");
    if let Some(current) = record.copies().find(|replica| replica.current && is_up(&replica.node)) {
        ensure!(
            is_forced,
            "the copy on {} is current, and its node is Ready: add --force if it is missing or its disk has failed",
            current.node
        );
    }
    ensure!(
        is_forced || record.replicas[index].as_ref().is_some_and(|replica| replica.complete),
        "the copy on {node} was catching up, so its file system may be damaged: restore a backup, or add --force"
    );
    Ok(index)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_copy_is_accepted_only_if_it_is_whole_and_no_better_one_is_up() {
        let refusal = |complete: bool, node: &str, up: &str, is_forced: bool| {
            let replicas = json!([{"node": "a", "current": true}, {"node": "b", "complete": complete}]);
            let record = Replication::parse(&json!({"holder": 0, "replicas": replicas}).to_string()).unwrap();
            check(&record, node, |node| up.contains(node), is_forced)
                .err()
                .map(|why| why.to_string())
                .unwrap_or_default()
        };
        assert_eq!([refusal(true, "b", "b", false), refusal(false, "b", "ab", true)], ["", ""]);
        assert!(refusal(true, "b", "ab", false).contains("the copy on a is current"));
        assert!(refusal(false, "b", "b", false).contains("may be damaged"));
        assert!(refusal(true, "b", "", true).contains("not Ready"));
        assert!(refusal(true, "a", "a", true).contains("already"));
        assert!(refusal(true, "c", "c", true).contains("they are on a and b"));
    }
}
