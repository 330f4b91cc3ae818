//! Backups and restores of one volume beside restic, and the pause of a busy PostgreSQL.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, create_pod, kubectl};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::{Value, json};

use super::figures::{Figure, Figures};

const LONG: Duration = Duration::from_secs(20 * 60);
const POSTGRES: &str =
    "export PATH=/usr/lib/postgresql/15/bin:$PATH PGHOST=127.0.0.1 PGUSER=postgres PGPASSWORD=test; cd /tmp;";
/// For each step: its time, restic's time, their ratio and its memory.
const LARGE: [[Figure; 4]; 3] = [
    step(
        0,
        [
            "5 GB, first backup",
            "5 GB, first backup: restic",
            "5 GB, first backup: of restic's time",
            "5 GB, first backup: peak memory",
        ],
    ),
    step(
        4,
        [
            "5 GB, unchanged",
            "5 GB, unchanged: restic",
            "5 GB, unchanged: of restic's time",
            "5 GB, unchanged: peak memory",
        ],
    ),
    step(
        8,
        ["5 GB, restore", "5 GB, restore: restic", "5 GB, restore: of restic's time", "5 GB, restore: peak memory"],
    ),
];
const SMALL: [[Figure; 4]; 3] = [
    step(
        12,
        [
            "small files, first backup",
            "small files, first backup: restic",
            "small files, first backup: of restic's time",
            "small files, first backup: peak memory",
        ],
    ),
    step(
        16,
        [
            "small files, unchanged",
            "small files, unchanged: restic",
            "small files, unchanged: of restic's time",
            "small files, unchanged: peak memory",
        ],
    ),
    step(
        20,
        [
            "small files, restore",
            "small files, restore: restic",
            "small files, restore: of restic's time",
            "small files, restore: peak memory",
        ],
    ),
];
const PAUSE: Figure = Figure::at_most(24, "PostgreSQL of 1 GB under pgbench: pause", "ms", 2000.0);
const LATENCY: Figure = Figure::without_goal(25, "PostgreSQL of 1 GB under pgbench: slowest transaction", "ms");

const fn step(row: usize, [time, peer, ratio, memory]: [&'static str; 4]) -> [Figure; 4] {
    [
        Figure::without_goal(row, time, "s"),
        Figure::without_goal(row + 1, peer, "s"),
        Figure::at_most(row + 2, ratio, "%", 100.0),
        Figure::at_most(row + 3, memory, "MiB", 150.0),
    ]
}

/// A part of the benchmark.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum BackupPart {
    /// 50 files of 100 MB
    Large,
    /// 200,000 files of up to 8 KB, in 1,000 directories
    Small,
    /// Three backups of a database under load
    Postgres,
}

/// Returns a Markdown table.
pub(crate) fn backup(parts: &[BackupPart]) -> Result<String> {
    let mut figures = Figures::default();
    for part in parts {
        let host = Sandbox::new().context("the benchmark cannot run here")?;
        fs::write(host.dir().join("password"), "benchmark")?;
        match part {
            BackupPart::Large => compare(&host, (1, 50), |_| 100_000_000, &LARGE, &mut figures),
            BackupPart::Small => compare(&host, (1000, 200), |number| 100 + number * 7919 % 8000, &SMALL, &mut figures),
            BackupPart::Postgres => postgres(&host, &mut figures),
        }?;
    }
    Ok(figures.table())
}

/// Starts a cluster with the pod `main` on a volume, and returns the volume's directory.
fn start(host: &Sandbox, mut container: Value) -> Result<PathBuf> {
    host.start()?;
    kubectl(host, &["create", "namespace", NAMESPACE])?;
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}});
    let claim =
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": spec});
    host.kubectl(["-n", NAMESPACE, "create", "-f", "-"]).input(claim.to_string()).run()?;
    container["name"] = json!("main");
    container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    create_pod(
        host,
        "main",
        &json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1}),
    )?;
    kubectl(host, &["wait", "--for=condition=Ready", "pod", "main"])?;
    Ok(host
        .data_dir()
        .join("agent/volumes")
        .join(kubectl(host, &["get", "pvc", "data", "-ojsonpath={.spec.volumeName}"])?))
}

fn corten(host: &Sandbox, words: &str) -> Program {
    let [repository, password] = ["ours", "password"].map(|name| host.dir().join(name));
    let flags = [
        Path::new("--data-dir"),
        &host.data_dir(),
        Path::new("--repository"),
        &repository,
        Path::new("--password-file"),
        &password,
    ];
    host.inside([host.program()]).args(["backup"]).args(words.split(' ')).args(flags).timeout(LONG)
}

