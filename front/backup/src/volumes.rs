//! `corten volume ls` and `move`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use corten_api::well_known::{HOLLOW_NODE_LABEL, HOSTNAME_LABEL, LOCAL_PATH_STATE_ANNOTATION, MOVING_FROM_ANNOTATION};
use corten_base::Timestamp;
use corten_cli::{Output, format_size, printable};
use corten_transfer::{CHUNK_BYTES, Client, Item, Listed, Pass, Place, SET_ASIDE};
use serde::Serialize;
use serde_json::{Value, json};

use crate::cluster::{Cluster, NODES, VOLUMES};
use crate::json::{self, annotation, has_condition, label, name, namespace, text};
use crate::progress::Progress;
use crate::workloads;

/// Time after its pods are gone in which a volume's last writer must exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    /// `NAMESPACE/NAME`.
    claim: Option<String>,
    node: String,
    /// The name of the directory.
    volume: String,
    state: String,
    used_bytes: Option<u64>,
    capacity: Option<String>,
    /// The time of its latest complete copy on another machine.
    backup: Option<Timestamp>,
}

/// Prints the local volumes with their disk usage, and the directories that belong to none.
pub fn list_volumes(cluster: &Cluster, output: Output) -> anyhow::Result<()> {
    let record = cluster.backups()?;
    let mut used: BTreeMap<String, BTreeMap<String, u64>> = BTreeMap::new();
    for node in cluster.list(NODES)?.iter().filter(|node| label(node, HOLLOW_NODE_LABEL).is_empty()) {
        match cluster.connect(name(node)).and_then(|client| client.volume_directories()) {
            Ok(found) => drop(used.insert(
                name(node).to_owned(),
                found.into_iter().map(|dir| (dir.name, dir.usage.disk_bytes)).collect(),
            )),
            Err(error) => eprintln!("warning: {}", printable(&format!("{error:#}"))),
        }
    }
    let mut rows = Vec::new();
    for volume in cluster.list(VOLUMES)? {
        let Some(node) = json::data_node(&volume) else { continue };
        let found = used.get_mut(node).map(|directories| directories.remove(name(&volume)));
        let state = match found {
            None => "Unreachable",
            _ if !annotation(&volume, MOVING_FROM_ANNOTATION).is_empty() => "Moving",
            Some(None) if annotation(&volume, LOCAL_PATH_STATE_ANNOTATION) != "pending" => "Lost",
            _ => text(&volume["status"]["phase"]),
        };
        rows.push(Row {
            claim: claim_of(&volume),
            node: node.to_owned(),
            volume: name(&volume).to_owned(),
            state: state.to_owned(),
            used_bytes: found.flatten(),
            capacity: volume["spec"]["capacity"]["storage"].as_str().map(str::to_owned),
            backup: record.off_machine.get(name(&volume)).copied(),
        });
    }
    rows.sort_by(|a, b| a.claim.cmp(&b.claim));
    for (node, (volume, bytes)) in used.iter().flat_map(|(node, all)| all.iter().map(move |found| (node, found))) {
        let state = if volume.contains(SET_ASIDE) { "Replaced" } else { "Orphaned" }.to_owned();
        let (node, volume) = (node.clone(), volume.clone());
        rows.push(Row { claim: None, node, volume, state, used_bytes: Some(*bytes), capacity: None, backup: None });
    }
    if output == Output::Json {
        say!("{}", serde_json::to_string_pretty(&rows)?);
    } else {
        print(rows);
    }
    Ok(())
}

fn print(rows: Vec<Row>) {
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
        ];
        cells.map(|cell| printable(cell.as_deref().unwrap_or("-")).into_owned())
    };
    let header = ["CLAIM", "NODE", "USED", "CAPACITY", "STATE", "BACKUP", "VOLUME"].map(str::to_owned);
    let lines: Vec<_> = [header].into_iter().chain(rows.into_iter().map(cells)).collect();
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    for line in &lines {
        let padded: Vec<String> = line.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        say!("{}", padded.join("  ").trim_end());
    }
}

fn claim_of(volume: &Value) -> Option<String> {
    let reference = &volume["spec"]["claimRef"];
    reference.is_object().then(|| format!("{}/{}", text(&reference["namespace"]), text(&reference["name"])))
}

