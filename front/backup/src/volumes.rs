//! `corten volume ls`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use corten_api::local_volume::{REPORT_ANNOTATION, Report};
use corten_api::replication::{Replication, State};
use corten_api::well_known::{HOLLOW_NODE_LABEL, LOCAL_PATH_STATE_ANNOTATION, MOVING_FROM_ANNOTATION};
use corten_base::Timestamp;
use corten_cli::{Output, format_size, printable, table};
use corten_transfer::{Client, IMAGE_EXTENSION, SET_ASIDE};
use serde::Serialize;
use serde_json::Value;

use crate::cluster::{Cluster, NODES, VOLUMES};
use crate::json::{self, annotation, claim_of, label, name};
use crate::views::Volume;

#[derive(Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    /// `NAMESPACE/NAME`.
    claim: Option<String>,
    node: String,
    /// The name of the volume, or else of the directory or image.
    volume: String,
    state: String,
    used_bytes: Option<u64>,
    capacity: Option<String>,
    class: Option<String>,
    /// The number of snapshots of an image.
    snapshots: Option<usize>,
    /// The nodes with copies of a replicated volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<String>,
    /// The time of its latest complete copy on another machine.
    backup: Option<Timestamp>,
}

/// Prints the local volumes with their disk usage, and the directories that belong to none.
pub fn list_volumes(cluster: &Cluster, output: Output) -> anyhow::Result<()> {
    let record = cluster.backups()?;
    let mut used: BTreeMap<String, BTreeMap<String, u64>> = BTreeMap::new();
    for node in cluster.list(NODES)?.iter().filter(|node| label(node, HOLLOW_NODE_LABEL).is_empty()) {
        let list = |client: Client| client.volume_directories().with_context(|| format!("cannot list {}", name(node)));
        match cluster.connect(name(node)).and_then(list) {
            Ok(found) => {
                let sizes = found.into_iter().map(|dir| (dir.name, dir.usage.disk_bytes));
                used.insert(name(node).to_owned(), sizes.collect());
            }
            Err(error) => eprintln!("warning: {}", printable(&format!("{error:#}"))),
        }
    }
    let up = BTreeSet::from_iter(used.keys().cloned());
    let mut rows = Vec::new();
    for volume in cluster.list(VOLUMES)? {
        let Some(node) = json::data_node(&volume) else { continue };
        let file = format!("{}{}", name(&volume), json::image_bytes(&volume).map_or("", |_| IMAGE_EXTENSION));
        let copies = json::replication(&volume).filter(|record| record.copies().next().is_some());
        let mut found = copies.is_none().then(|| used.get_mut(node).map(|files| files.remove(&file))).flatten();
        for copy in copies.iter().flat_map(|record| record.copies().chain(&record.retired)) {
            let bytes = used.get_mut(&copy.node).map(|files| files.remove(&copy.file_name(name(&volume))));
            found = found.or(bytes.filter(|_| copy.node == node));
        }
        let replication = copies.as_ref().map(|record| record.state(|node| up.contains(node)));
        let report = report(&volume);
        let state = match found {
            None => "Unreachable",
            _ if json::hold(&volume).is_some() => "Held",
            _ if !annotation(&volume, MOVING_FROM_ANNOTATION).is_empty() => "Moving",
            Some(None) if annotation(&volume, LOCAL_PATH_STATE_ANNOTATION) != "pending" => "Lost",
            Some(Some(_)) if report.as_ref().is_some_and(|report| report.capacity == 0) => "Unavailable",
            _ => match replication {
                None | Some(State::Replicated) => json::phase(&volume),
                Some(state) => state.name(),
            },
        };
        rows.push(Row {
            claim: claim_of(&volume),
            node: node.to_owned(),
            volume: name(&volume).to_owned(),
            state: state.to_owned(),
            used_bytes: found.flatten(),
            capacity: Volume(&volume).capacity().map(str::to_owned),
            class: Volume(&volume).class().map(str::to_owned),
            snapshots: report.map(|report| report.snapshot_count()),
            replicas: copies.iter().flat_map(Replication::copies).map(|copy| copy.node.clone()).collect(),
            backup: record.off_machine.get(name(&volume)).copied(),
        });
    }
    rows.sort_by(|a, b| a.claim.cmp(&b.claim));
    for (node, (volume, bytes)) in used.iter().flat_map(|(node, all)| all.iter().map(move |found| (node, found))) {
        let state = if volume.contains(SET_ASIDE) { "Replaced" } else { "Orphaned" }.to_owned();
        let (node, volume) = (node.clone(), volume.clone());
        rows.push(Row { node, volume, state, used_bytes: Some(*bytes), ..Row::default() });
    }
    output.print(&rows, |rows| print(rows))
}

fn print(rows: &[Row]) {
    let cells = |row: Row| {
        let backup = row.backup.map(|time| format!("{time:.0}"));
        let cells = [
            row.claim,
            Some(row.node),
            row.used_bytes.map(format_size),
            row.capacity,
            Some(row.state),
            backup,
            Some(row.volume),
            row.class,
            row.snapshots.map(|count| count.to_string()),
            Some(row.replicas.join(",")).filter(|nodes| !nodes.is_empty()),
        ];
        cells.map(|cell| printable(cell.as_deref().unwrap_or("-")).into_owned())
    };
    let header = ["CLAIM", "NODE", "USED", "CAPACITY", "STATE", "BACKUP", "VOLUME", "CLASS", "SNAPSHOTS", "REPLICAS"];
    say!("{}", table(header, rows.iter().cloned().map(cells), 2));
}

pub(crate) fn report(volume: &Value) -> Option<Report> {
    serde_json::from_str(annotation(volume, REPORT_ANNOTATION)).ok()
}
