//! Decides from the cluster's objects what a backup copies, and what it leaves out.
//!
//! Annotations: <https://velero.io/docs/main/file-system-backup/>

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use corten_api::well_known::{HOLLOW_NODE_LABEL, LOCAL_PATH_STATE_ANNOTATION, POD_SECURITY_LABEL};
use corten_transfer::Place;
use serde_json::Value;

use crate::json::{self, annotation, is_compose, label, name, namespace, text};
use crate::manifest::{Part, State};
use crate::objects::{BIND_RECORD, CLAIMS, NODES, Objects, PODS, VOLUMES};
use crate::views::{BindLocation, Claim, ConfigMap, Container, Mount, Pod, Source, Volume, Workload};

const EXCLUDE_LABEL: &str = "velero.io/exclude-from-backup";
const EXCLUDES_ANNOTATION: &str = "backup.velero.io/backup-volumes-excludes";
const INCLUDES_ANNOTATION: &str = "backup.velero.io/backup-volumes";
/// Nothing below these is a project's data.
const VIRTUAL_DIRS: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/var/run", "/var/lib/kubelet"];
/// These belong to the machine, as does what is mounted read-only below them.
const SYSTEM_DIRS: [&str; 9] =
    ["/bin", "/boot", "/etc", "/lib", "/lib64", "/sbin", "/usr", "/var/log", "/var/lib/docker"];

#[derive(Default)]
pub(super) struct Plan {
    /// The parts of each real node, except those that only the node knows of.
    pub(super) nodes: BTreeMap<String, Vec<Part>>,
    pub(super) omitted: BTreeSet<String>,
    /// The names of the excluded PersistentVolumes.
    pub(super) excluded: BTreeSet<String>,
    /// The paths of the bind mounts that no service has any more.
    pub(super) optional: BTreeSet<String>,
}

pub(super) fn plan(objects: &Objects) -> Plan {
    let (hollow, real): (Vec<Value>, Vec<Value>) =
        objects.list(NODES).partition(|node| !label(node, HOLLOW_NODE_LABEL).is_empty());
    let nodes = real.iter().map(|node| (name(node).to_owned(), Vec::new())).collect();
    let mut plan = Plan { nodes, ..Plan::default() };
    let pods: Vec<Value> = objects.list(PODS).collect();
    objects.list(VOLUMES).for_each(|volume| plan.add_volume(objects, &volume, &pods));
    plan.add_binds(objects, &real);
    pods.iter().for_each(|pod| plan.note_inline_volumes(pod));
    plan.nodes.retain(|node, _| !hollow.iter().any(|hollow| name(hollow) == node));
    plan
}

impl Plan {
    fn add_volume(&mut self, objects: &Objects, volume: &Value, pods: &[Value]) {
        let key = json::claim_of(volume).unwrap_or_default();
        let claim = objects.get(CLAIMS, &key).filter(|claim| Claim(claim).volume_name() == Some(name(volume)));
        let what = if claim.is_some() { format!("claim {key}") } else { format!("volume {}", name(volume)) };
        let Some(node) = json::data_node(volume) else {
            let source =
                ["csi", "nfs", "hostPath", "local"].into_iter().find(|source| Volume(volume).source().is(source));
            self.omitted
                .insert(format!("{what}: its {} volume is not of a built-in class", source.unwrap_or("external")));
            return;
        };
        let is_discarded = claim.is_none() && Volume(volume).reclaim_policy() == "Delete";
        if is_discarded && (json::is_terminating(volume) || json::phase(volume) == "Released") {
            return;
        }
        if is_excluded(volume) || claim.as_ref().is_some_and(|claim| is_claim_excluded(objects, claim, pods)) {
            self.omitted.insert(format!("{what}: it is excluded"));
            self.excluded.insert(name(volume).to_owned());
            return;
        }
        let place = Place::Volume(name(volume).to_owned());
        let mut part = Part::new(node, place, claim.as_ref().map(namespace), claim.as_ref().map(name));
        if annotation(volume, LOCAL_PATH_STATE_ANNOTATION) == "pending" {
            part.state = State::Unused;
        }
        // Outdated data must not become the latest backup.
        if let Some(hold) = json::hold(volume) {
            (part.state, part.errors) = (State::Missing, vec![hold.describe(&key)]);
        }
        self.nodes.entry(node.to_owned()).or_default().push(part);
    }