/// Moves claims, each given as `NAMESPACE/NAME`, or all those of the node `from`. Their pods stop meanwhile.
pub fn move_volumes(cluster: &Cluster, claims: &[String], from: Option<&str>, to: &str) -> anyhow::Result<()> {
    let nodes = cluster.list(NODES)?;
    let node = |wanted: &str| {
        nodes.iter().find(|node| name(node) == wanted).with_context(|| format!("there is no node {wanted:?}"))
    };
    let target = node(to)?;
    ensure!(has_condition(target, "Ready"), "the node {to} is not Ready");
    let mut all = cluster.list(VOLUMES)?;
    all.retain(|volume| json::data_node(volume).is_some() && !json::is_terminating(volume));
    let find = |claim: &String| {
        let found =
            all.iter().find(|volume| volume["status"]["phase"] == "Bound" && claim_of(volume).as_ref() == Some(claim));
        found.with_context(|| {
            format!("{claim:?} is not a claim with a local volume: pass NAMESPACE/NAME from `corten volume ls`")
        })
    };
    let mut chosen = BTreeSet::from_iter(claims).into_iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
    from.map(node).transpose()?;
    chosen.extend(all.iter().filter(|volume| from.is_some() && json::data_node(volume) == from));
    chosen
        .retain(|volume| json::data_node(volume) != Some(to) || !annotation(volume, MOVING_FROM_ANNOTATION).is_empty());
    if chosen.is_empty() {
        say!("There is nothing to move to {to}.");
        return Ok(());
    }
    let mover = Mover { cluster, volumes: chosen };
    mover.pods()?.iter().try_for_each(|pod| check_pod(pod, &all, &mover.volumes, target))?;
    let copies = mover.copies(to)?;
    let destination = cluster.connect(to)?;
    if let Some(first) = copies.first() {
        cluster.connect(to)?.receive(&first.place, copies.iter().map(|copy| copy.disk_bytes).sum())?;
    }

    if let Err(error) = mover.copy(&copies, target, &destination) {
        let back = |volume: &&Value| {
            workloads::assign(cluster, name(volume), node(json::data_node(volume).unwrap_or_default())?, |_| ())
        };
        let returned = mover.volumes.iter().try_for_each(back).and_then(|()| mover.restart_misplaced());
        let outcome = if returned.is_ok() { "the volumes stay where they were" } else { "run this command again" };
        return Err(error.context(format!("the move failed, and {outcome}")));
    }
    mover.volumes.iter().try_for_each(|volume| workloads::assign(cluster, name(volume), target, |_| ()))?;
    mover.restart_misplaced()?;
    for copy in &copies {
        let path = copy.client.set_aside(&copy.place)?.unwrap_or_default();
        say!(
            "The previous data is in {} on {}; delete it when you no longer need it.",
            printable(&path.to_string_lossy()),
            copy.node
        );
    }
    say!("Moved {} volumes to {to}.", mover.volumes.len());
    Ok(())
}

/// Fails if a pod could not run on the target.
fn check_pod(pod: &Value, all: &[Value], moved: &[&Value], target: &Value) -> anyhow::Result<()> {
    let what = format!("the pod {}/{}", namespace(pod), name(pod));
    let pinned = text(&pod["spec"]["nodeSelector"][HOSTNAME_LABEL]);
    ensure!(
        pinned.is_empty() || pinned == json::hostname(target),
        "{what} is tied to {pinned}, by its nodeSelector or a bind mount: change that first"
    );
    for volume in all.iter().filter(|volume| uses(pod, volume) && json::data_node(volume) != Some(name(target))) {
        ensure!(
            moved.contains(&volume),
            "{what} also uses {}: move both claims together",
            claim_of(volume).unwrap_or_default()
        );
    }
    Ok(())
}

fn uses(pod: &Value, volume: &Value) -> bool {
    let claim = &volume["spec"]["claimRef"];
    volume["status"]["phase"] == "Bound"
        && claim["namespace"] == namespace(pod)
        && json::claim_names(pod).any(|name| claim["name"] == name)
}

struct Mover<'a> {
    cluster: &'a Cluster,
    /// As they were before the move.
    volumes: Vec<&'a Value>,
}

/// A directory to copy.
struct Copy {
    node: String,
    client: Client,
    place: Place,
    label: String,
    bytes: u64,
    disk_bytes: u64,
}

