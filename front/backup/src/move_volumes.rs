//! `corten volume move`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_api::well_known::MOVING_FROM_ANNOTATION;
use corten_cli::{format_size, printable};
use corten_client::Wait;
use corten_transfer::{Client, Place, Usage};
use serde_json::Value;

use crate::cluster::{Cluster, NODES, VOLUMES};
use crate::convert::{self, Class};
use crate::json::{self, annotation, claim_of, has_condition, label, name, namespace, uses};
use crate::progress::Progress;
use crate::views::{Pod, Volume};
use crate::volumes::report;
use crate::{space, workloads};

/// Time after its pods are gone in which a volume's last writer must exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Moves claims, each given as `NAMESPACE/NAME`, or all those of the node `from`, to a node or a class or both. Their
/// pods stop meanwhile.
pub fn move_volumes(
    cluster: &Cluster,
    claims: &[String],
    from: Option<&str>,
    to: Option<&str>,
    class: Option<&str>,
) -> anyhow::Result<()> {
    let nodes = cluster.list(NODES)?;
    let node = |wanted: &str| {
        nodes.iter().find(|node| name(node) == wanted).with_context(|| format!("there is no node {wanted:?}"))
    };
    [to, from].into_iter().flatten().try_for_each(|wanted| node(wanted).map(drop))?;
    let class = class.map(|class| Class::find(cluster, class)).transpose()?;
    let mut all = cluster.list(VOLUMES)?;
    all.retain(|volume| json::data_node(volume).is_some() && !json::is_terminating(volume));
    let named = choose(&all, claims, from)?;
    let holders: BTreeSet<&str> = named.iter().filter_map(|volume| json::data_node(volume)).chain(from).collect();
    let to = to.or(holders.first().copied().filter(|_| holders.len() == 1));
    let to = to.context("the claims are on several nodes: convert those of one node at a time, or add --to")?;
    let target = node(to)?;
    ensure!(has_condition(target, "Ready"), "the node {to} is not Ready");
    let mut mover = Mover { cluster, volumes: Vec::new(), target, class };
    let is_needed =
        |volume: &&Value| mover.needs_copy(volume) || !annotation(volume, MOVING_FROM_ANNOTATION).is_empty();
    mover.volumes = named.iter().copied().filter(is_needed).collect();
    if mover.volumes.is_empty() {
        mover.convert_claims(&named)?;
        say!("There is nothing to move to {to}.");
        return Ok(());
    }
    mover.pods()?.iter().try_for_each(|pod| check_pod(pod, &all, &mover.volumes, target))?;
    let copies = mover.copies()?;
    let destination = cluster.connect(to)?;
    if let Some(first) = copies.first() {
        let bytes = copies.iter().map(|copy| copy.image_bytes.unwrap_or(copy.disk_bytes)).sum();
        cluster.connect(to)?.receive(&first.place, bytes)?;
    }

    // A commit on the same node replaces the data, so its failure has no way back.
    let is_in_place = copies.iter().any(|copy| copy.node == to);
    let commit = || destination.commit(false);
    let replaced = match mover.copy(&copies, &destination).and_then(|()| (!is_in_place).then(commit).transpose()) {
        Ok(replaced) => replaced.map_or_else(commit, Ok).context("the move is incomplete: run this command again")?,
        Err(error) => {
            let back = |volume: &&Value| {
                workloads::assign(cluster, name(volume), node(json::data_node(volume).unwrap_or_default())?, |_| ())
            };
            let returned = mover.volumes.iter().try_for_each(back).and_then(|()| mover.restart(&[]));
            let outcome = if returned.is_ok() { "the volumes stay where they were" } else { "run this command again" };
            return Err(error.context(format!("the move failed, and {outcome}")));
        }
    };
    for volume in &mover.volumes {
        let copy = copies.iter().find(|copy| copy.place == Place::Volume(name(volume).to_owned()));
        let change = |volume: &mut Value| {
            mover.convert(volume);
            if let Some(copy) = copy {
                json::start_generation(volume);
                copy.capacity.into_iter().for_each(|bytes| json::set_capacity(volume, bytes));
            }
        };
        workloads::assign(cluster, name(volume), target, change)
            .context("the move is incomplete: run this command again")?;
    }
    mover.convert_claims(&named)?;
    mover.restart(&[])?;
    for (copy, replaced) in copies.iter().zip(replaced) {
        let path = if copy.node == to { replaced } else { copy.client.set_aside(&copy.place)? };
        let Some(path) = path else {
            say!(
                "`corten volume ls` lists the previous copies of {} as Orphaned; delete them when you no longer need them.",
                copy.label
            );
            continue;
        };
        say!(
            "The previous data is in {} on {}; delete it when you no longer need it.",
            printable(&path.to_string_lossy()),
            copy.node
        );
    }
    say!("Moved {} volumes to {to}.", mover.volumes.len());
    Ok(())
}

