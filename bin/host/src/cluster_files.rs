//! The keys and options that belong to a cluster and not to one server. Snapshots contain them, and new servers
//! receive them.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, ensure};
use corten_config::cluster::{CACHE_FILE, Cache, Document};
use corten_config::paths::{KEY_FILE, RUN_DIR};
use corten_config::{Configuration, Settings, Values, files, formats};
use corten_join::KnownEpoch;
use corten_pki::{ClusterCa, ROTATION_FILE, Rotation, SHARED_FILES};
use corten_roles::CLUSTER_ID_FILE;
use corten_server::ClusterFiles;
use serde::{Deserialize, Serialize};

/// Name of the options among the files, and in the data directory until the next start has saved them.
pub(crate) const OPTIONS: &str = "cluster-options.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct OptionsFile {
    version: u32,
    options: Values,
}

/// Returns the options in which the servers of a cluster must agree.
pub(crate) fn fixed_options(settings: &Settings) -> Values {
    let mut options = Values::default();
    settings.network.options().into_iter().for_each(|(name, value)| options.set(name, value));
    options.set("api-port", settings.node.api_port);
    // The port is 0 if the settings are unknown.
    options.filter(|_| settings.node.api_port != 0)
}

/// Reads the files for a snapshot. `values` are the options in effect.
pub(crate) fn collect(settings: &Settings, values: &Values) -> anyhow::Result<ClusterFiles> {
    collect_with(settings, &values.select(|policy| policy.is_inherited))
}

/// Reads the files for a new server, which include the access to an external etcd.
pub(crate) fn collect_for_server(config: &Configuration) -> anyhow::Result<ClusterFiles> {
    let Configuration { settings, options, .. } = config;
    let values = config.effective.over(&settings.sources.all());
    let etcd = values.filter(|name| name == "datastore-endpoint");
    let mut files = collect_with(settings, &etcd.over(&values.select(|policy| policy.is_inherited)))?;
    let key_file = settings.store_directory().key_file;
    for (name, path) in options.datastore_files().chain(options.uses_external_etcd().then_some((KEY_FILE, &*key_file)))
    {
        files.insert(name.to_owned(), read(path)?.into());
    }
    Ok(files)
}

fn collect_with(settings: &Settings, inherited: &Values) -> anyhow::Result<ClusterFiles> {
    let options = OptionsFile { version: VERSION, options: fixed_options(settings).over(inherited) };
    let mut files = ClusterFiles::from([(OPTIONS.to_owned(), serde_json::to_vec(&options)?.into())]);
    for name in SHARED_FILES {
        files.insert(name.to_owned(), read(&settings.paths.pki_dir().join(name))?.into());
    }
    let rotation = settings.paths.pki_dir().join(ROTATION_FILE);
    if rotation.exists() {
        files.insert(ROTATION_FILE.to_owned(), read(&rotation)?.into());
    }
    Ok(files)
}

/// Returns the options among the files.
pub(crate) fn options(files: &ClusterFiles) -> anyhow::Result<Values> {
    parse_options(Path::new(OPTIONS), file(files, OPTIONS)?)
}

/// Adds an option for the next start to the files.
pub(crate) fn set_option(files: &mut ClusterFiles, name: &str, value: &str) -> anyhow::Result<()> {
    let mut options = options(files)?;
    options.set(name, value);
    files.insert(OPTIONS.to_owned(), serde_json::to_vec(&OptionsFile { version: VERSION, options })?.into());
    Ok(())
}

/// Returns the cluster options among the files. An earlier release has none.
pub(crate) fn cluster_options(files: &ClusterFiles) -> anyhow::Result<Option<Document>> {
    files.get(CACHE_FILE).map_or(Ok(None), |bytes| Ok(Cache::decode(Path::new(CACHE_FILE), bytes)?.document))
}

/// Returns the options that [`install`] left for the next start.
pub(crate) fn pending_options(data_dir: &Path) -> anyhow::Result<Option<Values>> {
    let path = data_dir.join(OPTIONS);
    path.exists().then(|| parse_options(&path, &read(&path)?)).transpose()
}

