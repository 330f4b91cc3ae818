//! The bind mounts of a project, with the facts that decide about them.

use std::path::{Path, PathBuf};

use corten_api::api::core::v1::Volume;

use super::decide::{Decision, Facts, KEY, Local, decide};
use super::{below, content};
use crate::load::{Node, Project};
use crate::names;
use crate::object::{Object, pods};
use crate::translate::Scope;

pub(super) struct Mount<'a> {
    pub(super) service: &'a str,
    pub(super) entry: &'a Node,
    /// The source in a form that is the same in every checkout.
    pub(super) shown: String,
    /// The volume for its data, and its directory there.
    pub(super) volume: String,
    pub(super) subpath: Option<String>,
    /// As in [`content::Source`].
    pub(super) mount_points: Vec<(String, bool)>,
    /// The volume that the running service has at the target.
    pub(super) live: Option<&'a Volume>,
    pub(super) facts: Facts<'a>,
}

impl Mount<'_> {
    /// Returns the claim that the running service has at the target; empty if it has none.
    pub(super) fn live_claim(&self) -> &str {
        self.live.and_then(|volume| volume.persistent_volume_claim.as_ref()).map_or("", |claim| &claim.claim_name)
    }

    pub(super) fn refuse(&self, reason: &str) -> anyhow::Error {
        let error = self.entry.error(format!("the bind mount {} of {} {reason}", self.shown, self.service));
        anyhow::anyhow!("{error}\nhint: `{KEY}` in the mount's long syntax chooses `files`, `volume` or `omit`")
    }
}

/// Whether a claim's name ends like that of a bind mount's volume.
pub(super) fn is_generated(claim: &str) -> bool {
    let suffix = claim.rsplit('-').next().unwrap_or_default();
    suffix.len() == names::hash(b"").len() && suffix.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns a path that reaches `root` under another name, as `$PWD` may through a symbolic link, with the name `root`.
fn respell(path: &Path, root: &Path) -> PathBuf {
    let real = root.canonicalize().ok().filter(|_| !path.starts_with(root));
    let alias = path.ancestors().find(|parent| real.is_some() && parent.canonicalize().ok() == real);
    alias.and_then(|alias| path.strip_prefix(alias).ok()).map_or_else(|| path.to_owned(), |rest| root.join(rest))
}

fn leads_outside(source: &Path, root: &Path) -> bool {
    source.canonicalize().ok().zip(root.canonicalize().ok()).is_some_and(|(source, root)| !source.starts_with(root))
}

/// Returns the bind mounts of all services, selected or not.
pub(super) fn all<'a>(project: &'a Project, scope: &Scope, is_on_node: bool, live: &'a [Object]) -> Vec<Mount<'a>> {
    let home = project.variables.get("HOME").map(Path::new);
    // A home directory may be under version control too.
    let mut parents = project.directory.ancestors().take_while(|directory| Some(*directory) != home);
    let root = parents.find(|directory| directory.join(".git").exists()).unwrap_or(&project.directory);
    let mut mounts = Vec::new();
    for (service, node) in &project.defined {
        let workload = live.iter().find(|workload| workload.name() == scope.name(service));
        for entry in node.items("volumes").iter().filter(|entry| entry.text("type") == Some("bind")) {
            let Some((source, target)) = entry.text("source").map(Path::new).zip(entry.text("target")) else {
                continue;
            };
            let live = workload.and_then(|workload| volume_at(workload, target));
            let path = respell(source, root);
            let facts = Facts {
                source,
                target,
                choice: entry.text(KEY),
                local: content::inspect(source),
                is_writable: !entry.flag("read_only"),
                is_in_project: path.starts_with(root) && !leads_outside(source, root),
                is_build_context: node.text("build.context").is_some_and(|it| respell(it.as_ref(), root) == path),
                has_volume: false,
                was_copied: live.is_some_and(|volume| volume.secret.is_some() || volume.image.is_some()),
                is_on_node,
            };
            let shown = portable(&path, &project.directory, root, home);
            let volume = format!("{}-{}", names::dns_label(&shown), names::hash(shown.as_bytes()));
            let mount_points = mount_points(node, target);
            mounts.push(Mount { service, entry, shown, volume, subpath: None, mount_points, live, facts });
        }
    }
    mounts
}

/// Gives the mounts of a data directory, and of the directories in it, the same volume.
pub(super) fn share_volumes(mounts: &mut [Mount<'_>], exists: impl Fn(&str) -> bool) {
    for mount in &mut *mounts {
        mount.facts.has_volume = exists(&mount.volume);
    }
    let data = mounts.iter().filter(|mount| decide(&mount.facts) == Decision::Volume);
    let mut volumes: Vec<(&Path, String)> = data.map(|mount| (mount.facts.source, mount.volume.clone())).collect();
    // Data stays in its volume; otherwise the outermost directory comes first.
    volumes.sort_by_key(|(source, volume)| (!exists(volume), *source));
    for mount in mounts.iter_mut().filter(|mount| !mount.facts.has_volume && mount.facts.local != Local::File) {
        let found = volumes.iter().find_map(|(source, volume)| Some((volume, below(mount.facts.source, source)?)));
        if let Some((volume, subpath)) = found {
            mount.facts.has_volume = true;
            mount.volume.clone_from(volume);
            mount.subpath = Some(subpath).filter(|path| !path.is_empty());
        }
    }
}

fn volume_at<'a>(workload: &'a Object, target: &str) -> Option<&'a Volume> {
    Some(pods::mounts(workload).find(|(mount, _)| mount.mount_path == target)?.1)
}

/// Returns a source relative to the project's directory if it is below `root`, or else to the home directory.
fn portable(source: &Path, directory: &Path, root: &Path, home: Option<&Path>) -> String {
    let mut parents = directory.ancestors().take_while(|parent| parent.starts_with(root)).enumerate();
    match parents.find_map(|(depth, parent)| Some((depth, below(source, parent)?))) {
        Some((0, path)) => format!("./{path}"),
        Some((depth, path)) => "../".repeat(depth) + &path,
        None => home
            .and_then(|home| below(source, home))
            .map_or_else(|| source.display().to_string(), |path| format!("~/{path}")),
    }
}

fn mount_points(service: &Node, target: &str) -> Vec<(String, bool)> {
    let is_file = |entry: &Node| {
        entry.text("type") == Some("bind") && entry.text("source").is_some_and(|source| Path::new(source).is_file())
    };
    let volumes = service.items("volumes").iter().filter(|entry| entry.text(KEY) != Some("omit"));
    let volumes = volumes.map(|entry| (entry.text("target"), is_file(entry)));
    let files =
        ["secrets", "configs"].into_iter().flat_map(|key| service.items(key)).map(|entry| (entry.text("target"), true));
    let tmpfs = service.texts("tmpfs").into_iter().map(|entry| (entry.split(':').next(), false));
    let all = volumes.chain(files).chain(tmpfs);
    let inside = all.filter_map(|(path, is_file)| Some((below(Path::new(path?), Path::new(target))?, is_file)));
    inside.filter(|(path, _)| !path.is_empty()).collect()
}
