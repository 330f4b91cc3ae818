//! `corten join --server`.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use corten_base::Clock;
use corten_join::{Bootstrap, JoinToken, ServerUrl};
use corten_pki::{Pki, PkiOptions};
use corten_roles::ClusterFiles;
use corten_roles::members::{self, JoinRequest, JoinResponse};
use corten_store::{Invitation, Peer, Store};

use crate::cluster_config::ClusterConfig;
use crate::instance::DataLock;
use crate::options::{Configuration, Values};
use crate::settings::{KEY_FILE, Settings};
use crate::{cluster_files, daemon, files, host, preflight, remove};

/// Makes the data directory that of a server of the cluster at `url`. A failure leaves no data directory.
pub(super) async fn join(
    configuration: &mut Configuration,
    url: &ServerUrl,
    token: Option<&JoinToken>,
) -> anyhow::Result<()> {
    if let Some(saved) = &configuration.previous {
        return check_repeated(saved, token);
    }
    let data_dir = configuration.data_dir().to_owned();
    let unknown = Settings::with_dirs(&data_dir, &data_dir);
    let is_empty = !corten_store::offline::exists(&unknown.store_directory()) && !unknown.pki_dir().exists();
    ensure!(
        is_empty,
        "{} holds a cluster's data: run `corten reset`, or choose another --data-dir",
        data_dir.display()
    );
    let token = token.context("--token is required: run `corten token create --server` on a server")?;
    let bootstrap = Bootstrap::connect(url, token, &Clock::system()).await?;
    bootstrap.cluster_config::<ClusterConfig>().await?;
    let response: JoinResponse = bootstrap.join_server(&JoinRequest { node_name: configuration.node_name() }).await?;
    let files: ClusterFiles = response.files.into_iter().map(|(name, text)| (name, text.into())).collect();

    // The external etcd's certificates are kept with the cluster's, under the names of their options.
    let mut inherited = cluster_files::options(&files)?;
    let etcd_files = || {
        files.iter().filter(|(name, _)| {
            ["datastore-cafile", "datastore-certfile", "datastore-keyfile"].contains(&name.as_str())
        })
    };
    let without_files = inherited.clone();
    etcd_files().for_each(|(name, _)| inherited.set(name, unknown.pki_dir().join(name).display()));
    configuration.inherit(without_files)?;
    check_options(&configuration.settings()?, &inherited)?;
    let _reserved = daemon::reserve(configuration, &configuration.settings()?, false)?;
    configuration.inherit(inherited)?;
    let settings = configuration.settings()?;
    if !configuration.options.ignore_preflight_errors {
        host::require_to_join(&settings)?;
    }
    preflight::create_data_dir(&settings)?;
    let _lock = DataLock::acquire(&settings)?;
    let enroll = async {
        // First, so that `reset` finds the files.
        settings.save()?;
        cluster_files::install_keys(&settings.pki_dir(), &files)?;
        let pki = open_pki(&settings)?;
        etcd_files()
            .try_for_each(|(name, content)| files::replace(&settings.pki_dir().join(name), &content[..], 0o600))?;
        match response.invitation {
            Some(invitation) => join_store(&settings, &pki, invitation).await,
            None => install_key_file(&settings.store_directory().key_file, &files),
        }
    };
    enroll.await.inspect_err(|_| drop(remove::undo_join(&settings)))
}

/// Accepts a data directory that has joined this cluster before, so that the command can be repeated.
fn check_repeated(saved: &Settings, token: Option<&JoinToken>) -> anyhow::Result<()> {
    let dir = saved.data_dir.display();
    ensure!(
        saved.server.is_none(),
        "{dir} belongs to a worker: run `kubectl delete node {}` and `corten reset` first",
        saved.node_name
    );
    let ca =
        fs::read_to_string(saved.pki_dir().join("ca.crt")).ok().and_then(|pem| corten_pki::ClusterCa::parse(pem).ok());
    let is_same_cluster = token.is_none_or(|token| ca.is_some_and(|ca| token.is_for(&ca)));
    ensure!(
        is_same_cluster && !saved.inherited.0.is_empty(),
        "{dir} holds another cluster's data: delete that with `corten reset`, or choose another --data-dir"
    );
    // A server that was restored or recovered has the cluster's CA too.
    let report = corten_store::offline::verify(&saved.store_directory());
    ensure!(
        !report.is_ok_and(|report| !report.has_peers),
        "{dir} holds a cluster with no other server: start it with `corten up`, or delete it with `corten reset`"
    );
    Ok(())
}

fn check_options(settings: &Settings, cluster: &Values) -> anyhow::Result<()> {
    let given = cluster_files::fixed_options(settings);
    for name in given.0.keys() {
        if let Some((value, actual)) =
            given.first(name).zip(cluster.first(name)).filter(|(value, actual)| value != actual)
        {
            bail!("the cluster has --{name} {actual}, not {value}: omit the option, because all servers must agree");
        }
    }
    ensure!(
        !settings.datastore.is_external() || cluster.0.contains_key("datastore-endpoint"),
        "the cluster uses the built-in store: omit --datastore-endpoint"
    );
    Ok(())
}

fn open_pki(settings: &Settings) -> anyhow::Result<Pki> {
    let options = PkiOptions {
        node_name: settings.node_name.clone(),
        addresses: vec![IpAddr::V4(settings.node_ip)],
        service_address: IpAddr::V4(settings.ranges.api_address()),
        names: settings.tls_sans.clone(),
    };
    Ok(Pki::open(&settings.pki_dir(), &options, Clock::system().now())?)
}

async fn join_store(settings: &Settings, pki: &Pki, invitation: Invitation) -> anyhow::Result<()> {
    let peer =
        Peer { name: settings.node_name.clone(), address: (settings.node_ip, settings.datastore.peer_port).into() };
    let is_second = invitation.addresses.len() == 1;
    Store::join(settings.store_directory(), members::peer_config(peer, pki)?, invitation)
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
