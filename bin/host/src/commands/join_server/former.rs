//! `corten join --server` on a machine that has been a node of the cluster. It keeps its name, volumes and images.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context, ensure};
use bytes::Bytes;
use corten_admin_api::members::MemberInfo;
use corten_base::Clock;
use corten_config::Settings;
use corten_config::{files, formats};
use corten_join::{Bootstrap, JoinToken, KnownEpoch, ServerUrl};
use corten_pki::{ClusterCa, Rotation};
use corten_store::OpenError;
use corten_store::offline::{self, Report};

use crate::instance::DataLock;
use crate::layers::Layers;
use crate::{cluster_files, daemon, other_servers};

const MAX_SEEDS: usize = 32;

/// The relation of this machine's CA to the cluster that it joins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Accepted,
    /// A rotation has replaced it.
    Retired,
    Foreign,
}

impl Standing {
    async fn of(ca: &ClusterCa, pki_dir: &Path, url: &ServerUrl, token: &JoinToken) -> Self {
        if token.ca_fingerprint() == ca.fingerprint() {
            return Self::Accepted;
        }
        // The cross-certificates let a former CA verify the server.
        let published = other_servers::authorities(ca, url).await;
        let has = |fingerprint: &str| published.as_ref().is_some_and(|pem| ClusterCa::find(pem, fingerprint).is_some());
        if has(token.ca_fingerprint()) {
            return if has(&ca.fingerprint()) { Self::Accepted } else { Self::Retired };
        }
        // The command may be repeated at every boot, with the token of the first join.
        let is_known = matches!(Rotation::load(pki_dir), Ok(Some(rotation)) if rotation.knows(token.ca_fingerprint()));
        if is_known { Self::Accepted } else { Self::Foreign }
    }
}

/// A stopped server or worker.
pub(super) struct FormerNode {
    settings: Settings,
    uses_etcd: bool,
    last_address: Option<IpAddr>,
    standing: Standing,
    /// `None` if the store is missing or unreadable.
    store: Option<Report>,
    _lock: DataLock,
}

impl FormerNode {
    /// Returns `None` on a new machine. Fails if the data is another cluster's, or if the node could not start.
    pub(super) async fn find(
        layers: &Layers,
        url: &ServerUrl,
        token: Option<&JoinToken>,
        force: bool,
    ) -> anyhow::Result<Option<Self>> {
        let data_dir = layers.data_dir();
        let unknown = Settings::with_dirs(data_dir, data_dir);
        let has_store = offline::exists(&unknown.store_directory());
        if layers.previous.is_none() && !has_store && !unknown.paths.pki_dir().exists() {
            return Ok(None);
        }
        formats::check(data_dir)?;
        let ca_file = unknown.paths.pki_dir().join("ca.crt");
        let ca = fs::read_to_string(&ca_file).ok().and_then(|pem| ClusterCa::parse(pem).ok());
        ensure!(
            ca.is_some() || token.is_none() || !has_store || force,
            "{} is missing or damaged, so the data may be another cluster's: if it is this cluster's, add --force, which \
             replaces the keys and keeps the volumes",
            ca_file.display()
        );
        let standing = match token.zip(ca) {
            Some((token, ca)) => Standing::of(&ca, &unknown.paths.pki_dir(), url, token).await,
            None => Standing::Accepted,
        };
        ensure!(
            standing != Standing::Foreign,
            "{} holds another cluster's data: choose another --data-dir, or delete it and its volumes with `corten reset`",
            data_dir.display()
        );
        let config = layers.resolve()?;
        layers.check_node_name(&config.settings)?;
        daemon::reserve(layers, &config, false)?;
        let (uses_etcd, settings) = (config.options.uses_external_etcd(), config.settings);
        let lock = DataLock::acquire(&settings)?;
        let store = match offline::verify(&settings.store_directory()) {
            Err(error @ OpenError::Version { .. }) => return Err(error.into()),
            result => result.ok(),
        };
        let last_address = layers.previous.as_ref().map(|saved| saved.node.ip);
        Ok(Some(Self { settings, uses_etcd, last_address, standing, store, _lock: lock }))
    }

