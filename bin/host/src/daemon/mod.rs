//! The cluster process: startup, signals, and the restart that follows a change of the node's address, the
//! cluster's options or the clock.

mod clock;
mod process;
pub(crate) mod trial;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use corten_base::Clock;
use corten_config::{Configuration, Settings, files, formats};

use crate::cluster::Cluster;
use crate::instance::{self, DataLock, InUse};
use crate::layers::Layers;
use crate::listeners::Listeners;
use crate::report::{self, Report};
use crate::signals::{Request, Signals};
use crate::{
    address, checks, cluster_files, descriptors, logging, mounts, network_namespace, orphans, preflight, remove,
    systemd,
};
pub(crate) use process::{Mode, Resume, command, exec};

/// A healthy node is Ready long before this.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the cause of a longer wait is checked.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);
/// Kept low, because each thread has its own memory pools and tasks are short.
const MAX_WORKERS: usize = 4;

/// Why the cluster stopped.
enum Exit {
    Requested(Request),
    /// The node's address, the cluster's options or the selected binary changed, or the clock was set back.
    Reconfigure,
    /// The binary has passed its trial.
    Healthy,
}

/// Runs the cluster until a signal stops it.
pub(crate) fn run(layers: &Layers, mode: Mode) -> anyhow::Result<()> {
    let config = Arc::new(layers.resolve()?);
    let settings = &config.settings;
    formats::check(&settings.paths.data_dir)?;
    let (listeners, _claim) = reserve(layers, &config, mode.resume.is_some())?;
    preflight::create_data_dir(settings)?;
    let lock = match DataLock::acquire(settings) {
        // A restart releases the lock for a moment, in which a command such as `snapshot save` can take it. That command
        // may change the settings, so the process starts again afterwards.
        Err(error) if mode.is_restart() && error.is::<InUse>() => {
            eprintln!("warning: {error}; the restart continues when it is released");
            DataLock::wait_for_release(settings)?;
            return Err(process::restart(&settings.paths.data_dir, mode));
        }
        lock => lock?,
    };
    layers.check_node_name(settings)?;
    let before = orphans::check_pod_locations(settings)?;
    preflight::create_run_dir(settings)?;
    let _lock = lock.with_run(settings)?;
    if let Some(before) = before {
        remove::clean_up_after_change(&before, settings)?;
    }
    if !layers.dropped.0.is_empty() {
        eprintln!(
            "warning: these options of the previous start no longer apply: {}; set them in the configuration file to keep them",
            layers.dropped.arguments().join(" ")
        );
    }
    for name in config.effective.overridden(&config.own, &layers.explicit()).iter().filter(|_| mode.resume.is_none()) {
        eprintln!(
            "warning: this machine's {name} is ignored, because the cluster has a later value: see `corten config get {name}`"
        );
    }
    save(&config)?;
    config.cache.document.iter().try_for_each(|document| document.write_files(&settings.paths.run_dir))?;
    mounts::make_shared(&settings.paths.agent_dir())?;
    if mode.background && !mode.is_restart() {
        rustix::process::setsid().context("cannot start a new session")?;
    }
    std::env::set_current_dir("/").context("cannot change the working directory to /")?;
    logging::start(&layers.options.log, mode.background.then(|| logging::file(&settings.paths.run_dir)))?;
    crate::docker_link::create(&settings.paths);
    descriptors::raise_limit();
    crate::allocator::keep_small();
    // Registry clients use the process's default provider. Installing it fails only the second time.
    let _ = corten_base::crypto_provider().install_default();
    let workers = std::thread::available_parallelism().map_or(2, usize::from).min(MAX_WORKERS);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?;
    let result = runtime.block_on(serve(&config, listeners, mode));
    if let Ok(Exit::Reconfigure) = result {
        // Certificates, the kubeconfig, endpoints, routes and statuses all derive from the address at startup.
        return Err(process::restart(&settings.paths.data_dir, mode));
    }
    runtime.shutdown_timeout(Duration::from_secs(1));
    match result? {
        Exit::Healthy => Report::Ready(String::new()).send(),
        _ if mode.is_trial() => Report::Stopped.send(),
        _ => Ok(()),
    }
}

