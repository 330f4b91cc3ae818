//! Opens the store, and checks that it holds this server's cluster.

use std::time::Duration;

use anyhow::{Context, ensure};
use corten_api::api::core::v1::Namespace;
use corten_base::Clock;
use corten_config::Configuration;
use corten_server::SECRETS_PREFIX;
use corten_store::{EtcdOptions, Location, Store, cluster_version};

/// How long old revisions stay readable. Matches upstream's etcd compaction interval: clients expect a continue token
/// to expire after this time.
const HISTORY_RETENTION: Duration = Duration::from_secs(5 * 60);
/// Size limit of the history across all resource types. At hundreds of writes per second it should cover the time
/// between a client's list and its watch; otherwise the watch fails with 410 and the client relists. An idle cluster
/// does not use this much, because revisions also expire by age.
const HISTORY_BYTES: usize = 32 << 20;
/// The file in the PKI's directory that names the cluster: the UID of the namespace `kube-system`.
pub const CLUSTER_ID_FILE: &str = "cluster-id";

pub(crate) async fn open(config: &Configuration, clock: Clock) -> anyhow::Result<Store> {
    let location = location(config)?;
    let options = corten_store::Options { location, history: HISTORY_RETENTION, history_bytes: HISTORY_BYTES, clock };
    let store = Store::open(options).await.context("cannot open the store")?;
    cluster_version::check(&store.snapshot())?;
    let path = config.paths().pki_dir().join(CLUSTER_ID_FILE);
    if let (Ok(expected), Some(found)) = (std::fs::read_to_string(&path), cluster_id(&store)) {
        ensure!(
            expected.trim() == found,
            "the store holds another cluster's data: its ID is {found}, and {} has {}. Put this cluster's store back, \
             or move a cluster with `corten snapshot save` and `corten snapshot restore`",
            path.display(),
            expected.trim()
        );
    }
    Ok(store)
}

fn location(config: &Configuration) -> anyhow::Result<Location> {
    let (options, directory) = (&config.options, config.settings.store_directory());
    if !options.uses_external_etcd() {
        return Ok(Location::Disk(directory));
    }
    let (endpoints, encrypted_prefix) = (options.datastore_endpoint.clone(), SECRETS_PREFIX.into());
    Ok(Location::Etcd(EtcdOptions {
        endpoints,
        tls: crate::options::datastore_tls(options)?,
        directory,
        encrypted_prefix,
    }))
}

/// Saves the cluster's ID once the store has one. A failure only postpones this to the next start.
pub(crate) fn record_cluster_id(config: &Configuration, store: &Store) {
    let path = config.paths().pki_dir().join(CLUSTER_ID_FILE);
    if let Some(id) = cluster_id(store).filter(|_| !path.exists())
        && let Err(error) = corten_base::write_atomic(&path, format!("{id}\n").as_bytes(), 0o600)
    {
        tracing::warn!(%error, "cannot write {}", path.display());
    }
}

fn cluster_id(store: &Store) -> Option<String> {
    corten_server::object::<Namespace>(&store.snapshot(), "/registry/namespaces/kube-system")?.metadata.uid
}