    pub(super) fn uses_etcd(&self) -> bool {
        self.uses_etcd && self.settings.store_directory().key_file.exists()
    }

    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        self.last_address.into_iter().chain([self.settings.node.ip]).collect()
    }

    /// Whether the store is that of a current member. It is taken for one if the server at `url` does not respond, so
    /// that the command can be repeated at every boot.
    pub(super) async fn is_member(&self, url: &ServerUrl) -> bool {
        if self.standing == Standing::Retired {
            return false;
        }
        let is_usable =
            |store: &&Report| store.has_peers && store.damage.is_none() && store.epoch >= self.known_epoch();
        let Some(store) = self.store.as_ref().filter(is_usable) else { return false };
        let id = MemberInfo::format_id(store.member);
        let Some(members) = other_servers::members(&self.settings.paths.pki_dir(), url).await else {
            eprintln!("warning: no server of this cluster responds at {url}; starting with this machine's store");
            return true;
        };
        members.iter().any(|member| member.id == id)
    }

    /// Makes the member contact the server at `url`, whose address may be new to it.
    pub(super) async fn look_for_members_at(&self, url: &ServerUrl) -> anyhow::Result<()> {
        let peers = self.store.iter().flat_map(|store| &store.peers);
        let ports: BTreeSet<u16> = peers.map(|peer| peer.address.port()).collect();
        let hosts = tokio::net::lookup_host((url.host(), 0)).await;
        let hosts = hosts.inspect_err(|error| eprintln!("warning: cannot resolve {}: {error}", url.host()));
        let hosts = hosts.into_iter().flatten().filter(|host| host.is_ipv4() == self.settings.node.ip.is_ipv4());
        let seeds = hosts.flat_map(|host| ports.iter().map(move |port| SocketAddr::new(host.ip(), *port)));
        let seeds: Vec<SocketAddr> = seeds.take(MAX_SEEDS).collect();
        if !seeds.is_empty() {
            offline::set_seeds(&self.settings.store_directory(), seeds)?;
        }
        Ok(())
    }

    /// Fails if this machine may be the one that the others should join.
    pub(super) async fn check_epoch(&self, bootstrap: &Bootstrap) -> anyhow::Result<()> {
        let known = self.known_epoch().max(self.store.as_ref().map_or(0, |store| store.epoch));
        let epoch = bootstrap.epoch(known).await?;
        ensure!(
            self.store.as_ref().is_none_or(|store| store.has_peers || store.epoch < epoch),
            "{} holds a cluster with no other server: start it with `corten up`, or add --force to set its store aside",
            self.settings.paths.data_dir.display()
        );
        Ok(())
    }

    /// Makes room for the cluster's data. `shared_keys` is the key file of a cluster on an external etcd.
    pub(super) fn set_store_aside(&self, shared_keys: Option<&Bytes>) -> anyhow::Result<()> {
        let store = self.settings.store_directory();
        if let Some(archive) = offline::set_aside(&store, Clock::system().now())? {
            eprintln!("note: volumes and images are kept; the previous store is in {}", archive.display());
        }
        if shared_keys.is_some_and(|shared| fs::read(&store.key_file).is_ok_and(|keys| keys != shared[..])) {
            let aside = store.key_file.with_extension("replaced");
            fs::rename(&store.key_file, &aside).with_context(|| format!("cannot create {}", aside.display()))?;
            eprintln!("note: the previous key file is {}", aside.display());
        }
        KnownEpoch::load(&self.settings.paths.pki_dir()).forget()?;
        files::remove(&self.settings.paths.data_dir.join(cluster_files::OPTIONS))
    }

    fn known_epoch(&self) -> u64 {
        KnownEpoch::load(&self.settings.paths.pki_dir()).get()
    }
}
