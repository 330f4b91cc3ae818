//! The cluster process: startup, signals, and the restart that follows a change of the node's address, the
//! cluster's settings or the clock.

mod clock;
mod process;
mod signals;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use corten_base::Clock;
use sd_notify::NotifyState;

use crate::cluster::Cluster;
use crate::instance::{self, DataLock};
use crate::listeners::Listeners;
use crate::options::Configuration;
use crate::report::{self, Report};
use crate::settings::Settings;
use crate::{
    address, cluster_files, descriptors, files, formats, host, logging, mounts, network_namespace, preflight, remove,
};
pub(crate) use process::{Executable, Mode, Resume};
pub(crate) use signals::Request;
use signals::Signals;

/// A healthy node is Ready long before this.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Kept low, because each thread has its own memory pools and tasks are short.
const MAX_WORKERS: usize = 4;

/// Why the cluster stopped.
enum Exit {
    Requested(Request),
    /// The node's address or the cluster's settings changed, or the clock was set back.
    Reconfigure,
}

/// Runs the cluster until a signal stops it.
pub(crate) fn run(configuration: &Configuration, mode: Mode) -> anyhow::Result<()> {
    let executable = Executable::current()?;
    let settings = configuration.settings()?;
    formats::check(&settings.data_dir)?;
    let (listeners, _claim) = reserve(configuration, &settings, mode.resume.is_some())?;
    preflight::create_data_dir(&settings)?;
    let lock = DataLock::acquire(&settings)?;
    configuration.check_node_name(&settings)?;
    let before = settings.check_pod_locations()?;
    preflight::create_run_dir(&settings)?;
    let _lock = lock.with_run(&settings)?;
    if let Some(before) = before {
        remove::clean_up_after_change(&before, &settings)?;
    }
    if !configuration.dropped.0.is_empty() {
        eprintln!(
            "warning: these options of the previous start no longer apply: {}; set them in the configuration file to keep them",
            configuration.dropped.arguments().join(" ")
        );
    }
    save(&settings)?;
    mounts::make_shared(&settings.agent_dir())?;
    if mode.background && mode.resume != Some(Resume::Serve) {
        rustix::process::setsid().context("cannot start a new session")?;
    }
    std::env::set_current_dir("/").context("cannot change the working directory to /")?;
    logging::start(&configuration.options.log, mode.background.then(|| logging::file(&settings.run_dir)))?;
    descriptors::raise_limit();
    crate::allocator::release_in_background();
    // Registry clients use the process's default provider. Installing it fails only the second time.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let workers = std::thread::available_parallelism().map_or(2, usize::from).min(MAX_WORKERS);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?;
    let settings = Arc::new(settings);
    let follow_address = configuration.options.node_ip.is_none();
    let result = runtime.block_on(serve(&settings, listeners, mode, follow_address));
    if let Ok(Exit::Reconfigure) = result {
        // Certificates, the kubeconfig, endpoints, routes and statuses all derive from the address at startup.
        return Err(executable.restart(&settings.data_dir, mode));
    }
    runtime.shutdown_timeout(Duration::from_secs(1));
    result.map(drop)
}