/// `size` gives the length of each file. The content compresses to about half.
fn compare(
    host: &Sandbox,
    (directories, files): (usize, usize),
    size: fn(usize) -> usize,
    steps: &[[Figure; 4]; 3],
    figures: &mut Figures,
) -> Result<()> {
    host.import("v1")?;
    let volume = start(host, json!({"image": "localhost/testbox:v1", "command": ["/testbox", "sleep"]}))?;
    let mut random = fastrand::Rng::with_seed(1);
    for number in 0..directories * files {
        let dir = volume.join((number / files).to_string());
        let mut content = vec![0; size(number)];
        random.fill(&mut content);
        content.iter_mut().for_each(|byte| *byte = b'a' + *byte % 16);
        fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(number.to_string()), content))?;
    }
    let restic = |words: &str| {
        let program = host.inside([Sandbox::tool("CORTEN_RESTIC").unwrap_or_default()]).args(words.split(' '));
        let paths =
            [("RESTIC_REPOSITORY", "theirs"), ("RESTIC_PASSWORD_FILE", "password"), ("RESTIC_CACHE_DIR", "cache")];
        paths.iter().fold(program, |program, (name, file)| program.env(name, host.dir().join(file)))
    };
    restic("init").run()?;
    let target = host.dir().join("restored");
    let programs = [
        (corten(host, "create"), restic("backup").args([&volume])),
        (corten(host, "create"), restic("backup").args([&volume])),
        (
            corten(host, "restore latest --namespace demo --claim data --into copy"),
            restic("restore latest --target").args([&target]),
        ),
    ];
    for ((ours, theirs), [time, peer, ratio, memory]) in programs.iter().zip(steps) {
        let (their_seconds, _) = measure(host, theirs)?;
        let (seconds, mebibytes) = measure(host, ours)?;
        for (figure, value) in
            [(time, seconds), (peer, their_seconds), (ratio, 100.0 * seconds / their_seconds), (memory, mebibytes)]
        {
            figures.add(*figure, value);
        }
    }
    // The sandbox's cleanup has no time for so many files.
    Program::new(["find"])
        .args([host.data_dir().join("agent/volumes")])
        .args(["-mindepth", "2", "-delete"])
        .timeout(LONG)
        .run()
        .map(drop)
}

/// Returns the seconds until a program's output is on the disk, and its peak memory in MiB.
fn measure(host: &Sandbox, program: &Program) -> Result<(f64, f64)> {
    let sync = || Program::new(["sync", "--file-system"]).args([host.dir()]).timeout(LONG).run();
    sync()?;
    let log = host.dir().join("output");
    let start = Instant::now();
    let process = host.in_background(program, &log)?;
    let mut peak = 0.0;
    while process.is_running()? && start.elapsed() < LONG {
        let status = fs::read_to_string(format!("/proc/{}/status", process.pid())).unwrap_or_default();
        let kibibytes = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<f64>().ok());
        peak = kibibytes.map_or(peak, |kibibytes| kibibytes / 1024.0);
        std::thread::sleep(Duration::from_millis(10));
    }
    ensure!(process.wait(TIMEOUT)? == 0, "{}", fs::read_to_string(log)?);
    sync().map(|_| (start.elapsed().as_secs_f64(), peak))
}

fn postgres(host: &Sandbox, figures: &mut Figures) -> Result<()> {
    let image = Sandbox::tool("CORTEN_POSTGRES_IMAGE").context("there is no image of PostgreSQL")?;
    host.corten_image([Path::new("import"), &image, Path::new("--data-dir"), &host.data_dir()]).run()?;
    let env = json!([{"name": "PGDATA", "value": "/data/postgres"}, {"name": "POSTGRES_PASSWORD", "value": "test"}]);
    start(
        host,
        json!({"image": "localhost/postgres:15", "env": env, "securityContext": {"runAsUser": 999, "runAsGroup": 999}}),
    )?;
    let exec = |script: &str| {
        host.kubectl(["-n", NAMESPACE, "exec", "main", "--", "sh", "-ec", &format!("{POSTGRES} {script}")])
            .timeout(LONG)
    };
    eventually("PostgreSQL starts", TIMEOUT, || exec("psql -c 'SELECT 1'").run())?;
    exec("pgbench --initialize --quiet --scale=68; psql -c CHECKPOINT").run()?;
    for _ in 0..3 {
        let pgbench = exec("rm -f pgbench_log.*; pgbench --client=4 --time=45 --log");
        let load = host.in_background(&pgbench, &host.dir().join("pgbench"))?;
        std::thread::sleep(Duration::from_secs(5));
        let output = corten(host, "create").run()?;
        ensure!(load.is_running()? && load.wait(LONG)? == 0, "pgbench did not last as long as the backup");
        let seconds =
            output.split_once("paused for ").and_then(|(_, rest)| rest.split(' ').next()?.parse::<f64>().ok());
        figures.add(PAUSE, 1000.0 * seconds.with_context(|| format!("there was no pause: {output}"))?);
        let micros: f64 = exec("cut -d' ' -f3 pgbench_log.* | sort -n | tail -1").run()?.trim().parse()?;
        figures.add(LATENCY, micros / 1000.0);
    }
    Ok(())
}
