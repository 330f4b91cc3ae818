//! Lists the volumes that a reset deletes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use corten_api::api::core::v1::PersistentVolume;
use corten_cli::{control, format_size};
use corten_client::Api;
use corten_config::Settings;
use kube::api::ListParams;

use crate::mounts;

pub(super) fn print(settings: &Settings) {
    // A reset only unmounts a disk that is mounted there.
    let disks = mounts::list_below(&settings.paths.agent_dir()).unwrap_or_default();
    let mut local = subdirectories(&settings.paths.volumes_dir());
    local.extend(images(&settings.paths.volumes_dir()));
    local.retain(|_, path| !path.canonicalize().is_ok_and(|path| disks.iter().any(|disk| path.starts_with(disk))));
    let docker = subdirectories(&settings.paths.docker_dir().join("volumes"));
    if local.is_empty() && docker.is_empty() {
        return;
    }
    let claims = claims(settings).unwrap_or_default();
    let size = |path: &Path| match path.metadata() {
        Ok(image) if image.is_file() => format_size(image.len()),
        _ => format_size(corten_agent::disk_usage(path)),
    };
    say!("A reset deletes these volumes, whatever their reclaim policy. Snapshots do not contain them.");
    for (name, path) in local {
        let claim = claims.get(&name).map_or_else(String::new, |claim| format!(" (claim {claim})"));
        say!("{:>12}  {}{claim}", size(&path), name.escape_debug());
    }
    for (name, path) in docker {
        say!("{:>12}  {} (Docker)", size(&path), name.escape_debug());
    }
    say!("To keep them and join the cluster again, run `corten join` instead.");
}

/// Returns the subdirectories by name. Like the deletion, it follows no link.
fn subdirectories(dir: &Path) -> BTreeMap<String, PathBuf> {
    let entries = fs::read_dir(dir).into_iter().filter(|_| !dir.is_symlink()).flatten().flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    directories.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())).collect()
}

/// Returns the images by the name of their volume.
fn images(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().filter(|_| !dir.is_symlink()).flatten().flatten();
    entries.filter_map(|entry| {
        let file = entry.file_name().into_string().ok()?;
        let is_copy = file.ends_with(corten_api::replication::EXTENSION) && !file.starts_with('.');
        Some((file.strip_suffix(corten_volume::EXTENSION).or(is_copy.then_some(&file))?.to_owned(), entry.path()))
    })
}

/// Returns `NAMESPACE/CLAIM` by volume name. Only a running server knows them.
fn claims(settings: &Settings) -> anyhow::Result<BTreeMap<String, String>> {
    let volumes = control::query(&settings.paths.run_dir, async |connection| {
        Ok(Api::<PersistentVolume>::all(connection.client.clone()).list(&ListParams::default().match_any()).await?)
    })?;
    let claim = |volume: PersistentVolume| {
        let claim = volume.spec?.claim_ref?;
        Some((volume.metadata.name?, format!("{}/{}", claim.namespace?, claim.name?)))
    };
    Ok(volumes.into_iter().filter_map(claim).collect())
}