/// Saves the settings. An existing cluster must start on a full disk, or nothing could free it.
fn save(settings: &Settings) -> anyhow::Result<()> {
    match settings.save() {
        Ok(()) => files::remove(&settings.data_dir.join(cluster_files::OPTIONS)),
        Err(error) if settings.was_saved() && error.downcast_ref().is_some_and(files::is_disk_full) => {
            eprintln!("warning: {error:#}; changed options apply only to this start");
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Checks that the cluster process can start, and reserves its ports and the network namespace.
pub(crate) fn reserve(
    configuration: &Configuration,
    settings: &Settings,
    is_resumed: bool,
) -> anyhow::Result<(Listeners, impl Sized + use<>)> {
    // Resumed settings were already validated. A later edit, of registries.yaml for example, must not stop a running
    // cluster.
    if !is_resumed {
        configuration.check_worker_options()?;
        preflight::check(settings)?;
    }
    // Also waits for a process that was just killed and still holds its ports.
    if let Some(error) = already_running(settings) {
        return Err(error);
    }
    if !configuration.options.ignore_preflight_errors && !is_resumed {
        host::require(settings)?;
    }
    let listeners = Listeners::bind(settings).map_err(|error| already_running(settings).unwrap_or(error))?;
    let claim = network_namespace::claim()?;
    preflight::check_capacity(settings)?;
    Ok((listeners, claim))
}

async fn serve(
    settings: &Arc<Settings>,
    listeners: Listeners,
    mode: Mode,
    follow_address: bool,
) -> anyhow::Result<Exit> {
    let mut signals = Signals::new()?;
    tracing::info!(
        node = settings.node_name,
        address = %settings.node_ip,
        api = settings.url(),
        data = %settings.data_dir.display(),
        "starting corten {}",
        env!("CARGO_PKG_VERSION")
    );
    let cluster = tokio::select! {
        () = signals.stop() => return Ok(Exit::Requested(Request::Stop)),
        cluster = Cluster::start(Arc::clone(settings), listeners) => cluster?,
    };
    let data_dir = settings.data_dir.clone();
    tokio::task::spawn_blocking(move || formats::record(&data_dir));
    let (failed, shared) = (cluster.tasks.cancelled(), settings.cluster_config());
    let result = match mode.resume {
        Some(Resume::StopPods) => Ok(Exit::Requested(Request::StopPods)),
        _ => tokio::select! {
            biased;
            request = signals.next() => Ok(Exit::Requested(request)),
            why = cluster.store_failed() => Err(anyhow!(why)),
            () = failed.cancelled() => Err(anyhow!("a cluster component exited unexpectedly: see the log")),
            Err(error) = report_ready(settings, &cluster, mode) => Err(error),
            changed = address::changed(settings), if follow_address => changed.map(|()| Exit::Reconfigure),
            () = clock::set_back(Clock::system()) => Ok(Exit::Reconfigure),
            config = cluster.config_changed(&shared) => {
                tracing::info!(?config, "the cluster's settings changed; restarting");
                settings.with_cluster_config(config).save().map(|()| Exit::Reconfigure)
            }
        },
    };
    let stop_pods = async {
        match result {
            Ok(Exit::Requested(Request::ShutDown)) => cluster.node.shut_down().await,
            Ok(Exit::Requested(Request::StopPods)) => cluster.node.stop_pods().await,
            _ => tracing::info!("stopping; containers keep running"),
        }
        if let Ok(Exit::Requested(Request::Stop | Request::ShutDown)) = result {
            cluster.node.release_binary().await;
        }
    };
    tokio::select! {
        () = stop_pods => {}
        () = signals.stop() => {}
    }
    cluster.stop().await;
    // A signal that arrived during the stop must not be lost in a restart.
    let interrupted =
        matches!(result, Ok(Exit::Reconfigure)) && tokio::time::timeout(Duration::ZERO, signals.next()).await.is_ok();
    if interrupted { Ok(Exit::Requested(Request::Stop)) } else { result }
}

async fn report_ready(settings: &Settings, cluster: &Cluster, mode: Mode) -> anyhow::Result<()> {
    let mut ready = std::pin::pin!(cluster.ready());
    let problems = if let Ok(problems) = tokio::time::timeout(READY_TIMEOUT, &mut ready).await {
        problems
    } else {
        if mode.background && mode.resume.is_none() {
            let log = logging::file(&settings.run_dir);
            bail!("the node did not become Ready within {} s: see {}", READY_TIMEOUT.as_secs(), log.display());
        }
        tracing::warn!("the node is still not Ready after {} s", READY_TIMEOUT.as_secs());
        ready.await
    };
    if mode.background {
        return Report::Ready(report::summary(settings, &problems)).send();
    }
    say!("{}", report::summary(settings, &problems));
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
    Ok(())
}

/// Returns a more specific error than "port in use" if this cluster is already running.
fn already_running(settings: &Settings) -> Option<anyhow::Error> {
    let running = instance::find(&settings.run_dir).ok()??;
    let run_dir = settings.run_dir.display();
    Some(anyhow!("the cluster of --run-dir {run_dir} is running already, as process {}", running.pid))
}
