//! Copies the volumes that a project had under Docker Compose. The originals stay.
//!
//! Invariant: a claim has the annotation [`SOURCE`] until its copy is on disk, and no service starts before that.

use std::fs;
use std::io::{IsTerminal, stdin};
#[cfg(target_os = "linux")]
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use clap::Args;
use corten_api::Typed;
use corten_api::api::core::v1::PersistentVolume;
use serde_json::json;

use crate::cluster::Cluster;
use crate::load::Project;
use crate::object::{Kind, Object, text};
use crate::translate::{Manifests, STORAGE_KEY, Target, claim_name, claim_spec};

/// Annotation of a claim: the directory that is still to be copied to it.
const SOURCE: &str = "compose.corten.dev/copying-from";

#[derive(Args, Clone, Default)]
#[group(skip)]
pub(in crate::commands) struct Options {
    /// Start new volumes as copies of those that Docker has for the project, in its data directory or in DIR
    #[arg(long, value_name = "DIR", require_equals = true, num_args = 0..=1, default_missing_value = "")]
    copy_volumes: Option<String>,
}

/// A volume to copy.
pub(super) struct Copy {
    pub(super) claim: String,
    pub(super) source: PathBuf,
}

/// Returns the volumes to copy, after asking the user if there is a terminal. `data_dirs` are those of this machine's
/// Docker engines.
pub(super) async fn choose(
    cluster: &Cluster,
    project: &Project,
    options: &Options,
    data_dirs: &[PathBuf],
    may_ask: bool,
) -> anyhow::Result<Vec<Copy>> {
    let named = options.copy_volumes.as_deref().filter(|dir| !dir.is_empty()).map(std::path::absolute).transpose()?;
    if let Some(dir) = &named {
        ensure!(
            dir.join("volumes").is_dir(),
            "--copy-volumes: {} is not Docker's data directory: it has no `volumes`",
            dir.display()
        );
    }
    ensure!(
        options.copy_volumes.is_none() || !data_dirs.is_empty(),
        "--copy-volumes needs root on a node of the cluster"
    );
    let data_dirs = named.as_ref().map_or(data_dirs, std::slice::from_ref);
    let mut copies = Vec::new();
    for (key, definition) in
        project.root.entries("volumes").into_iter().filter(|(_, it)| it.entries("driver_opts").is_empty())
    {
        let claim = claim_name(&cluster.scope, key, definition);
        let volume = definition.text("name").or(definition.flag("external").then_some(key));
        let volume = volume.map_or_else(|| format!("{}_{key}", project.name), str::to_owned);
        let candidates = data_dirs.iter().map(|dir| dir.join("volumes").join(&volume).join("_data"));
        let found: Vec<PathBuf> = candidates.filter(|dir| !volume.contains('/') && has_files(dir)).collect();
        let source = match (cluster.get(Kind::Claim, &claim).await?, &found[..]) {
            (Some(live), _) => match live.annotation(SOURCE) {
                "" if options.copy_volumes.is_some() && !found.is_empty() => {
                    eprintln!("warning: the volume {claim} exists, so {volume} is not copied");
                    continue;
                }
                "" => continue,
                // Only a directory that this command would choose by itself, because others can edit the claim.
                source if found.iter().any(|dir| dir == Path::new(source)) => PathBuf::from(source),
                source => bail!(
                    "the copy of {source} to the volume {claim} is incomplete: repeat that `up` on its node, or run \
                     `kubectl delete pvc {claim} -n {}`",
                    cluster.namespace
                ),
            },
            (None, []) => continue,
            (None, [source]) if options.copy_volumes.is_some() || (may_ask && confirm(&volume, source)?) => {
                source.clone()
            }
            (None, _) if options.copy_volumes.is_some() => {
                bail!("two engines have the volume {volume}: choose one with --copy-volumes=DIR from {data_dirs:?}")
            }
            (None, [source, ..]) => {
                eprintln!(
                    "warning: the volume {claim} starts empty, but Docker has data for it in {}: `up --copy-volumes` copies \
                     that to volumes that do not exist yet, as after `down -v`",
                    source.display()
                );
                continue;
            }
        };
        ensure!(
            definition.text(STORAGE_KEY).is_none_or(|storage| storage.starts_with("local-path:")),
            "{volume} can be copied only to the class local-path: run `up` without {STORAGE_KEY}, then \
             `corten volume move --class`"
        );
        ensure!(!is_mounted(&source), "a container uses the volume {volume}: run `docker compose down` first");
        copies.push(Copy { claim, source });
    }
    if options.copy_volumes.is_some() && copies.is_empty() {
        eprintln!("warning: --copy-volumes: there is no volume to copy");
    }
    Ok(copies)
}

