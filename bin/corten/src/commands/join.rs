//! `corten join`.

use std::io::Read;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail, ensure};
use corten_base::Clock;
use corten_join::{Bootstrap, JoinToken, KnownEpoch, ServerUrl, Worker};
use corten_pki::NodePki;

use crate::cluster_config::Membership;
use crate::daemon::{self, Executable};
use crate::instance::DataLock;
use crate::options::{Configuration, Values, server_options};
use crate::settings::Settings;
use crate::{host, preflight, remove};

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
    let is_for_server = option.get_long().is_some_and(|name| server_options().any(|other| other == name));
    option.hide(is_for_server)
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let token = arguments.token()?;
    preflight::check_privileges()?;
    let executable = Executable::current()?;
    let mut configuration = Configuration::load(&arguments.flags)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match arguments.server {
        true => {
            runtime.block_on(Box::pin(super::join_server::join(
                &mut configuration,
                &arguments.url,
                token.as_ref(),
                arguments.force,
            )))?;
        }
        false => runtime.block_on(join(&mut configuration, &arguments.url, token.as_ref(), arguments.force))?,
    }
    runtime.shutdown_background();
    // A new program image, so that the token is not in the arguments of the long-running process.
    Err(executable.command().arg("up").args(arguments.flags.arguments()).exec()).context("cannot start corten")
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
async fn join(
    configuration: &mut Configuration,
    server: &ServerUrl,
    token: Option<&JoinToken>,
    force: bool,
) -> anyhow::Result<()> {
    let clock = Clock::system();
    let mut saved_pki = None;
    if let Some(saved) = &configuration.previous {
        let data_dir = saved.data_dir.display();
        ensure!(
            saved.server.is_some(),
            "{data_dir} holds a cluster of its own: add --server if it was a server of this cluster; otherwise choose \
             another --data-dir, or delete it and its volumes with `corten reset`"
        );
        if force {
            let _lock = DataLock::acquire(saved)?;
            KnownEpoch::load(&saved.pki_dir()).forget()?;
        }
        let is_new_address = saved.server.as_ref() != Some(server);
        if token.is_none() && !is_new_address {
            return Ok(());
        }
        saved_pki = NodePki::load(&saved.pki_dir()).ok();
        if let Some(pki) = saved_pki.clone() {
            let worker = Worker::new(server, pki, &saved.node_name, &clock)?;
            match worker.with_epoch(KnownEpoch::load(&saved.pki_dir())).cluster_config().await {
                Ok(config) => {
                    configuration.membership = Some(Membership { server: server.clone(), config });
                    let _reserved = daemon::reserve(configuration, &configuration.settings()?, false)?;
                    let _lock = DataLock::acquire(saved)?;
                    return Settings { server: Some(server.clone()), ..saved.with_cluster_config(config) }.save();
                }
                // The token replaces the certificates.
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
    if saved_pki.is_some_and(|pki| pki.ca() != bootstrap.ca()) {
        bail!("this machine is a worker of another cluster: first run `corten reset`, which deletes its volumes");
    }
    configuration.membership = Some(Membership { server: server.clone(), config: bootstrap.cluster_config().await? });
    enroll(configuration, server, &bootstrap, &clock).await
}

/// Obtains certificates and creates the Node. A failure leaves neither a node nor a data directory.
async fn enroll(
    configuration: &Configuration,
    server: &ServerUrl,
    bootstrap: &Bootstrap,
    clock: &Clock,
) -> anyhow::Result<()> {
    let settings = configuration.settings()?;
    configuration.check_node_name(&settings)?;
    let _reserved = daemon::reserve(configuration, &settings, false)?;
    if !configuration.options.ignore_preflight_errors {
        host::require_to_join(&settings)?;
    }
    let address = IpAddr::V4(settings.node_ip);
    let pki = bootstrap.request_certificates(&settings.node_name, address).await?;
    preflight::create_data_dir(&settings)?;
    let _lock = DataLock::acquire(&settings)?;
    let register = async {
        // First, so that `reset` finds the files. The settings of an earlier start locate pods that may still run.
        let saved = configuration.previous.as_ref().unwrap_or(&settings).with_cluster_config(settings.cluster_config());
        Settings { server: Some(server.clone()), ..saved }.save()?;
        pki.save(&settings.pki_dir())?;
        Ok(Worker::new(server, pki, &settings.node_name, clock)?.register(address).await?)
    };
    register.await.inspect_err(|_| {
        if configuration.previous.is_none() {
            let _ = remove::undo_join(&settings);
        }
    })
}