impl Mover<'_> {
    fn pods(&self) -> anyhow::Result<Vec<Value>> {
        let mut pods = workloads::active_pods(self.cluster)?;
        pods.retain(|pod| self.volumes.iter().any(|volume| uses(pod, volume)));
        Ok(pods)
    }

    fn copies(&self, to: &str) -> anyhow::Result<Vec<Copy>> {
        let mut copies: Vec<Copy> = Vec::new();
        for volume in &self.volumes {
            let Some(node) = json::data_node(volume).filter(|node| *node != to) else { continue };
            let connected = copies.iter().find(|copy| copy.node == node).map(|copy| Ok(copy.client.clone()));
            let client = connected.unwrap_or_else(|| self.cluster.connect(node))?;
            let place = Place::Volume(name(volume).to_owned());
            let label = claim_of(volume).unwrap_or_else(|| name(volume).to_owned());
            match client.usage(&place)? {
                Some(usage) => copies.push(Copy {
                    node: node.to_owned(),
                    client,
                    place,
                    label,
                    bytes: usage.bytes,
                    disk_bytes: usage.disk_bytes,
                }),
                None => bail!("{node} has no data of {label}: use `corten backup restore`, or delete the claim"),
            }
        }
        Ok(copies)
    }

    /// Sends new pods to the target, where they wait, stops the others, and copies the data.
    fn copy(&self, copies: &[Copy], target: &Value, destination: &Client) -> anyhow::Result<()> {
        for volume in &self.volumes {
            let hold = |new: &mut Value| {
                new["metadata"]["annotations"][MOVING_FROM_ANNOTATION] = json!(json::data_node(volume));
            };
            workloads::assign(self.cluster, name(volume), target, hold)?;
        }
        self.restart_misplaced()?;
        let start = Instant::now();
        for copy in copies {
            while copy.client.is_written(&copy.place)? {
                ensure!(start.elapsed() < STOP_TIMEOUT, "a container on {} still uses {}", copy.node, copy.label);
                std::thread::sleep(Duration::from_millis(200));
            }
        }
        for copy in copies {
            copy.send(destination).with_context(|| format!("cannot copy {}", copy.label))?;
            say!("{:>12}  {}", format_size(copy.bytes), copy.label);
        }
        for copy in copies {
            ensure!(
                !copy.client.is_written(&copy.place)?,
                "a container on {} has started to use {}",
                copy.node,
                copy.label
            );
        }
        destination.commit(false).map(drop)
    }

    /// Replaces the pods that are on another node than their volume.
    fn restart_misplaced(&self) -> anyhow::Result<()> {
        let volumes = self.cluster.list(VOLUMES)?;
        let is_misplaced = |pod: &Value| {
            let is_elsewhere =
                |volume: &Value| pod["spec"]["nodeName"] != label(volume, corten_api::well_known::VOLUME_NODE_LABEL);
            let mut local = volumes.iter().filter(|volume| json::data_node(volume).is_some());
            pod["spec"]["nodeName"].is_string() && local.any(|volume| uses(pod, volume) && is_elsewhere(volume))
        };
        // A pod without a controller exists only here until it is created again.
        let _deferred = self.cluster.defer_signals()?;
        workloads::restart(self.cluster, &self.pods()?.into_iter().filter(is_misplaced).collect::<Vec<_>>())
    }
}

impl Copy {
    fn send(&self, destination: &Client) -> anyhow::Result<()> {
        let progress = Progress::start(&self.label, self.bytes);
        self.client.open(vec![self.place.clone()])?;
        self.client.list(0, Pass::Live, i64::MIN)?;
        destination.receive(&self.place, self.disk_bytes)?;
        loop {
            let batch = self.client.next()?;
            let mut items = Vec::new();
            let mut pending = 0;
            for item in batch.items {
                let (entry, mut content) = match item {
                    Listed::Entry(entry, content) => (entry, content),
                    Listed::Unreadable(why) => bail!("cannot read {}", printable(&why)),
                    Listed::Mount(path) => bail!("another file system is mounted at {}", printable(&path)),
                };
                items.push(Item::Entry(entry.clone()));
                let mut offset = 0;
                while offset < entry.size {
                    let chunk = content.take().map_or_else(|| self.client.read(&entry, offset), Ok)?;
                    offset += chunk.len() as u64;
                    pending += chunk.len();
                    progress.add(chunk.len() as u64);
                    items.push(Item::Content(chunk));
                    if pending >= CHUNK_BYTES {
                        destination.write(std::mem::take(&mut items))?;
                        pending = 0;
                    }
                }
            }
            destination.write(items)?;
            if batch.is_last {
                destination.finish()?.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
                return Ok(());
            }
        }
    }
}