fn has_files(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

fn confirm(volume: &str, source: &Path) -> anyhow::Result<bool> {
    if !stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(false);
    }
    eprint!("Docker has data in the volume {volume} ({}). Copy it? [Y/n] ", source.display());
    let mut answer = String::new();
    Ok(stdin().read_line(&mut answer)? > 0 && matches!(&*answer.trim().to_lowercase(), "" | "y" | "yes"))
}

/// Only a node has volumes to copy.
#[cfg(not(target_os = "linux"))]
fn is_mounted(_: &Path) -> bool {
    false
}

/// Whether a process has this directory, or one below it, as a mount.
#[cfg(target_os = "linux")]
fn is_mounted(dir: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let volume = dir.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    let suffix = format!("/{volume}/_data");
    fs::read_dir("/proc").into_iter().flatten().flatten().any(|process| {
        let table = corten_base::mountinfo::read_of(&process.path()).unwrap_or_default();
        table.iter().any(|mount| {
            let (root, target) = (mount.root.to_string_lossy(), mount.target.to_string_lossy());
            let Some((_, below)) = root.split_once(&suffix) else { return false };
            let mounted = identity(&process.path().join("root").join(target.trim_start_matches('/')));
            mounted.is_some() && mounted == identity(&dir.join(below.trim_start_matches('/')))
        })
    })
}

impl Copy {
    /// Makes the manifests create the claim even if it is external.
    pub(super) fn provide(&self, manifests: &mut Manifests) {
        manifests.external.retain(|external| external.kind != Kind::Claim || external.name != self.claim);
    }

    /// Creates the claim on this node, and fills it.
    pub(super) async fn run(&self, cluster: &Cluster, manifests: &Manifests, target: &Target) -> anyhow::Result<()> {
        let is_claim = |object: &&Object| object.kind() == Kind::Claim && object.name() == self.claim;
        let claim = match manifests.shared.iter().find(is_claim) {
            Some(claim) => claim,
            None => &Object::of(Kind::Claim, json!({"metadata": {"name": self.claim}, "spec": claim_spec()}))?,
        };
        let marked = claim.annotated(SOURCE, &self.source.to_string_lossy())?;
        eprintln!("volume {}: copying {}", self.claim, self.source.display());
        cluster.apply(&marked).await?;
        let workload =
            manifests.workloads.first().context("`run` cannot copy a volume: use `up --copy-volumes` first")?;
        super::probe::mount_here(cluster, target, workload, &self.claim).await?;
        let bound = cluster.get(Kind::Claim, &self.claim).await?;
        let name = bound.as_ref().map_or("", |bound| text(&bound.claim_spec().volume_name));
        let volume = PersistentVolume::from_value(cluster.read(&format!("/api/v1/persistentvolumes/{name}")).await?)?;
        let path = &PathBuf::from(volume.spec.and_then(|spec| spec.local).unwrap_or_default().path);
        ensure!(
            path.is_dir(),
            "the volume {} is not a directory of this node: delete its claim, and copy {} with a pod",
            self.claim,
            self.source.display()
        );
        let output =
            Command::new("cp").args(["-a", "--remove-destination", "--"]).arg(self.source.join(".")).arg(path).output();
        let output = output.context("cannot run cp")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "cannot copy {}: {}",
            self.source.display(),
            errors.lines().next().unwrap_or_default()
        );
        #[cfg(target_os = "linux")]
        rustix::fs::syncfs(fs::File::open(path)?)?;
        cluster.apply(claim).await.map(drop)
    }
}
