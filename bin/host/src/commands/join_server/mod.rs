//! `corten join --server`.

mod former;

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use corten_base::Clock;
use corten_config::network::NetworkDocument;
use corten_config::paths::KEY_FILE;
use corten_config::{Configuration, Settings, Values, files};
use corten_join::{Bootstrap, JoinToken, ServerUrl};
use corten_members::{JoinRequest, JoinResponse};
use corten_pki::{Pki, PkiOptions};
use corten_server::ClusterFiles;
use corten_store::{Invitation, Peer, Store, cluster_version};

use super::join::check_family;
use crate::instance::DataLock;
use crate::layers::Layers;
use crate::{checks, cluster_files, daemon, preflight, remove};
use former::FormerNode;

/// Makes the data directory that of a server of the cluster at `url`. On a new machine, a failure leaves no data
/// directory. A former node loses nothing, and can repeat the command.
pub(super) async fn join(
    layers: &mut Layers,
    url: &ServerUrl,
    token: Option<&JoinToken>,
    force: bool,
) -> anyhow::Result<()> {
    layers.membership = None;
    layers.joins_through = Some(url.clone());
    let former = FormerNode::find(layers, url, token, force).await?;
    if let Some(former) = former.as_ref().filter(|_| !force)
        && former.is_member(url).await
    {
        return former.look_for_members_at(url).await;
    }
    let bootstrap = match connect(url, token).await {
        Err(error) if !force && former.as_ref().is_some_and(FormerNode::uses_etcd) => {
            eprintln!("note: starting with the saved keys: {error:#}");
            return Ok(());
        }
        result => result?,
    };
    if let Some(former) = former.as_ref().filter(|_| !force) {
        former.check_epoch(&bootstrap).await?;
    }
    let former_addresses = former.as_ref().map(FormerNode::addresses).unwrap_or_default();
    let request =
        JoinRequest { node_name: layers.node_name(), former_addresses, version: Some(cluster_version::SUPPORTED) };
    enroll(layers, &bootstrap, bootstrap.join_server(&request).await?, former.as_ref()).await
}

async fn connect(url: &ServerUrl, token: Option<&JoinToken>) -> anyhow::Result<Bootstrap> {
    let token = token.context("--token is required: run `corten token create --server` on a server")?;
    let bootstrap = Bootstrap::connect(url, token, &Clock::system()).await?;
    bootstrap.cluster_config::<NetworkDocument>().await?;
    Ok(bootstrap)
}

/// Saves the cluster's keys and options, and joins its store.
async fn enroll(
    layers: &mut Layers,
    bootstrap: &Bootstrap,
    response: JoinResponse,
    former: Option<&FormerNode>,
) -> anyhow::Result<()> {
    let unknown = Settings::with_dirs(layers.data_dir(), layers.data_dir());
    let files: ClusterFiles = response.files.into_iter().map(|(name, text)| (name, text.into())).collect();

    // The external etcd's certificates are kept with the cluster's, under the names of their options.
    let mut inherited = cluster_files::options(&files)?;
    let etcd_files = || {
        files.iter().filter(|(name, _)| {
            ["datastore-cafile", "datastore-certfile", "datastore-keyfile"].contains(&name.as_str())
        })
    };
    let without_files = inherited.clone();
    etcd_files().for_each(|(name, _)| inherited.set(name, unknown.paths.pki_dir().join(name).display()));
    let cluster_options = cluster_files::cluster_options(&files)?;
    layers.inherit(without_files, cluster_options.clone())?;
    let config = layers.resolve()?;
    check_options(layers, &config, &inherited)?;
    let _reserved = daemon::reserve(layers, &config, false)?;
    check_family(&config, bootstrap, "all servers need node IPs of one family", ", or join as a worker").await?;
    layers.inherit(inherited, cluster_options)?;
    let config = layers.resolve()?;
    let settings = &config.settings;
    if !layers.options.ignore_preflight_errors {
        checks::require_to_join(&config)?;
    }
    preflight::create_data_dir(settings)?;
    let _lock = former.is_none().then(|| DataLock::acquire(settings)).transpose()?;
    let enroll = async {
        // First, so that `reset` finds the files. The settings of an earlier start locate pods that may still run.
        let mut saved = layers.previous.as_ref().unwrap_or(settings).clone();
        (saved.node.server, saved.sources.inherited) = (None, settings.sources.inherited.clone());
        saved.node.ip = settings.node.ip;
        saved.save()?;
        crate::address::pin(settings);
        config.cache.save(&settings.paths.data_dir)?;
        former.map_or(Ok(()), |former| former.set_store_aside(files.get(KEY_FILE)))?;
        cluster_files::install_keys(&settings.paths.pki_dir(), &files)?;
        let pki = open_pki(&config)?;
        etcd_files().try_for_each(|(name, content)| {
            files::replace(&settings.paths.pki_dir().join(name), &content[..], 0o600)
        })?;
        match response.invitation {
            Some(invitation) => join_store(&config, &pki, invitation).await,
            None => install_key_file(&settings.store_directory().key_file, &files),
        }
    };
    enroll.await.inspect_err(|_| {
        if former.is_none() {
            let _ = remove::undo_join(settings);
        }
    })
}

/// Fails if this machine was given another network or store than the cluster has.
fn check_options(layers: &Layers, config: &Configuration, cluster: &Values) -> anyhow::Result<()> {
    let given = layers.new_options();
    for name in cluster_files::fixed_options(&config.settings).0.keys() {
        if let Some((value, actual)) = given
            .0
            .get(name)
            .map(|items| items.join(","))
            .zip(cluster.first(name))
            .filter(|(value, actual)| value != actual)
        {
            bail!("the cluster has --{name} {actual}, not {value}: omit the option, because all servers must agree");
        }
    }
    ensure!(
        !config.options.uses_external_etcd() || cluster.0.contains_key("datastore-endpoint"),
        "the cluster uses the built-in store: omit --datastore-endpoint"
    );
    Ok(())
}

fn open_pki(Configuration { settings, options, .. }: &Configuration) -> anyhow::Result<Pki> {
    let options = PkiOptions {
        node_name: settings.node.name.clone(),
        addresses: settings.node.ips(),
        service_address: IpAddr::V4(settings.network.ranges.api_address()),
        names: options.certificate_names(),
    };
    Ok(Pki::open(&settings.paths.pki_dir(), &options, Clock::system().now())?)
}

async fn join_store(config: &Configuration, pki: &Pki, invitation: Invitation) -> anyhow::Result<()> {
    let Configuration { settings, options, .. } = config;
    let peer = Peer { name: settings.node.name.clone(), address: (settings.node.ip, options.peer_port).into() };
    let is_second = invitation.addresses.len() == 1;
    Store::join(
        settings.store_directory(),
        corten_members::peer_config(peer, config.listen_address(), pki)?,
        invitation,
    )
    .await
    .context("cannot join the store")?;
    if is_second {
        eprintln!("note: two servers need each other for a quorum; add a third to survive the loss of one");
    }
    Ok(())
}

/// With an external etcd, all servers have the same key file.
fn install_key_file(path: &Path, files: &ClusterFiles) -> anyhow::Result<()> {
    let content = files.get(KEY_FILE).context("the server sent no encryption key")?;
    ensure!(
        fs::read(path).ok().is_none_or(|existing| existing == content[..]),
        "{} has other keys than the cluster: move it away, or choose another --encryption-key-file",
        path.display()
    );
    files::replace(path, &content[..], 0o600)
}
