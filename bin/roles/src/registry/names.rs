//! The names of the registry: those of all servers, and those that servers had while it had content.
//!
//! Workloads keep naming an image by the address that it was pushed to, long after that server has gone.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_base::Backoff;
use corten_image::ImageRef;
use corten_registry::{Members, Pushed, Registry};
use corten_store::cluster_version::IMAGE_COPIES;
use corten_store::{Compare, Op, Outcome, Snapshot, Store, StoreError, Txn};

use super::servers;
use crate::records::wait_for_version;

/// A JSON list of `HOST:PORT` pairs, oldest first.
const KEY: &[u8] = b"/registry/corten-images/hosts";
const MAX_NAMES: usize = 1024;
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), 2, Duration::from_secs(10));

pub(crate) struct Names {
    pub(super) store: Store,
    /// This server's node name.
    pub(super) server: String,
    /// The names and addresses in this server's certificate.
    pub(super) hosts: Vec<String>,
    pub(super) port: u16,
    pub(super) images_dir: PathBuf,
}

impl Names {
    /// Returns all `HOST:PORT` pairs.
    pub(super) fn all(&self) -> Vec<String> {
        let snapshot = self.store.snapshot();
        let others = servers::alive(&snapshot).map(|address| self.with_port(address));
        let mut seen = BTreeSet::new();
        self.own().chain(others).chain(recorded(&snapshot)).filter(|name| seen.insert(name.clone())).collect()
    }

    /// Returns `host` if it is a name of the registry, and otherwise one that is.
    pub(crate) fn preferring(&self, host: &str) -> String {
        if self.all().iter().any(|name| name == host) { host.to_owned() } else { self.with_port("localhost") }
    }

    /// Whether the registry has a tag with this full name.
    pub(crate) fn has_tag(&self, name: &str) -> bool {
        self.parse(name)
            .is_some_and(|name| corten_registry::has_tag(&self.images_dir, name.repository(), name.version()))
    }

    /// Returns the servers.
    pub(crate) fn members(&self, snapshot: &Snapshot) -> Members {
        let mut members = servers::members(snapshot);
        members.insert(self.server.clone(), true);
        members
    }

    /// Returns the image with this full name, if the registry's records have it, and its full name by digest.
    pub(crate) fn find(&self, snapshot: &Snapshot, name: &str) -> Option<(String, Pushed)> {
        let name = self.parse(name)?;
        let pushed = corten_registry::find(snapshot, &self.members(snapshot), name.repository(), name.version())?;
        Some((format!("{}/{}@{}", name.registry(), pushed.repository, pushed.digest), pushed))
    }

    /// Returns the recorded images that have one of these image keys, each under a full name by digest.
    pub(crate) fn find_all(&self, snapshot: &Snapshot, keys: &BTreeSet<&str>) -> BTreeMap<String, Pushed> {
        let host = self.own().next().unwrap_or_default();
        let by_digest =
            corten_registry::find_digests(snapshot, &self.members(snapshot), |digest| keys.contains(digest));
        let by_digest =
            by_digest.into_iter().map(|pushed| (format!("{host}/{}@{}", pushed.repository, pushed.digest), pushed));
        // One name for each digest, preferably at the host that a workload names.
        let found = by_digest.chain(keys.iter().filter_map(|key| self.find(snapshot, key)));
        let unique: BTreeMap<_, _> = found.map(|(name, pushed)| (pushed.digest.clone(), (name, pushed))).collect();
        unique.into_values().collect()
    }

    /// Returns the repositories that have an image on this server only.
    pub(crate) fn only_on(&self, snapshot: &Snapshot, server: &str) -> BTreeSet<String> {
        corten_registry::only_on(snapshot, &self.members(snapshot), server)
    }

    /// Adds this server's names to the record, once the registry has content.
    pub(super) async fn record_once_used(self: Arc<Self>, registry: Arc<Registry>) {
        registry.used().await;
        wait_for_version(&self.store, IMAGE_COPIES).await;
        let mut backoff = RETRY;
        loop {
            match self.record().await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "cannot record the registry's names"),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Returns false if another server has changed the record meanwhile.
    async fn record(&self) -> Result<bool, StoreError> {
        let snapshot = self.store.read().await?;
        let mut names = recorded(&snapshot);
        let revision = snapshot.get(KEY).map_or(0, |entry| entry.mod_revision);
        drop(snapshot);
        let missing: Vec<String> = self.own().filter(|name| !names.contains(name)).collect();
        if missing.is_empty() {
            return Ok(true);
        }
        names.extend(missing);
        let value = serde_json::json!(names[names.len().saturating_sub(MAX_NAMES)..]).to_string().into();
        let put = Op::Put { key: KEY.into(), value, stamp: None, lease: 0 };
        let txn = Txn { compare: vec![Compare::ModRevision(KEY.into(), revision)], then: vec![put] };
        Ok(matches!(self.store.transact(txn).await?, Outcome::Committed { .. }))
    }

    /// Parses an image name if it is in the registry.
    pub(crate) fn parse(&self, name: &str) -> Option<ImageRef> {
        // Most names are ruled out without a look at the store.
        if self.port != 443 && !name.split_once('/')?.0.contains(':') {
            return None;
        }
        let name: ImageRef = name.parse().ok()?;
        self.all().iter().any(|known| corten_image::is_named(name.registry(), known)).then_some(name)
    }

    /// Whether the registry of an image is a server's host, on any port.
    pub(super) fn has_host(&self, registry: &str) -> bool {
        let host = |name: &str| name.rsplit_once(':').map_or(name, |(host, _)| host).to_ascii_lowercase();
        let wanted = host(registry);
        let matches =
            |known: String| known.strip_prefix('*').map_or(known == wanted, |domain| wanted.ends_with(domain));
        registry != "localhost" && self.all().iter().map(|name| host(name)).any(matches)
    }

    fn own(&self) -> impl Iterator<Item = String> {
        self.hosts.iter().map(|host| self.with_port(host))
    }

    fn with_port(&self, host: &str) -> String {
        if host.contains(':') { format!("[{host}]:{}", self.port) } else { format!("{host}:{}", self.port) }
    }
}

fn recorded(snapshot: &Snapshot) -> Vec<String> {
    snapshot.get(KEY).and_then(|entry| serde_json::from_slice(&entry.value).ok()).unwrap_or_default()
}