/// Fails if the files are incomplete, or the data directory belongs to a worker or to another cluster.
pub(crate) fn check(data_dir: &Path, files: &ClusterFiles) -> anyhow::Result<()> {
    options(files)?;
    cluster_options(files)?;
    SHARED_FILES.iter().try_for_each(|name| file(files, name).map(drop))?;
    formats::check(data_dir)?;
    let (dir, remedy) =
        (data_dir.display(), "choose another --data-dir, or delete it and its volumes with `corten reset`");
    let is_worker = matches!(Settings::load(data_dir), Ok(Some(saved)) if saved.node.is_worker());
    ensure!(!is_worker, "{dir} belongs to a worker: {remedy}");
    // One matching file is enough, so that a restore can replace a damaged one.
    let pki_dir = Settings::with_dirs(data_dir, Path::new(RUN_DIR)).paths.pki_dir();
    let matches = |name: &&str| Some(fs::read(pki_dir.join(name)).ok()? == file(files, name).ok()?);
    let found: Vec<bool> = SHARED_FILES.iter().filter_map(matches).collect();
    let own_ca = fs::read(pki_dir.join("ca.crt")).unwrap_or_default();
    let is_rotated = rotation(files)?.is_some_and(|theirs| knows(&theirs, &own_ca)) || has_later_keys(&pki_dir, files)?;
    ensure!(
        found.is_empty() || found.contains(&true) || is_rotated,
        "{dir} holds another cluster, with a different CA: {remedy}"
    );
    Ok(())
}

/// Whether this server's keys have replaced those among the files, which someone else may have.
pub(crate) fn has_later_keys(pki_dir: &Path, files: &ClusterFiles) -> anyhow::Result<bool> {
    let Ok(Some(own)) = Rotation::load(pki_dir) else { return Ok(false) };
    let theirs = rotation(files)?.as_ref().map(Rotation::position);
    Ok(knows(&own, file(files, "ca.crt")?) && Some(own.position()) > theirs)
}

fn rotation(files: &ClusterFiles) -> anyhow::Result<Option<Rotation>> {
    Ok(files.get(ROTATION_FILE).map(|bytes| Rotation::decode(Path::new(ROTATION_FILE), bytes)).transpose()?)
}

fn knows(rotation: &Rotation, ca_pem: &[u8]) -> bool {
    ClusterCa::parse(String::from_utf8_lossy(ca_pem).into_owned()).is_ok_and(|ca| rotation.knows(&ca.fingerprint()))
}

/// Writes the options for the next start, and the keys unless this server has later ones.
pub(crate) fn install(data_dir: &Path, files: &ClusterFiles) -> anyhow::Result<()> {
    let pki_dir = Settings::with_dirs(data_dir, Path::new(RUN_DIR)).paths.pki_dir();
    if !has_later_keys(&pki_dir, files)? {
        install_keys(&pki_dir, files)?;
    }
    files::remove(&pki_dir.join(CLUSTER_ID_FILE))?;
    KnownEpoch::load(&pki_dir).forget()?;
    Cache::restored(cluster_options(files)?).save(data_dir)?;
    files::replace(&data_dir.join(OPTIONS), file(files, OPTIONS)?, 0o600)
}

pub(crate) fn install_keys(pki_dir: &Path, files: &ClusterFiles) -> anyhow::Result<()> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(pki_dir);
    created.with_context(|| format!("cannot create {}", pki_dir.display()))?;
    SHARED_FILES.iter().try_for_each(|name| files::replace(&pki_dir.join(name), file(files, name)?, 0o600))?;
    match rotation(files)? {
        Some(rotation) => Ok(rotation.save(pki_dir)?),
        None => files::remove(&pki_dir.join(ROTATION_FILE)),
    }
}

fn parse_options(path: &Path, bytes: &[u8]) -> anyhow::Result<Values> {
    formats::check_json(path, bytes, VERSION)?;
    let file: OptionsFile = serde_json::from_slice(bytes).with_context(|| format!("{} is damaged", path.display()))?;
    Ok(file.options)
}

fn file<'a>(files: &'a ClusterFiles, name: &str) -> anyhow::Result<&'a [u8]> {
    files.get(name).map(|bytes| &bytes[..]).with_context(|| format!("the cluster's {name} is missing"))
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