/// Returns the volumes of these claims, and those on the node `from`.
fn choose<'a>(all: &'a [Value], claims: &[String], from: Option<&str>) -> anyhow::Result<Vec<&'a Value>> {
    let find = |claim: &String| {
        let found =
            all.iter().find(|volume| json::phase(volume) == "Bound" && claim_of(volume).as_ref() == Some(claim));
        found.with_context(|| {
            format!("{claim:?} is not a claim with a local volume: pass NAMESPACE/NAME from `corten volume ls`")
        })
    };
    let mut chosen = BTreeSet::from_iter(claims).into_iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
    // An image without a claim exists only for its snapshots, which do not move.
    let is_discarded = |volume: &Value| {
        json::image_bytes(volume).is_some()
            && json::phase(volume) != "Bound"
            && Volume(volume).reclaim_policy() == "Delete"
    };
    chosen
        .extend(all.iter().filter(|volume| from.is_some() && json::data_node(volume) == from && !is_discarded(volume)));
    Ok(chosen)
}

/// Fails if a pod could not run on the target.
fn check_pod(pod: &Value, all: &[Value], moved: &[&Value], target: &Value) -> anyhow::Result<()> {
    let what = format!("the pod {}/{}", namespace(pod), name(pod));
    let pinned = Pod(pod).pinned_hostname();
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

struct Mover<'a> {
    cluster: &'a Cluster,
    /// As they were before the move.
    volumes: Vec<&'a Value>,
    target: &'a Value,
    class: Option<Class>,
}

/// A volume to copy.
struct Copy {
    node: String,
    client: Client,
    place: Place,
    label: String,
    bytes: u64,
    disk_bytes: u64,
    /// Set if the copy is an image.
    image_bytes: Option<u64>,
    /// Set if the files need a larger image than the volume has.
    capacity: Option<u64>,
}

