//! Container lifecycle benchmark: create a no-op container with a pod container's full configuration, start it, wait
//! for it and remove it. Alternates between Corten's runtime, runc and crun.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use corten_runtime::{
    AppArmor, ContainerSpec, Engine, EngineConfig, Event, ImageLayers, LogLimits, Mount, PodSpec, Resources,
};
use tokio::sync::mpsc::UnboundedReceiver;

use super::figures::{Figure, Figures, percentile};
use super::{machine, oci};

const LIFECYCLE: Figure = Figure::without_goal(0, "container lifecycle, Corten", "ms");
const POD: Figure = Figure::without_goal(1, "pod sandbox creation, Corten, without network setup", "ms");
const SHIM: Figure = Figure::at_most(2, "memory of the pod's shim (PSS)", "MiB", 1.5);
/// For each other runtime: the environment variable with its path, its lifecycle time, and Corten's time relative to
/// it.
const OTHER_RUNTIMES: [(&str, Figure, Figure); 2] = [
    (
        "CORTEN_RUNC",
        Figure::without_goal(3, "container lifecycle, runc", "ms"),
        Figure::at_most(5, "Corten's time relative to runc", "%", 40.0),
    ),
    (
        "CORTEN_CRUN",
        Figure::without_goal(4, "container lifecycle, crun", "ms"),
        Figure::at_most(6, "Corten's time relative to crun", "%", 80.0),
    ),
];

const ITERATIONS: usize = 30;
const IMAGE: &str = "sha256:0";
const ARGS: [&str; 3] = ["/testbox", "exit", "0"];
/// Files that the kubelet mounts into every container.
const FILES: [&str; 4] = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf", "/dev/termination-log"];
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the benchmark `runs` times and returns a Markdown table. Each run reports the median of 30 lifecycles.
pub(crate) fn runtime(runs: usize) -> Result<String> {
    let dir = tempfile::Builder::new().prefix("corten-bench-").tempdir()?;
    let config = EngineConfig {
        data_dir: dir.path().join("data"),
        run_dir: dir.path().join("run"),
        cgroup_root: PathBuf::from(format!("/corten-bench-{}", std::process::id())),
        logs: LogLimits::default(),
        is_inner: false,
        cdi_dirs: Vec::new(),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let measured = runtime.block_on(measure(dir.path(), &config, runs));
    runtime.block_on(corten_runtime::purge(&config)).context("cannot clean up")?;
    measured
}

fn path_from_env(variable: &str) -> Result<PathBuf> {
    std::env::var_os(variable)
        .map(PathBuf::from)
        .with_context(|| format!("${variable} is not set: cargo xtask sets it"))
}

fn milliseconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1000.0
}

async fn measure(dir: &Path, config: &EngineConfig, runs: usize) -> Result<String> {
    let layer = dir.join("layer");
    fs::create_dir_all(&layer)?;
    fs::copy(path_from_env("CORTEN_TESTBOX")?.join("testbox"), layer.join("testbox"))?;
    let images = ImageLayers::from([(IMAGE.to_owned(), vec![layer.clone()])]);
    let files = FILES.map(|target| (dir.join(target.replace('/', "-")), target));
    for (path, _) in &files {
        fs::write(path, "")?;
    }
    let engine = Engine::open(config.clone()).await?;
    let mut events = engine.events();
    let (mut figures, mut create_times) = (Figures::default(), Vec::new());
    for number in 0..ITERATIONS {
        let uid = format!("pod-{number}");
        let started = Instant::now();
        engine.create_pod(pod(&uid)).await?;
        create_times.push(milliseconds(started));
        engine.remove_pod(&uid).await?;
    }
    figures.add(POD, percentile(&create_times, 50));

    let netns = engine.create_pod(pod("pod")).await?.netns.context("the pod has no network")?;
    // `/proc/PID/ns/net`
    let shim = netns.iter().nth(2).and_then(|pid| pid.to_str()?.parse::<u32>().ok()).context("the pod has no shim")?;
    let seccomp = path_from_env("CORTEN_SECCOMP")?;
    let mut others = Vec::new();
    for (variable, lifecycle, ratio) in OTHER_RUNTIMES {
        let program = path_from_env(variable)?;
        let runtime_dir = dir.join(variable);
        let cgroup = config.cgroup_root.join(variable);
        let container = oci::Container {
            pod: i32::try_from(shim)?,
            args: &ARGS,
            files: &files,
            cgroup: &cgroup,
            seccomp: &seccomp,
        };
        oci::prepare(&runtime_dir, &container)?;
        others.push((program, runtime_dir, lifecycle, ratio));
    }
    for run in 1..=runs {
        let mut times = Vec::new();
        for number in 0..ITERATIONS {
            let spec = container(format!("life-{run}-{number}"), &files, dir);
            times.push(time_lifecycle(&engine, &mut events, spec, &images).await?);
        }
        let ours = percentile(&times, 50);
        figures.add(LIFECYCLE, ours);
        figures.add(SHIM, machine::pss(shim)?);
        for (program, runtime_dir, lifecycle, ratio) in &others {
            let theirs = percentile(&oci::time(program, runtime_dir, &layer, ITERATIONS)?, 50);
            figures.add(*lifecycle, theirs);
            figures.add(*ratio, ours / theirs * 100.0);
        }
        eprintln!("run {run} of {runs} is done");
    }
    Ok(figures.table())
}

/// Runs one container lifecycle and returns its duration in milliseconds.
async fn time_lifecycle(
    engine: &Engine,
    events: &mut UnboundedReceiver<Event>,
    spec: ContainerSpec,
    images: &ImageLayers,
) -> Result<f64> {
    let id = spec.id.clone();
    let started = Instant::now();
    engine.start_container(spec, images).await?;
    let end = async {
        while let Some(event) = events.recv().await {
            match event {
                Event::Exited { id: ended, exit, .. } if ended == id => return Ok(exit.code),
                Event::Exited { .. } => {}
                Event::PodLost { pod_uid } => bail!("{pod_uid} is lost"),
            }
        }
        bail!("the engine's event stream closed")
    };
    let code = tokio::time::timeout(TIMEOUT, end).await.context("timed out waiting for the container to exit")??;
    engine.remove_container("pod", &id).await?;
    anyhow::ensure!(code == 0, "the container exited with {code}");
    Ok(milliseconds(started))
}

fn pod(uid: &str) -> PodSpec {
    PodSpec {
        uid: uid.to_owned(),
        namespace: "bench".to_owned(),
        name: "pod".to_owned(),
        hostname: "pod".to_owned(),
        qos: "Burstable".to_owned(),
        ..PodSpec::default()
    }
}

fn container(id: String, files: &[(PathBuf, &str)], dir: &Path) -> ContainerSpec {
    let mount = |(source, target): &(PathBuf, &str)| Mount {
        source: source.clone(),
        target: PathBuf::from(target),
        ..Mount::default()
    };
    ContainerSpec {
        id,
        pod_uid: "pod".to_owned(),
        name: "true".to_owned(),
        image: IMAGE.to_owned(),
        args: ARGS.map(str::to_owned).into(),
        env: vec!["PATH=/".to_owned()],
        mounts: files.iter().map(mount).collect(),
        no_new_privileges: true,
        app_armor: AppArmor::Unconfined,
        resources: Resources {
            cpu_shares: Some(512),
            cpu_quota: Some(50_000),
            memory_limit: Some(64 << 20),
            ..Resources::default()
        },
        log_path: dir.join("log"),
        oom_score_adj: 1000,
        ..ContainerSpec::default()
    }
}
