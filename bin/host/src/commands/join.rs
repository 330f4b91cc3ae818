//! `corten join`.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use corten_api::ip_family::IpFamily;
use corten_api::node_network::is_public;
use corten_base::Clock;
use corten_config::identity::MAX_SITE_LENGTH;
use corten_config::network::NetworkDocument;
use corten_config::options::{self, Policy};
use corten_config::{Configuration, Values};
use corten_join::{Bootstrap, JoinToken, KnownEpoch, Placement, ServerUrl, Worker};
use corten_network::Overlay;
use corten_pki::NodePki;

use crate::instance::DataLock;
use crate::layers::{Layers, Membership};
use crate::{address, checks, daemon, preflight, remove};

const MAX_TOKEN_FILE_BYTES: u64 = 4096;

#[derive(clap::Args)]
#[command(mut_args = hide_server_option)]
pub(super) struct Arguments {
    /// URL of the API server, such as https://192.0.2.1:6443
    #[expect(clippy::doc_markdown, rustdoc::bare_urls, reason = "this comment is the help text")]
    #[arg(value_name = "SERVER")]
    url: ServerUrl,
    /// Join as a server, which replicates the store and serves the API; accepts all options of `up`
    #[arg(long)]
    server: bool,
    /// Join although this machine has seen a later restore or recovery; a server also replaces an intact store
    #[arg(long)]
    force: bool,
    /// Token from `corten token create` on the server; needed only the first time
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    /// File that holds the token, which keeps it out of the shell's history
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    flags: Values,
}

fn hide_server_option(option: clap::Arg) -> clap::Arg {
    let is_for_server = option.get_long().is_some_and(|name| options::has_policy(name, Policy::is_for_servers));
    option.hide(is_for_server)
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let token = arguments.token()?;
    preflight::check_privileges()?;
    let mut layers = Layers::load(&arguments.flags)?;
    let Arguments { url, force, .. } = arguments;
    match arguments.server {
        true => corten_cli::block_on(Box::pin(super::join_server::join(&mut layers, url, token.as_ref(), *force)))?,
        false => corten_cli::block_on(join(&mut layers, url, token.as_ref(), *force))?,
    }
    let mut flags = arguments.flags.clone();
    flags.0.extend(layers.detected.0);
    // A new program image, so that the token is not in the arguments of the long-running process.
    Err(daemon::exec(daemon::command().arg("up").args(flags.arguments()))).context("cannot start corten")
}

impl Arguments {
    /// Parsed here, because clap would repeat an almost correct token in its error.
    fn token(&self) -> anyhow::Result<Option<JoinToken>> {
        let read = |path: &Path| {
            let mut text = String::new();
            std::fs::File::open(path)
                .and_then(|file| file.take(MAX_TOKEN_FILE_BYTES).read_to_string(&mut text))
                .with_context(|| format!("cannot read --token-file {}", path.display()))?;
            anyhow::Ok(text.trim_start_matches('\u{feff}').to_owned())
        };
        let text = self.token_file.as_deref().map(read).transpose()?.or_else(|| self.token.clone());
        text.map(|text| text.parse().map_err(anyhow::Error::msg)).transpose()
    }
}