impl Mover<'_> {
    fn pods(&self) -> anyhow::Result<Vec<Value>> {
        let mut pods = workloads::active_pods(self.cluster)?;
        pods.retain(|pod| self.volumes.iter().any(|volume| uses(pod, volume)));
        Ok(pods)
    }

    fn needs_copy(&self, volume: &Value) -> bool {
        json::data_node(volume) != Some(name(self.target))
            || self.class.as_ref().is_some_and(|class| Volume(volume).class() != Some(&class.name))
    }

    fn convert(&self, volume: &mut Value) {
        self.class.iter().for_each(|class| class.convert_volume(volume, self.target));
    }

    fn convert_claims(&self, volumes: &[&Value]) -> anyhow::Result<()> {
        let Some(class) = &self.class else { return Ok(()) };
        volumes.iter().try_for_each(|volume| class.convert_claim_of(self.cluster, volume))
    }

    fn copies(&self) -> anyhow::Result<Vec<Copy>> {
        let mut copies: Vec<Copy> = Vec::new();
        for volume in self.volumes.iter().filter(|volume| self.needs_copy(volume)) {
            let node = json::data_node(volume).unwrap_or_default();
            let connected = copies.iter().find(|copy| copy.node == node).map(|copy| Ok(copy.client.clone()));
            let client = connected.unwrap_or_else(|| self.cluster.connect(node))?;
            let place = Place::Volume(name(volume).to_owned());
            let label = claim_of(volume).unwrap_or_else(|| name(volume).to_owned());
            let Some(Usage { bytes, disk_bytes }) = client.usage(&place)? else {
                bail!("{node} has no data of {label}: use `corten backup restore`, or delete the claim");
            };
            let mut converted = self.check(volume, &label, disk_bytes)?;
            let capacity = space::enlarge(&mut converted, &label, disk_bytes, None);
            let (node, image_bytes) = (node.to_owned(), json::image_bytes(&converted));
            copies.push(Copy { node, client, place, label, bytes, disk_bytes, image_bytes, capacity });
        }
        Ok(copies)
    }

    /// Checks that a volume can be copied. Returns it in its new class.
    fn check(&self, volume: &Value, label: &str, disk_bytes: u64) -> anyhow::Result<Value> {
        if let Some(hold) = json::hold(volume) {
            bail!("{label} cannot be moved yet: {}", hold.describe(label));
        }
        let mut converted = volume.clone();
        self.convert(&mut converted);
        if converted != *volume {
            self.cluster.check_update(&converted)?;
        }
        if json::image_bytes(&converted).is_some() {
            convert::check_support(self.target)?;
            convert::check_replication(&converted, self.target)?;
            ensure!(
                json::image_bytes(volume).is_some() || disk_bytes <= json::capacity(volume),
                "{label} holds {}, which is more than it claims: raise its spec.resources.requests.storage first",
                format_size(disk_bytes)
            );
        }
        let snapshots = report(volume).map_or(0, |report| report.snapshot_count());
        if snapshots > 0 {
            eprintln!(
                "warning: the {snapshots} snapshots of {label} stay in its previous image, and cannot be restored"
            );
        }
        Ok(converted)
    }

    /// Sends new pods to the target, where they wait, stops the others, and copies the data.
    fn copy(&self, copies: &[Copy], destination: &Client) -> anyhow::Result<()> {
        for volume in &self.volumes {
            let hold = |new: &mut Value| {
                json::set_annotation(new, MOVING_FROM_ANNOTATION, json::data_node(volume));
            };
            workloads::assign(self.cluster, name(volume), self.target, hold)?;
        }
        let is_in_place =
            |volume: &&Value| self.needs_copy(volume) && json::data_node(volume) == Some(name(self.target));
        self.restart(&self.volumes.iter().copied().filter(is_in_place).collect::<Vec<_>>())?;
        let mut wait = Wait::new(STOP_TIMEOUT, Duration::from_millis(200));
        for copy in copies {
            while copy.client.is_written(&copy.place)? {
                ensure!(wait.pause_blocking(), "a container on {} still uses {}", copy.node, copy.label);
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
        Ok(())
    }

    /// Replaces the pods that are on another node than their volume, and those that use one of `in_place`.
    fn restart(&self, in_place: &[&Value]) -> anyhow::Result<()> {
        let volumes = self.cluster.list(VOLUMES)?;
        let is_misplaced = |pod: &Value| {
            let is_elsewhere =
                |volume: &Value| json::node_of(pod) != label(volume, corten_api::well_known::VOLUME_NODE_LABEL);
            let mut local = volumes.iter().filter(|volume| json::data_node(volume).is_some());
            Pod(pod).node().is_some()
                && (local.any(|volume| uses(pod, volume) && is_elsewhere(volume))
                    || in_place.iter().any(|it| uses(pod, it)))
        };
        // A pod without a controller exists only here until it is created again.
        let _deferred = self.cluster.defer_signals()?;
        workloads::restart(self.cluster, &self.pods()?.into_iter().filter(is_misplaced).collect::<Vec<_>>())
    }
}

impl Copy {
    fn send(&self, destination: &Client) -> anyhow::Result<()> {
        match (&self.place, self.image_bytes) {
            (Place::Volume(name), Some(bytes)) => destination.receive_image(name, bytes)?,
            _ => destination.receive(&self.place, self.disk_bytes)?,
        }
        crate::copy::send(&self.client, &self.place, destination, &Progress::start(&self.label, self.bytes))
    }
}
