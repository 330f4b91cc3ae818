//! Keeps a service with the data of its bind mounts.
//!
//! Invariant: `up` creates a missing source, and gives its `hostPath` a type. The node then never creates it, so a
//! machine that replaces this one does not start the service on an empty directory.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::bail;
use corten_api::api::core::v1::HostPathVolumeSource;
use corten_api::well_known::HOSTNAME_LABEL;
use serde_json::json;

use crate::commands::bind_record::Location;
use crate::json::template_mut;
use crate::object::{Kind, Object, entry, pods, text};
use crate::translate::Manifests;

/// Directories that hold no data of a service. A reboot empties them, or the node maps them elsewhere.
const SYSTEM_DIRS: [&str; 6] = ["/run", "/var/run", "/dev", "/proc", "/sys", "/var/lib/kubelet"];

struct Bind<'a> {
    source: &'a str,
    target: &'a str,
    is_writable: bool,
}

/// Refuses to separate a service from its data, and returns warnings. A `removed` orphan may be a renamed service.
pub(super) fn check(manifests: &Manifests, live: &[Object], removed: &[&Object]) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for workload in &manifests.workloads {
        let predecessors = live.iter().find(|old| old.name() == workload.id).map_or(removed.to_vec(), |old| vec![old]);
        for old in predecessors {
            warnings.extend(compare(old, &workload.object)?);
        }
    }
    Ok(warnings)
}

/// Like [`check`], for services that `down` removed. Their data may have been copied since, so only an empty directory
/// is refused.
pub(super) fn check_recorded(
    manifests: &Manifests,
    live: &[Object],
    locations: &BTreeMap<String, Location>,
    record: &str,
) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for workload in manifests.workloads.iter().filter(|workload| live.iter().all(|old| old.name() != workload.id)) {
        let (service, to) = (&workload.id, node(&workload.object));
        let Some(Location { node: from, sources }) = locations.get(service).filter(|old| old.node != to) else {
            continue;
        };
        for Bind { source, target, .. } in binds(&workload.object) {
            let Some(previous) = sources.get(target) else { continue };
            if is_empty(source) {
                bail!(
                    "{service} would start on an empty {source} on {to}, but its data is in {previous} on {from}: run `up` \
                     on {from}, or copy the data here; to start empty, run `kubectl delete configmap {record} -n {}`",
                    manifests.namespace.name()
                );
            }
            warnings.push(format!("{service} now mounts {source} on {to} in place of {previous} on {from}"));
        }
    }
    Ok(warnings)
}

/// Returns where a workload has data in bind mounts, if it has any.
pub(in crate::commands) fn location(workload: &Object) -> Option<Location> {
    let writable = binds(workload).filter(|bind| bind.is_writable);
    let sources: BTreeMap<_, _> = writable.map(|bind| (bind.target.to_owned(), bind.source.to_owned())).collect();
    (!sources.is_empty()).then(|| Location { node: node(workload).to_owned(), sources })
}

fn compare(old: &Object, new: &Object) -> anyhow::Result<Vec<String>> {
    let [from, to] = [old, new].map(node);
    let service = new.name();
    let mut warnings = Vec::new();
    for before in binds(old) {
        let successor = binds(new).find(|bind| bind.target == before.target);
        // On another node, any bind mount takes the service away from its data.
        let Some(Bind { source, .. }) =
            successor.or_else(|| binds(new).find(|bind| from != to || bind.source == before.source))
        else {
            continue;
        };
        let is_empty = is_empty(source);
        let previous = before.source;
        if from != to && (before.is_writable || is_empty) {
            bail!(
                "{service} would move from {from} to {to}, away from its data in {previous}: run `up` on {from}; or, to \
                 move it, run `kubectl delete {} {} -n {}`, copy the data to {source} here, and run `up` again",
                old.kind().name().to_lowercase(),
                old.name(),
                new.namespace()
            );
        }
        // The output of a one-off service is commonly deleted between runs.
        if is_missing(source) && source == previous && old.kind() != Kind::Job {
            bail!(
                "the bind mount {source} of {service} is missing: restore it, or create the directory to start empty"
            );
        }
        if from != to || (is_empty && source != previous) {
            let state = if is_empty { "the empty directory " } else { "" };
            warnings.push(format!("{service} now mounts {state}{source} on {to} in place of {previous} on {from}"));
        }
    }
    Ok(warnings)
}

/// Creates the missing sources of a workload's bind mounts, and sets their types. Returns warnings. Call it when the
/// dependencies have run, because they may create a source.
pub(in crate::commands) fn prepare(workload: &mut Object, live: Option<&Object>) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    let mut json = workload.json().clone();
    for (index, volume) in pods::volumes(workload).enumerate() {
        let Some(HostPathVolumeSource { path, .. }) = &volume.host_path else { continue };
        let previous = live.into_iter().flat_map(host_paths).find(|source| source.path == *path);
        let previous = previous.map_or("", |source| text(&source.type_));
        let kind = match live.map(Object::kind) {
            _ if is_system_path(path) => "",
            // The template of a running Job is immutable.
            Some(Kind::Job) => previous,
            _ => create(Path::new(path)).unwrap_or_else(|error| {
                let warning = format!("cannot prepare {path}, so the node creates it whenever it is missing: {error}");
                warnings.extend(previous.is_empty().then_some(warning));
                previous
            }),
        };
        if !kind.is_empty() {
            template_mut(&mut json)["spec"]["volumes"][index]["hostPath"]["type"] = json!(kind);
        }
    }
    *workload = Object::new(json)?;
    Ok(warnings)
}