/// Makes the data directory that of a worker of `server`.
async fn join(layers: &mut Layers, server: &ServerUrl, token: Option<&JoinToken>, force: bool) -> anyhow::Result<()> {
    let clock = Clock::system();
    if let Some(saved) = &layers.previous {
        let data_dir = saved.paths.data_dir.display();
        ensure!(
            saved.node.server.is_some(),
            "{data_dir} holds a cluster of its own: add --server if it was a server of this cluster; otherwise choose \
             another --data-dir, or delete it and its volumes with `corten reset`"
        );
        if force {
            let _lock = DataLock::acquire(saved)?;
            KnownEpoch::load(&saved.paths.pki_dir()).forget()?;
        }
        let is_new_address = saved.node.server.as_ref() != Some(server);
        if token.is_none() && !is_new_address {
            return Ok(());
        }
        if let Ok(pki) = NodePki::load(&saved.paths.pki_dir()) {
            let worker = Worker::new(server, pki, &saved.node.name, &clock)?;
            match worker.with_epoch(KnownEpoch::load(&saved.paths.pki_dir())).cluster_config::<NetworkDocument>().await
            {
                Ok(network) => {
                    let membership = Membership { server: server.clone(), network: network.into() };
                    layers.membership = Some(membership.clone());
                    let config = layers.resolve()?;
                    let _reserved = daemon::reserve(layers, &config, false)?;
                    let _lock = DataLock::acquire(saved)?;
                    return membership.apply_to(saved, config.node().ip).save();
                }
                // The token replaces the certificates. The handshake has shown that this is the node's cluster.
                Err(error) if error.reason == "CertificateRejected" && token.is_some() => {}
                // The worker keeps trying, and reports the problem.
                Err(error) if matches!(error.reason, "ServerUnreachable" | "AbandonedCluster") && !is_new_address => {
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    let token = token.ok_or_else(|| anyhow!("--token is required: run `corten token create` on the server"))?;
    let bootstrap = Bootstrap::connect(server, token, &clock).await?;
    let network = bootstrap.cluster_config::<NetworkDocument>().await?.into();
    let membership = Membership { server: server.clone(), network };
    layers.membership = Some(membership.clone());
    if layers.options.node_site.is_none() {
        let node_ip = layers.resolve()?.node().ip;
        detect_site(layers, bootstrap.placement(token, node_ip, address::is_local).await?);
    }
    enroll(layers, &membership, &bootstrap, &clock).await
}

/// Gives a machine outside of the servers' network a site of its own.
fn detect_site(layers: &mut Layers, placement: Placement) {
    match placement {
        Placement::Inside => {}
        Placement::Outside => {
            let name = layers.node_name();
            let site = name.get(..MAX_SITE_LENGTH).unwrap_or(&name).trim_end_matches(['-', '.']);
            eprintln!("This machine is outside the servers' network, so it gets a site of its own: --node-site {site}");
            layers.set_detected_site(site);
        }
        Placement::Unreachable(server) => eprintln!(
            "warning: this machine does not reach the server's own address {server}, as its pods must: allow that \
             traffic or, if the server is behind NAT, start it with --node-external-ip and join again"
        ),
    }
}

/// Fails if the overlay cannot reach the node's site.
fn check_site(config: &Configuration) -> anyhow::Result<()> {
    let node = config.node();
    let overlay = config.network().overlay;
    ensure!(
        config.options.node_site.as_ref().is_none_or(String::is_empty)
            || overlay.connects_sites(node.external_ip.is_some() || is_public(node.ip)),
        "the overlay {} cannot reach {} outside the servers' network: run `corten config set overlay wireguard` on a \
         server; with vxlan, a machine behind 1:1 NAT needs --node-external-ip",
        overlay.name(),
        node.ip
    );
    Ok(())
}

/// Fails if the node IP is of another family than the server's, which `rule` forbids.
pub(super) async fn check_family(
    config: &Configuration,
    bootstrap: &Bootstrap,
    rule: &str,
    alternative: &str,
) -> anyhow::Result<()> {
    let Some(server) = bootstrap.addresses().await?.map(|addresses| addresses.server.ip()) else { return Ok(()) };
    let (own, family) = (config.node().ip, IpFamily::of(server));
    ensure!(
        family.contains(own),
        "{rule}, but this machine's is {own} and the server's is {server}: give an {} address with --node-ip{alternative}",
        family.name()
    );
    Ok(())
}

/// Obtains certificates and creates the Node. A failure leaves neither a node nor a data directory.
async fn enroll(layers: &Layers, membership: &Membership, bootstrap: &Bootstrap, clock: &Clock) -> anyhow::Result<()> {
    let config = layers.resolve()?;
    let settings = &config.settings;
    layers.check_node_name(settings)?;
    let _reserved = daemon::reserve(layers, &config, false)?;
    if config.network().overlay != Overlay::Wireguard {
        let rule = format!("the overlay {} needs node IPs of one family", config.network().overlay.name());
        check_family(&config, bootstrap, &rule, ", or run `corten config set overlay wireguard` on a server").await?;
    }
    if !layers.options.ignore_preflight_errors {
        checks::require_to_join(&config)?;
        check_site(&config)?;
    }
    let address = settings.node.ip;
    let pki = bootstrap.request_certificates(&settings.node.name, address, settings.node.second_ip).await?;
    let epoch = bootstrap.epoch(0).await?;
    preflight::create_data_dir(settings)?;
    let _lock = DataLock::acquire(settings)?;
    let register = async {
        // First, so that `reset` finds the files. The settings of an earlier start locate pods that may still run.
        membership.apply_to(layers.previous.as_ref().unwrap_or(settings), settings.node.ip).save()?;
        pki.save(&settings.paths.pki_dir())?;
        // A passive copy is followed only by the nodes that have joined it.
        KnownEpoch::load(&settings.paths.pki_dir()).observe(epoch);
        Ok(Worker::new(&membership.server, pki, &settings.node.name, clock)?
            .register(address, &layers.options.registration())
            .await?)
    };
    register.await.inspect_err(|_| {
        if layers.previous.is_none() {
            let _ = remove::undo_join(settings);
        }
    })
}
