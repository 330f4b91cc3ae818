//! Data that is not on the volume meant for it.

use super::{Mistake, finding};
use crate::object::Object;
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};
use crate::rules::containers::Container;
use crate::rules::mounts::Mount;
use crate::rules::{Context, POD, VOLUME, text, variables, volume_binding};

/// The data directories of official images.
const DATABASES: [(&str, &str); 4] = [
    ("postgres", "/var/lib/postgresql/data"),
    ("mysql", "/var/lib/mysql"),
    ("mariadb", "/var/lib/mysql"),
    ("mongo", "/data/db"),
];
const SAVE_FIRST: &str = "First copy any data out of the pod, because a change replaces it.";

pub(super) fn pod(cx: &Context<'_>, pod: &Object) -> Vec<Mistake> {
    let mounts = Container::all(pod).flat_map(|it| it.spec.volume_mounts.or_empty()).map(|mount| mount.name.as_str());
    let devices = Container::all(pod).flat_map(|it| it.spec.volume_devices.or_empty()).map(|device| &*device.name);
    let used: Vec<&str> = mounts.chain(devices).collect();
    let unused = pod.as_pod().spec.volumes.or_empty().iter().filter(|volume| !used.contains(&volume.name.as_str()));
    let unused = unused.filter(|_| pod.phase() == "Running").map(|volume| {
        let summary = format!("No container mounts volume {:?}.", volume.name);
        let finding = finding(pod, summary, "no volumeMounts entry has its name");
        let step = text::edit(pod, "Add it to volumeMounts");
        match volume.persistent_volume_claim.is_some() {
            true => Mistake::Likely(ephemeral(finding).next(step)),
            false => Mistake::Possible(finding.next(step)),
        }
    });
    let running = Container::all(pod).filter(Container::is_running);
    unused.chain(running.filter_map(|it| database(it).or_else(|| written(cx, it)))).collect()
}

fn ephemeral(finding: Finding) -> Finding {
    Finding { cause: Cause::DataNotPersistent, ..finding }.next(SAVE_FIRST)
}

fn database(container: Container<'_>) -> Option<Mistake> {
    let image = container.spec.image.or_empty().trim_start_matches("docker.io/").trim_start_matches("library/");
    let is_default = container.command_line().next().is_none() && container.spec.env_from.is_none();
    let directory = match variables::find(container, "PGDATA") {
        Some(variable) => variable.value.as_deref().filter(|value| !value.contains('$'))?,
        None => DATABASES.iter().find(|(name, _)| is_default && image.split([':', '@']).next() == Some(name))?.1,
    };
    // A sidecar may share the variables of the database.
    if Container::all(container.pod).filter_map(|it| Mount::containing(it, directory)).any(|it| is_persistent(&it)) {
        return None;
    }
    let summary = format!("The data directory {directory} is on no persistent volume, so it is lost with the pod.");
    Some(rate(container, not_persistent(container, &summary)))
}

fn written(cx: &Context<'_>, container: Container<'_>) -> Option<Mistake> {
    let directory = cx.data_directory(container.pod, container.name)?;
    let summary = format!("Container {:?} writes data outside its volumes, which a restart loses.", container.name);
    let evidence = match directory.starts_with('/') {
        true => &format!("it has written to {directory}"),
        false => "it has written to a VOLUME of its image, which needs a mount at exactly its path, not at a parent",
    };
    Some(rate(container, not_persistent(container, &summary).with(Source::Probe, evidence)))
}

fn is_persistent(mount: &Mount<'_>) -> bool {
    !mount.is_projection() && mount.volume.empty_dir.is_none()
}

fn not_persistent(container: Container<'_>, summary: &str) -> Finding {
    let mounts = text::list(Mount::all(container).filter(is_persistent).map(|mount| mount.to_string()));
    let setting = format!("persistent mounts: {}", if mounts.is_empty() { "none" } else { &mounts });
    ephemeral(finding(container.pod, summary, setting))
        .next(text::edit(container.pod, "Then mount a claim at that directory, or move the data into one"))
}

/// Without a claim, the data may be meant to be temporary.
fn rate(container: Container<'_>, finding: Finding) -> Mistake {
    if container.pod.pod.claims.is_empty() { Mistake::Latent(finding) } else { Mistake::Likely(finding) }
}

pub(super) fn claim(cx: &Context<'_>, claim: &Object) -> Vec<Mistake> {
    let is_unused = || {
        cx.list(POD, &claim.namespace).is_some_and(|pods| !pods.iter().any(|pod| pod.pod.claims.contains(&claim.name)))
    };
    let class = format!("storageClassName: {}", claim.storage_class());
    let mut mistakes = Vec::new();
    if claim.phase() == "Pending" && is_unused() {
        let finding = finding(claim, "No pod uses the claim, and its class may wait for the first that does.", &class);
        mistakes.push(Mistake::Possible(finding.next("Start a pod that mounts it.")));
    }
    let is_twin = |volume: &&Object| {
        volume.phase() == "Available"
            && volume.storage_class() != claim.storage_class()
            && cx.since(volume.created).abs_diff(cx.since(claim.created)) < 60
    };
    if claim.as_claim().spec.volume_name.or_empty() == format!("pvc-{}", claim.uid)
        && let Some(volume) = cx.list(VOLUME, "").unwrap_or_default().into_iter().find(is_twin)
    {
        let summary =
            format!("The claim got a new volume, because PersistentVolume {:?} has another class.", volume.name);
        let step = "To use that one, create a claim with its volumeName and its storageClassName, or \"\" for none.";
        mistakes.push(Mistake::Latent(finding(claim, summary, class).next(step)));
    }
    mistakes
}

pub(super) fn volume(volume: &Object) -> Option<Mistake> {
    let spec = &volume.as_volume().spec;
    (volume.phase() == "Released" && spec.persistent_volume_reclaim_policy.or_empty() == "Retain").then(|| {
        let summary = "The volume is still reserved for a deleted claim, so no other can use it.";
        let setting = format!("claimRef: {}", spec.claim_ref.or_empty().name.or_empty());
        Mistake::Likely(finding(volume, summary, setting).next(volume_binding::release(volume)))
    })
}
