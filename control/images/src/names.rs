//! The names of the registry: those of all servers, and those that servers had while it had content.
//!
//! Workloads keep naming an image by the address that it was pushed to, long after that server has gone.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use corten_apiserver::SERVERS_PREFIX;
use corten_image::ImageRef;
use corten_jobs::{Job, Next, async_trait};
use corten_registry::{Members, Pushed, Registry};
use corten_server::{Peers, ServerContext};
use corten_store::{Changes, Record, Snapshot, Store, cluster_version};

/// `HOST:PORT` pairs, oldest first.
pub(crate) static HOSTS: Record<Vec<String>> =
    Record::new("the registry's host names", "/registry/corten-images/hosts", 1);
const MAX_NAMES: usize = 1024;

/// Tells which images are in the registry.
pub struct Names {
    pub(crate) store: Store,
    /// This server's node name.
    pub(crate) server: String,
    /// The names and addresses in this server's certificate.
    hosts: Vec<String>,
    port: u16,
    pub(crate) images_dir: PathBuf,
}

impl Names {
    pub(crate) fn new(cx: &ServerContext) -> Self {
        let (port, images_dir) = (cx.started().node().api_port, cx.started().paths().images_dir());
        Self {
            store: cx.store.clone(),
            server: cx.name().to_owned(),
            hosts: cx.pki.apiserver_hosts(),
            port,
            images_dir,
        }
    }

    /// Returns all `HOST:PORT` pairs.
    pub(crate) fn all(&self) -> Vec<String> {
        let snapshot = self.store.snapshot();
        let others = snapshot.below(SERVERS_PREFIX).map(|(address, _)| self.with_port(address));
        // The names of the current servers work even if the record is unreadable.
        let recorded = HOSTS.read(&snapshot).ok().flatten().unwrap_or_default();
        let mut seen = BTreeSet::new();
        self.own().chain(others).chain(recorded).filter(|name| seen.insert(name.clone())).collect()
    }

    /// Returns `host` if it is a name of the registry, and otherwise one that is.
    #[must_use]
    pub fn preferring(&self, host: &str) -> String {
        if self.all().iter().any(|name| name == host) { host.to_owned() } else { self.with_port("localhost") }
    }

    /// Whether the registry has a tag with this full name.
    pub(crate) fn has_tag(&self, name: &str) -> bool {
        self.parse(name)
            .is_some_and(|name| corten_registry::has_tag(&self.images_dir, name.repository(), name.version()))
    }

    /// Returns the servers.
    pub(crate) fn members(&self, snapshot: &Snapshot) -> Members {
        let mut members = Peers::members(snapshot);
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

    /// Parses an image name if it is in the registry.
    #[must_use]
    pub fn parse(&self, name: &str) -> Option<ImageRef> {
        // Most names are ruled out without a look at the store.
        if self.port != 443 && !name.split_once('/')?.0.contains(':') {
            return None;
        }
        let name: ImageRef = name.parse().ok()?;
        self.all().iter().any(|known| corten_image::is_named(name.registry(), known)).then_some(name)
    }

    /// Whether the registry of an image is a server's host, on any port.
    pub(crate) fn has_host(&self, registry: &str) -> bool {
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

/// Adds this server's names to the record, once the registry has content.
pub(crate) struct Recorder {
    names: Arc<Names>,
    /// `None` once it has content.
    unused: Option<Arc<Registry>>,
    version: Changes,
}

impl Recorder {
    pub(crate) fn new(names: &Arc<Names>, registry: &Arc<Registry>) -> Self {
        let version = Changes::of(&names.store, &[cluster_version::KEY]);
        Self { names: Arc::clone(names), unused: Some(Arc::clone(registry)), version }
    }
}

#[async_trait]
impl Job for Recorder {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let store = &self.names.store;
        if self.unused.is_none() && cluster_version::of(&store.snapshot()) >= cluster_version::IMAGE_COPIES {
            let add = |names: &mut Vec<String>| {
                names.extend(Vec::from_iter(self.names.own().filter(|name| !names.contains(name))));
                names.drain(..names.len().saturating_sub(MAX_NAMES));
            };
            store.read_barrier().await?;
            HOSTS.update(store, add).await?;
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        match &self.unused {
            Some(registry) => registry.used().await,
            None => self.version.next().await,
        }
        self.unused = None;
    }
}