    fn add_binds(&mut self, objects: &Objects, nodes: &[Value]) {
        // By node and path, the project and whether a service has it.
        let mut binds: BTreeMap<(String, PathBuf), (String, bool)> = BTreeMap::new();
        let mut add = |plan: &mut Self, hostname: &str, path: &str, project: &str, is_writable, is_used| {
            let node = nodes.iter().find(|node| json::hostname(node) == hostname).map_or(hostname, name);
            // Whoever may create a Deployment there must not get a host directory copied or replaced.
            if objects
                .get("namespaces", project)
                .is_some_and(|found| matches!(label(&found, POD_SECURITY_LABEL), "baseline" | "restricted"))
            {
                plan.omitted.insert(format!("bind mount {path} in {project}: the namespace allows no hostPath"));
            } else if hostname.is_empty() || is_system_path(Path::new(path), is_writable) {
                plan.omitted.insert(format!("bind mount {path} in {project}: it belongs to the machine"));
            } else {
                let key = (node.to_owned(), Path::new(path).components().collect());
                binds.entry(key).or_insert((project.to_owned(), is_used));
            }
        };
        for workload in
            ["deployments", "jobs", "cronjobs"].into_iter().flat_map(|it| objects.list(it)).filter(is_compose)
        {
            let (template, project) = (Workload(&workload).pod(), namespace(&workload));
            for volume in template.volumes() {
                let Some(path) = volume.host_path() else { continue };
                if excludes(template, volume) || is_namespace_excluded(objects, project) {
                    self.omitted.insert(format!("bind mount {path} in {project}: it is excluded"));
                } else {
                    add(self, template.pinned_hostname(), path, project, is_written(template, volume), true);
                }
            }
        }
        let is_record =
            |record: &Value| name(record) == BIND_RECORD && !is_namespace_excluded(objects, namespace(record));
        for record in objects.list("configmaps").filter(is_record) {
            for location in ConfigMap(&record).data().into_iter().flat_map(|data| data.values()) {
                let location: Value = serde_json::from_str(text(location)).unwrap_or_default();
                let location = BindLocation(&location);
                for path in location.sources().into_iter().flat_map(|sources| sources.values()) {
                    add(self, location.node(), text(path), namespace(&record), true, false);
                }
            }
        }
        // A container could replace a source inside another one with a link, so only the outer one is opened.
        for ((node, path), (project, is_used)) in &binds {
            if !path.ancestors().skip(1).any(|outer| binds.contains_key(&(node.clone(), outer.to_owned()))) {
                let part = Part::new(node, Place::Bind(path.clone()), Some(project), None);
                self.optional.extend((!is_used).then(|| part.path.clone()));
                self.nodes.entry(node.clone()).or_default().push(part);
            }
        }
    }

    fn note_inline_volumes(&mut self, pod: &Value) {
        for volume in Pod(pod).volumes() {
            let is_requested = listed(pod, INCLUDES_ANNOTATION).any(|listed| volume.name() == listed);
            let path = volume.host_path().unwrap_or_default();
            let what = if !path.is_empty()
                && !is_compose(pod)
                && is_written(Pod(pod), volume)
                && !is_system_path(path.as_ref(), true)
            {
                format!("hostPath {path}")
            } else if volume.is("nfs") || volume.is("csi") || (is_requested && volume.is("emptyDir")) {
                format!("volume {}", volume.name())
            } else {
                continue;
            };
            self.omitted.insert(format!("{what} in {}: it is not a claim", namespace(pod)));
        }
    }
}

fn is_system_path(path: &Path, is_writable: bool) -> bool {
    let is_plain = path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
    !is_plain
        || path == Path::new("/tmp")
        || VIRTUAL_DIRS.iter().any(|dir| path.starts_with(dir))
        || SYSTEM_DIRS.iter().any(|dir| Path::new(dir).starts_with(path) || (!is_writable && path.starts_with(dir)))
}

fn is_excluded(object: &Value) -> bool {
    label(object, EXCLUDE_LABEL) == "true"
}

fn is_namespace_excluded(objects: &Objects, namespace: &str) -> bool {
    objects.get("namespaces", namespace).is_some_and(|namespace| is_excluded(&namespace))
}

/// A claim that several pods use is excluded only if all of them say so.
fn is_claim_excluded(objects: &Objects, claim: &Value, pods: &[Value]) -> bool {
    let mut votes = pods.iter().filter(|pod| namespace(pod) == namespace(claim)).flat_map(|pod| {
        let volumes = Pod(pod).volumes().into_iter();
        let uses = volumes.filter(move |volume| json::claim_name(pod, *volume).as_deref() == Some(name(claim)));
        uses.map(move |volume| excludes(Pod(pod), volume))
    });
    is_excluded(claim)
        || is_namespace_excluded(objects, namespace(claim))
        || (votes.next() == Some(true) && votes.all(|vote| vote))
}

/// Whether a pod or a template excludes one of its volumes, by its name or by a path at which it is mounted.
fn excludes(pod: Pod<'_>, volume: Source<'_>) -> bool {
    let is_meant =
        |listed: &str| volume.name() == listed || mounts(pod, volume).any(|mount| mount.path() == Some(listed));
    is_excluded(pod.0) || listed(pod.0, EXCLUDES_ANNOTATION).any(is_meant)
}

fn is_written(pod: Pod<'_>, volume: Source<'_>) -> bool {
    mounts(pod, volume).any(|mount| !mount.is_read_only())
}

fn mounts<'a>(pod: Pod<'a>, volume: Source<'a>) -> impl Iterator<Item = Mount<'a>> {
    let containers = pod.containers().into_iter().chain(pod.init_containers());
    containers.flat_map(Container::mounts).filter(move |mount| mount.name() == volume.name())
}