/// Saves the settings. An existing cluster must start on a full disk, or nothing could free it.
fn save(Configuration { settings, cache, .. }: &Configuration) -> anyhow::Result<()> {
    match settings.save().and_then(|()| cache.save(&settings.paths.data_dir)) {
        Ok(()) => files::remove(&settings.paths.data_dir.join(cluster_files::OPTIONS)),
        Err(error) if settings.was_saved() && error.downcast_ref().is_some_and(files::is_disk_full) => {
            eprintln!("warning: {error:#}; changed options apply only to this start");
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Checks that the cluster process can start, and reserves its ports and the network namespace.
pub(crate) fn reserve(
    layers: &Layers,
    config: &Configuration,
    is_resumed: bool,
) -> anyhow::Result<(Listeners, impl Sized + use<>)> {
    let settings = &config.settings;
    // Resumed settings were already validated. A later edit, of registries.yaml for example, must not stop a running
    // cluster.
    if !is_resumed {
        layers.check_worker_options()?;
        preflight::check(config)?;
    }
    // Also waits for a process that was just killed and still holds its ports.
    if let Some(error) = already_running(settings) {
        return Err(error);
    }
    if !layers.options.ignore_preflight_errors && !is_resumed {
        checks::require(settings)?;
    }
    let listeners = Listeners::bind(config).map_err(|error| already_running(settings).unwrap_or(error))?;
    let claim = network_namespace::claim()?;
    preflight::check_capacity(config)?;
    Ok((listeners, claim))
}

async fn serve(config: &Arc<Configuration>, listeners: Listeners, mode: Mode) -> anyhow::Result<Exit> {
    let settings = &config.settings;
    let mut signals = Signals::new()?;
    tracing::info!(
        node = settings.node.name,
        address = %settings.node.ip,
        api = settings.node.url(),
        data = %settings.paths.data_dir.display(),
        "starting corten {}",
        env!("CARGO_PKG_VERSION")
    );
    let cluster = tokio::select! {
        () = signals.stop() => return Ok(Exit::Requested(Request::Stop)),
        cluster = Cluster::start(Arc::clone(config), listeners, mode.is_brief()) => cluster,
    };
    let cluster = match cluster {
        Ok(cluster) => cluster,
        Err(error) => return fall_back(config, mode, error),
    };
    let data_dir = settings.paths.data_dir.clone();
    tokio::task::spawn_blocking(move || formats::record(&data_dir));
    let failed = cluster.tasks.cancelled();
    let result = match mode.resume {
        Some(Resume::StopPods) => Ok(Exit::Requested(Request::StopPods)),
        _ => tokio::select! {
            biased;
            request = signals.next() => Ok(Exit::Requested(request)),
            why = cluster.store_failed() => Err(anyhow!(why)),
            () = failed.cancelled() => Err(anyhow!("a cluster component exited unexpectedly: see the log")),
            Err(error) = report_ready(settings, &cluster, mode), if !mode.is_trial() => Err(error),
            passed = trial::prove(&cluster), if mode.is_trial() => passed.map(|()| Exit::Healthy),
            changed = address::changed(config, cluster.nodes()) => changed.map(|()| Exit::Reconfigure),
            () = clock::set_back(Clock::system()) => Ok(Exit::Reconfigure),
            () = cluster.config.outdated() => Ok(Exit::Reconfigure),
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
    let interrupted = matches!(result, Ok(Exit::Reconfigure | Exit::Healthy))
        && tokio::time::timeout(Duration::ZERO, signals.next()).await.is_ok();
    if interrupted { Ok(Exit::Requested(Request::Stop)) } else { result }
}

/// Returns to the previous cluster options if the process cannot start with new ones.
fn fall_back(config: &Configuration, mode: Mode, error: anyhow::Error) -> anyhow::Result<Exit> {
    let fallback = config.cache.fall_back(format!("{error:#}")).filter(|_| !mode.is_brief());
    let Some(cache) = fallback else { return Err(error) };
    tracing::error!(
        error = format!("{error:#}"),
        "cannot start with the cluster's new options; returning to the previous ones"
    );
    cache.save(&config.paths().data_dir).map(|()| Exit::Reconfigure)
}

async fn report_ready(settings: &Settings, cluster: &Cluster, mode: Mode) -> anyhow::Result<()> {
    let mut ready = std::pin::pin!(cluster.ready());
    let mut reported = None;
    let problems = loop {
        let timeout = if reported.is_none() { READY_TIMEOUT } else { STATUS_INTERVAL };
        if let Ok(problems) = tokio::time::timeout(timeout, &mut ready).await {
            break problems;
        }
        let (seconds, cause) = (READY_TIMEOUT.as_secs(), cluster.describe_wait());
        let delay = format!("the node did not become Ready within {seconds} s: {cause}");
        if mode.background && mode.resume.is_none() {
            bail!("{delay}\nsee {}", logging::file(&settings.paths.run_dir).display());
        }
        if reported.as_ref() != Some(&delay) {
            tracing::warn!("{delay}");
            // Otherwise systemd would kill a start that is only slow, again and again.
            systemd::notify_started(Some(&delay));
            reported = Some(delay);
        }
    };
    if mode.background {
        return Report::Ready(report::summary(settings, &problems)).send();
    }
    say!("{}", report::summary(settings, &problems));
    systemd::notify_started(None);
    Ok(())
}

/// Returns a more specific error than "port in use" if this cluster is already running.
fn already_running(settings: &Settings) -> Option<anyhow::Error> {
    let running = instance::find(&settings.paths.run_dir).ok()??;
    let run_dir = settings.paths.run_dir.display();
    Some(anyhow!("the cluster of --run-dir {run_dir} is running already, as process {}", running.pid))
}
