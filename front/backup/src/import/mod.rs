//! `corten volume import`: fills a claim from a directory or a tar archive.
//!
//! Invariant: no pod sees a part of the data. An unbound claim gets its volume last, and a bound one is replaced whole.

mod archive;

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use corten_api::local_volume;
use corten_api::replication::MIN_SERVERS;
use corten_api::well_known::{
    AWAIT_IMPORT_ANNOTATION, LOCAL_PATH_STATE_ANNOTATION, MOVING_FROM_ANNOTATION, SELECTED_NODE_ANNOTATION,
    SERVER_LABEL,
};
use corten_cli::{format_size, printable};
use corten_transfer::{Client, Place};
use serde_json::{Value, json};

use crate::cluster::{Cluster, NODES, VOLUMES};
use crate::convert::{self, Class};
use crate::json::{self, annotation, has_condition, name};
use crate::progress::Progress;
use crate::views::{Claim, Csi, Object, Pod, Volume};
use crate::{copy, workloads};

/// Fills the claim `NAMESPACE/NAME` from `source`, where `-` is standard input. `confirm` gets what would be replaced,
/// and fails to prevent that.
pub fn import_volume(
    cluster: &Cluster,
    key: &str,
    source: &Path,
    node: Option<&str>,
    confirm: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let source = Source::open(cluster, source).with_context(|| format!("cannot read {}", source.display()))?;
    let claim = find_claim(cluster, key)?;
    let existing = volume_of(cluster, &claim)?;
    let node = choose_node(cluster, &claim, existing.as_ref(), node)?;
    let volume = existing.clone().map_or_else(|| new_volume(cluster, &claim, &node), Ok)?;
    let destination = cluster.connect(name(&node))?;
    if existing.is_some() {
        confirm(&format!("The claim {key} has a volume. Its data will be set aside, and its pods restarted."))?;
    } else {
        // Otherwise a pod that arrives meanwhile would get an empty volume.
        cluster.update(&claim, |claim| json::set_annotation(claim, AWAIT_IMPORT_ANNOTATION, "true"))?;
    }
    let bytes = source.send(key, &volume, &destination).context("the import failed, and no data was changed")?;

    let _deferred = cluster.defer_signals()?;
    let current = find_claim(cluster, key)?;
    let place_of = |volume: &Value| (Object(volume).uid().to_owned(), json::data_node(volume).map(str::to_owned));
    ensure!(
        Object(&current).uid() == Object(&claim).uid()
            && volume_of(cluster, &current)?.as_ref().map(place_of) == existing.as_ref().map(place_of),
        "the claim {key} got another volume during the import: run this command again"
    );
    let replaced = destination.commit(false)?;
    let finish = || {
        if existing.is_none() {
            cluster.create(&volume)?;
        }
        cluster.update(&claim, |claim| {
            json::remove(claim, "/metadata/annotations", &[AWAIT_IMPORT_ANNOTATION]);
            json::set_annotation(claim, SELECTED_NODE_ANNOTATION, name(&node));
        })?;
        existing.iter().try_for_each(|volume| restart(cluster, volume, &node))
    };
    finish().context("the import is incomplete: run this command again")?;
    for path in replaced.iter().flatten() {
        let path = printable(&path.to_string_lossy()).into_owned();
        say!("The previous data is in {path} on {}; delete it when you no longer need it.", name(&node));
    }
    say!("Imported {} into {key} on {}.", format_size(bytes), name(&node));
    Ok(())
}

enum Source {
    Directory { client: Client, place: Place },
    Archive(Box<dyn Read>),
}

impl Source {
    fn open(cluster: &Cluster, path: &Path) -> anyhow::Result<Self> {
        if path == Path::new("-") {
            ensure!(!io::stdin().is_terminal(), "it is a terminal: pipe a tar archive in, or name a directory");
            Ok(Self::Archive(Box::new(io::stdin())))
        } else if path.is_dir() {
            Ok(Self::Directory { client: cluster.connect(&cluster.node)?, place: Place::Bind(path.canonicalize()?) })
        } else {
            Ok(Self::Archive(Box::new(File::open(path)?)))
        }
    }

    /// Stages the files on the volume's node. Returns their length.
    fn send(self, label: &str, volume: &Value, destination: &Client) -> anyhow::Result<u64> {
        let start = |disk_bytes| match json::image_bytes(volume) {
            Some(image_bytes) => {
                let size = format_size(disk_bytes);
                let fits = local_volume::larger_capacity(disk_bytes, image_bytes).is_none();
                ensure!(fits, "the files take {size}: raise the claim's spec.resources.requests.storage first");
                destination.receive_image(name(volume), image_bytes)
            }
            None => destination.receive(&Place::Volume(name(volume).to_owned()), disk_bytes),
        };
        match self {
            Self::Directory { client, place } => {
                let usage = client.usage(&place)?.context("the directory is gone")?;
                start(usage.disk_bytes)?;
                copy::send(&client, &place, destination, &Progress::start(label, usage.bytes))?;
                Ok(usage.bytes)
            }
            Self::Archive(input) => {
                start(0)?;
                let bytes = archive::read(input, &Progress::start(label, 0), |items| destination.write(items))?;
                copy::finish(destination).map(|()| bytes)
            }
        }
    }
}

