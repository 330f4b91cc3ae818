//! Container lifecycle benchmark: create a no-op container with a pod container's full configuration, start it, wait
//! for it and remove it. Alternates between Corten's runtime, runc and crun.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use corten_runtime::{
    AppArmor, ContainerSpec, Engine, EngineConfig, Event, LogLimits, Mount, PodSpec, Resources, Seccomp, User,
};
use tokio::sync::mpsc::UnboundedReceiver;

use super::figures::{Figure, Figures, percentile};
use super::{machine, oci};

const OWN: Figure = Figure::plain(0, "container lifecycle, Corten", "ms");
const POD: Figure = Figure::plain(1, "pod sandbox creation, Corten, without network setup", "ms");
const SHIM: Figure = Figure::at_most(2, "memory of the pod's shim (PSS)", "MiB", 1.5);
/// For each other runtime: the environment variable with its path, its lifecycle time, and Corten's time relative to
/// it.
const OTHERS: [(&str, Figure, Figure); 2] = [
    (
        "CORTEN_RUNC",
        Figure::plain(3, "container lifecycle, runc", "ms"),
        Figure::at_most(5, "Corten's time relative to runc", "%", 40.0),
    ),
    (
        "CORTEN_CRUN",
        Figure::plain(4, "container lifecycle, crun", "ms"),
        Figure::at_most(6, "Corten's time relative to crun", "%", 80.0),
    ),
];

const LIVES: usize = 30;
const ARGS: [&str; 3] = ["/testbox", "exit", "0"];
/// Files that the kubelet mounts into every container.
const FILES: [&str; 4] = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf", "/dev/termination-log"];
const PATIENCE: Duration = Duration::from_secs(30);

/// Runs the benchmark `runs` times and returns a Markdown table. Each run reports the median of 30 lifecycles.
pub fn runtime(runs: usize) -> Result<String> {
    let folder = tempfile::Builder::new().prefix("corten-bench-").tempdir()?;
    let config = EngineConfig {
        data_dir: folder.path().join("data"),
        run_dir: folder.path().join("run"),
        cgroup_root: PathBuf::from(format!("/corten-bench-{}", std::process::id())),
        logs: LogLimits::default(),
        is_inner: false,
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let measured = runtime.block_on(measure(folder.path(), &config, runs));
    runtime.block_on(corten_runtime::purge(&config)).context("cannot clean up")?;
    measured
}

fn given(variable: &str) -> Result<PathBuf> {
    std::env::var_os(variable)
        .map(PathBuf::from)
        .with_context(|| format!("${variable} is not set: cargo xtask sets it"))
}

fn milliseconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1000.0
}

async fn measure(folder: &Path, config: &EngineConfig, runs: usize) -> Result<String> {
    let layer = folder.join("layer");
    fs::create_dir_all(&layer)?;
    fs::copy(given("CORTEN_TESTBOX")?.join("testbox"), layer.join("testbox"))?;
    let files = FILES.map(|target| (folder.join(target.replace('/', "-")), target));
    for (path, _) in &files {
        fs::write(path, "")?;
    }
    let engine = Engine::open(config.clone()).await?;
    let mut events = engine.events();
    let (mut figures, mut made) = (Figures::default(), Vec::new());
    for number in 0..LIVES {
        let uid = format!("pod-{number}");
        let begun = Instant::now();
        engine.create_pod(pod(&uid)).await?;
        made.push(milliseconds(begun));
        engine.remove_pod(&uid).await?;
    }
    figures.add(POD, percentile(&made, 50));

    let netns = engine.create_pod(pod("pod")).await?.netns.context("the pod has no network")?;
    // `/proc/PID/ns/net`
    let shim = netns.iter().nth(2).and_then(|pid| pid.to_str()?.parse::<u32>().ok()).context("the pod has no shim")?;
    let seccomp = given("CORTEN_SECCOMP")?;
    let mut others = Vec::new();
    for (variable, life, part) in OTHERS {
        let program = given(variable)?;
        let own = folder.join(variable);
        let cgroup = config.cgroup_root.join(variable);
        let container = oci::Container {
            pod: i32::try_from(shim)?,
            args: &ARGS,
            files: &files,
            cgroup: &cgroup,
            seccomp: &seccomp,
        };
        oci::prepare(&own, &container)?;
        others.push((program, own, life, part));
    }
    for run in 1..=runs {
        let mut times = Vec::new();
        for number in 0..LIVES {
            let spec = container(format!("life-{run}-{number}"), &layer, &files, folder);
            times.push(life(&engine, &mut events, spec).await?);
        }
        let ours = percentile(&times, 50);
        figures.add(OWN, ours);
        figures.add(SHIM, machine::pss(shim)?);
        for (program, own, life, part) in &others {
            let theirs = percentile(&oci::time(program, own, &layer, LIVES)?, 50);
            figures.add(*life, theirs);
            figures.add(*part, ours / theirs * 100.0);
        }
        eprintln!("run {run} of {runs} is done");
    }
    Ok(figures.table())
}

/// Runs one container lifecycle and returns its duration in milliseconds.
async fn life(engine: &Engine, events: &mut UnboundedReceiver<Event>, spec: ContainerSpec) -> Result<f64> {
    let id = spec.id.clone();
    let begun = Instant::now();
    engine.start_container(spec).await?;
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
    let code = tokio::time::timeout(PATIENCE, end).await.context("timed out waiting for the container to exit")??;
    engine.remove_container("pod", &id).await?;
    anyhow::ensure!(code == 0, "the container exited with {code}");
    Ok(milliseconds(begun))
}

fn pod(uid: &str) -> PodSpec {
    PodSpec {
        uid: uid.to_owned(),
        namespace: "bench".to_owned(),
        name: "pod".to_owned(),
        hostname: "pod".to_owned(),
        host_network: false,
        host_pid: false,
        host_ipc: false,
        share_pid: false,
        sysctls: Vec::new(),
        own_users: false,
        resources: Resources::default(),
        qos: "Burstable".to_owned(),
        grace: Duration::ZERO,
    }
}

fn container(id: String, layer: &Path, files: &[(PathBuf, &str)], folder: &Path) -> ContainerSpec {
    let mount = |(source, target): &(PathBuf, &str)| Mount {
        source: source.clone(),
        target: PathBuf::from(target),
        ..Mount::default()
    };
    ContainerSpec {
        id,
        pod_uid: "pod".to_owned(),
        name: "true".to_owned(),
        attempt: 0,
        image: "sha256:0".to_owned(),
        layers: vec![layer.to_owned()],
        args: ARGS.map(str::to_owned).into(),
        env: vec!["PATH=/".to_owned()],
        cwd: PathBuf::from("/"),
        mounts: files.iter().map(mount).collect(),
        devices: Vec::new(),
        image_volumes: Vec::new(),
        user: User::default(),
        cap_add: Vec::new(),
        cap_drop: Vec::new(),
        privileged: false,
        read_only_root: false,
        no_new_privileges: true,
        seccomp: Seccomp::Default,
        app_armor: AppArmor::Unconfined,
        unmasked: false,
        resources: Resources {
            cpu_shares: Some(512),
            cpu_quota: Some(50_000),
            memory_limit: Some(64 << 20),
            ..Resources::default()
        },
        log_path: folder.join("log"),
        tty: false,
        stdin: false,
        stdin_once: false,
        stop_signal: 15,
        oom_score_adj: 1000,
        target: None,
    }
}