fn listed<'a>(pod: &'a Value, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    annotation(pod, key).split(',').map(str::trim)
}

#[cfg(test)]
mod tests {
    use corten_api::well_known::HOSTNAME_LABEL;
    use serde_json::json;

    use super::*;

    fn check(objects: Value, parts: &[&str], omitted: &[&str]) {
        let plan = plan(&Objects::from_json(objects));
        let found: Vec<String> =
            plan.nodes.values().flatten().map(|part| format!("{} {:?}", part.path, part.state)).collect();
        assert_eq!(found, parts);
        assert_eq!(Vec::from_iter(plan.omitted), omitted);
    }

    #[test]
    fn every_claim_is_copied_or_named() {
        let volume = |name: &str, state: &str| {
            let annotations =
                json!({"pv.kubernetes.io/provisioned-by": "corten.dev/local-path", LOCAL_PATH_STATE_ANNOTATION: state});
            json!({"kind": VOLUMES, "metadata": {"name": name, "annotations": annotations, "labels": {"corten.dev/node": "gone"}},
                "spec": {"claimRef": {"namespace": "demo", "name": name}}})
        };
        let claim = |name: &str, labels: Value| json!({"kind": CLAIMS, "metadata": {"name": name, "namespace": "demo", "labels": labels}, "spec": {"volumeName": name}});
        let pod = |name: &str, claims: &[&str], excludes: &str| {
            let volumes =
                claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
            json!({"kind": PODS, "metadata": {"name": name, "namespace": "demo", "annotations": {EXCLUDES_ANNOTATION: excludes}},
                "spec": {"volumes": Vec::from_iter(volumes)}})
        };
        let mut objects = vec![pod("a", &["cache", "shared"], "cache, shared"), pod("b", &["shared"], "")];
        objects.extend(["cache", "idle", "new", "nfs", "shared"].map(|name| claim(name, json!({}))));
        objects.extend(["cache", "idle", "labelled", "retained", "shared"].map(|name| volume(name, "created")));
        objects.extend([volume("new", "pending"), claim("labelled", json!({EXCLUDE_LABEL: "true"}))]);
        let nfs = json!({"nfs": {}, "claimRef": {"namespace": "demo", "name": "nfs"}});
        objects.push(json!({"kind": VOLUMES, "metadata": {"name": "nfs"}, "spec": nfs}));
        check(
            json!(objects),
            &[
                "/volumes/demo/idle Missing",
                "/volumes/demo/new Unused",
                "/volumes/_unclaimed/retained Missing",
                "/volumes/demo/shared Missing",
            ],
            &[
                "claim demo/cache: it is excluded",
                "claim demo/labelled: it is excluded",
                "claim demo/nfs: its nfs volume is not of a built-in class",
            ],
        );
    }

    #[test]
    fn a_confined_namespace_gets_no_host_directory_into_a_backup() {
        let data = json!({"web": json!({"node": "a", "sources": {"/data": "/root"}}).to_string()});
        check(
            json!([
                {"kind": "namespaces", "metadata": {"name": "p", "labels": {POD_SECURITY_LABEL: "baseline"}}},
                {"kind": "configmaps", "metadata": {"name": BIND_RECORD, "namespace": "p"}, "data": data},
            ]),
            &[],
            &["bind mount /root in p: the namespace allows no hostPath"],
        );
    }

    #[test]
    fn only_the_outer_bind_mounts_of_a_project_are_copied() {
        let paths = [
            "/srv/app/",
            "/srv/app/conf:ro",
            "/srv/media",
            "/etc/letsencrypt",
            "/etc/localtime:ro",
            "/:ro",
            "/run/x.sock",
        ];
        let volumes = paths.map(|path| json!({"name": path, "hostPath": {"path": path.trim_end_matches(":ro")}}));
        let mounts = paths
            .map(|path| json!({"name": path, "mountPath": format!("/in{path}"), "readOnly": path.ends_with(":ro")}));
        let spec = json!({"nodeSelector": {HOSTNAME_LABEL: "a"}, "volumes": volumes, "containers": [{"volumeMounts": mounts}]});
        let template = json!({"metadata": {"annotations": {EXCLUDES_ANNOTATION: "/in/srv/media"}}, "spec": spec});
        let metadata =
            json!({"name": "web", "namespace": "p", "labels": {"app.kubernetes.io/managed-by": "corten-compose"}});
        let spec = json!({"template": template});
        for (kind, spec) in [("deployments", spec.clone()), ("cronjobs", json!({"jobTemplate": {"spec": spec}}))] {
            check(
                json!([{"kind": kind, "metadata": metadata, "spec": spec}]),
                &["/nodes/a/bind-mounts/etc/letsencrypt Missing", "/nodes/a/bind-mounts/srv/app Missing"],
                &[
                    "bind mount / in p: it belongs to the machine",
                    "bind mount /etc/localtime in p: it belongs to the machine",
                    "bind mount /run/x.sock in p: it belongs to the machine",
                    "bind mount /srv/media in p: it is excluded",
                ],
            );
        }
    }
}