fn find_claim(cluster: &Cluster, key: &str) -> anyhow::Result<Value> {
    let names = key.split_once('/').filter(|(a, b)| [a, b].iter().all(|it| corten_api::names::is_object_name(it)));
    let (namespace, name) = names.with_context(|| format!("{key:?} is not a claim: pass NAMESPACE/NAME"))?;
    let claim = cluster.get(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"))?;
    claim
        .filter(|claim| !json::is_terminating(claim))
        .with_context(|| format!("there is no claim {key}: create it first"))
}

/// Returns the name that the provisioner would give a claim's volume.
fn volume_name(claim: &Value) -> String {
    format!("pvc-{}", Object(claim).uid())
}

/// Returns the volume that a claim has, or is about to be bound to.
fn volume_of(cluster: &Cluster, claim: &Value) -> anyhow::Result<Option<Value>> {
    let named = Claim(claim).volume_name().filter(|name| !name.is_empty());
    let name = named.map_or_else(|| volume_name(claim), str::to_owned);
    let Some(volume) = cluster.get(&format!("{VOLUMES}/{name}"))? else {
        ensure!(
            named.is_none(),
            "the claim names the volume {name}, which does not exist: recreate it without volumeName"
        );
        return Ok(None);
    };
    let is_own = Volume(&volume).claim().is_some_and(|it| it.uid() == Object(claim).uid());
    ensure!(is_own, "the claim names the volume {name}, but is not bound to it");
    ensure!(json::data_node(&volume).is_some(), "the volume {name} is not of a built-in class: fill it from a pod");
    ensure!(annotation(&volume, MOVING_FROM_ANNOTATION).is_empty(), "the volume {name} is moving: finish that first");
    Ok(Some(volume))
}

/// Returns the node of the volume, or else the one that was asked for, that of a waiting pod, or this server.
fn choose_node(cluster: &Cluster, claim: &Value, volume: Option<&Value>, asked: Option<&str>) -> anyhow::Result<Value> {
    let holder = volume.and_then(json::data_node);
    if let Some((holder, asked)) = holder.zip(asked).filter(|(holder, asked)| holder != asked) {
        bail!("the volume is on {holder}, not on {asked}: omit --node, or run `corten volume move` first");
    }
    let nodes = cluster.list(NODES)?;
    let find = |wanted: &str| nodes.iter().find(|node| name(node) == wanted);
    let selected = find(annotation(claim, SELECTED_NODE_ANNOTATION)).map(name);
    let wanted = holder.or(asked).or(selected).unwrap_or(&cluster.node);
    let node = find(wanted).filter(|node| has_condition(node, "Ready"));
    node.cloned().with_context(|| format!("{wanted} is not a Ready node"))
}

/// Returns the volume for an unbound claim.
fn new_volume(cluster: &Cluster, claim: &Value, node: &Value) -> anyhow::Result<Value> {
    let class = Claim(claim).class().filter(|class| !class.is_empty());
    let class = Class::find(cluster, class.context("the claim has no storage class: recreate it with one")?)?;
    ensure!(
        Claim(claim).access_modes().iter().all(|mode| mode.starts_with("ReadWriteOnce"))
            && Claim(claim).mode() != "Block",
        "the class {} has only file systems for one node: recreate the claim with ReadWriteOnce",
        class.name
    );
    let reference = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "namespace": json::namespace(claim), "name": name(claim), "uid": Object(claim).uid()});
    let mut volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": volume_name(claim), "finalizers": [corten_api::well_known::LOCAL_PATH]},
        "spec": {"accessModes": Claim(claim).access_modes(), "capacity": {"storage": Claim(claim).request()},
            "persistentVolumeReclaimPolicy": class.reclaim_policy, "claimRef": reference},
    });
    class.convert_volume(&mut volume, node);
    json::remove(&mut volume, "/metadata/annotations", &[local_volume::CONVERTED_ANNOTATION]);
    json::assign(&mut volume, name(node), json::hostname(node));
    json::start_generation(&mut volume);
    json::image_bytes(&volume).map(|_| convert::check_support(node)).transpose()?;
    convert::check_replication(&volume, node)?;
    if corten_api::replication::is_requested(Volume(&volume).csi().and_then(Csi::replicas)) == Ok(true) {
        let servers = cluster.list(&format!("{NODES}?labelSelector={SERVER_LABEL}"))?.len();
        ensure!(
            servers >= MIN_SERVERS,
            "a replicated volume needs {MIN_SERVERS} servers, and the cluster has {servers}"
        );
    }
    Ok(volume)
}

/// Records that a volume has new data, and replaces the pods that still have the previous directory.
fn restart(cluster: &Cluster, volume: &Value, node: &Value) -> anyhow::Result<()> {
    let assigned = workloads::assign(cluster, name(volume), node, |volume| {
        json::set_annotation(volume, LOCAL_PATH_STATE_ANNOTATION, "created");
        json::start_generation(volume);
    });
    let mut pods = workloads::active_pods(cluster)?;
    pods.retain(|pod| Pod(pod).node().is_some() && json::uses(pod, volume));
    workloads::restart(cluster, &pods).and(assigned)
}