/// Gives the bind mounts of a workload the types that the live one has. Unlike [`prepare`], it creates nothing.
pub(super) fn keep_types(workload: &mut Object, live: Option<&Object>) -> anyhow::Result<()> {
    let mut json = workload.json().clone();
    for (index, volume) in pods::volumes(workload).enumerate() {
        let is_same = |old: &&HostPathVolumeSource| volume.host_path.as_ref().is_some_and(|new| new.path == old.path);
        if let Some(old) =
            live.into_iter().flat_map(host_paths).find(is_same).filter(|old| !text(&old.type_).is_empty())
        {
            template_mut(&mut json)["spec"]["volumes"][index]["hostPath"]["type"] = json!(old.type_);
        }
    }
    *workload = Object::new(json)?;
    Ok(())
}

/// Returns the `hostPath` types of a workload.
pub(super) fn types(workload: &Object) -> impl Iterator<Item = &str> {
    host_paths(workload).map(|source| text(&source.type_)).filter(|kind| !kind.is_empty())
}

/// Creates a directory unless the path exists, and returns its `hostPath` type.
fn create(path: &Path) -> std::io::Result<&'static str> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => Ok("Directory"),
        Ok(metadata) => Ok(if metadata.is_file() { "File" } else { "" }),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            fs::create_dir_all(path)?;
            #[cfg(unix)]
            fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
            eprintln!("directory {}: created", path.display());
            Ok("Directory")
        }
        Err(error) => Err(error),
    }
}

fn is_missing(path: &str) -> bool {
    matches!(Path::new(path).try_exists(), Ok(false))
}

fn is_empty(path: &str) -> bool {
    is_missing(path) || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

pub(super) fn node(workload: &Object) -> &str {
    entry(&workload.pod_spec().node_selector, HOSTNAME_LABEL)
}

fn host_paths(workload: &Object) -> impl Iterator<Item = &HostPathVolumeSource> {
    pods::volumes(workload).flat_map(|volume| &volume.host_path)
}

fn binds(workload: &Object) -> impl Iterator<Item = Bind<'_>> {
    pods::mounts(workload).filter_map(|(mount, volume)| {
        let source = &volume.host_path.as_ref().filter(|source| !is_system_path(&source.path))?.path;
        Some(Bind { source, target: &mount.mount_path, is_writable: mount.read_only != Some(true) })
    })
}

pub(super) fn is_system_path(path: &str) -> bool {
    SYSTEM_DIRS.iter().any(|dir| Path::new(path).starts_with(dir))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::translate::tests::convert;

    /// Translates a service for `node-1`. `@` stands for the directory.
    fn manifests(dir: &Path, service: &str, mounts: &str) -> Manifests {
        let mounts = mounts.replace('@', &dir.display().to_string());
        convert(&format!("services: {{{service}: {{image: i, volumes: [{mounts}]}}}}")).unwrap()
    }

    #[test]
    fn a_service_stays_with_its_data() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("full/empty")).unwrap();
        for (node, before, after, expected) in [
            ("node-1", "@/full/empty:/d", "@/full/empty:/d", "Ok([])"),
            ("node-1", "@/gone:/d", "@/gone:/d", "is missing"),
            ("node-1", "@/full:/d", "@/gone:/d", "now mounts the empty directory"),
            ("node-2", "@/full:/d", "@/full:/d", "would move from node-2 to node-1"),
            ("node-2", "@/full:/d", "@/gone:/other", "would move"),
            ("node-2", "@/full:/d:ro", "@/full/empty:/d:ro", "would move"),
            ("node-2", "@/full:/d:ro", "@/full:/d:ro", "now mounts /"),
            ("node-2", "/run/x:/d", "/run/x:/d", "Ok([])"),
        ] {
            let pin = |json: &mut _| template_mut(json)["spec"]["nodeSelector"][HOSTNAME_LABEL] = json!(node);
            let live = [manifests(dir.path(), "a", before).workloads[0].object.edited(pin).unwrap()];
            for (service, removed) in [("a", &[][..]), ("renamed", &[&live[0]])] {
                let result = format!("{:?}", check(&manifests(dir.path(), service, after), &live, removed));
                assert!(result.contains(expected), "{node} {before} {after}: {result}");
            }
        }
    }

    #[test]
    fn a_removed_service_does_not_start_empty_on_another_node() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("full/empty")).unwrap();
        for (node, mounts, expected) in [
            ("node-1", "@/gone:/d", "Ok([])"),
            ("node-2", "@/gone:/d", "would start on an empty"),
            ("node-2", "@/full/empty:/d", "would start on an empty"),
            ("node-2", "@/full:/d", "now mounts /"),
        ] {
            let manifests = manifests(dir.path(), "a", mounts);
            let old = Location { node: node.to_owned(), ..location(&manifests.workloads[0].object).unwrap() };
            let result = format!("{:?}", check_recorded(&manifests, &[], &[("a".to_owned(), old)].into(), "record"));
            assert!(result.contains(expected), "{node} {mounts}: {result}");
        }
        assert!(location(&manifests(dir.path(), "a", "@/full:/d:ro, /run/x:/x").workloads[0].object).is_none());
    }

    #[test]
    fn up_creates_sources_so_that_the_node_does_not() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        let mut object = manifests(dir.path(), "a", "@/new/data:/a, @/file:/b, /run:/c").workloads.remove(0).object;
        assert_eq!(prepare(&mut object, None).unwrap(), [""; 0]);
        assert_eq!(types(&object).collect::<Vec<_>>(), ["Directory", "File"]);
        assert!(dir.path().join("new/data").is_dir());
    }
}
