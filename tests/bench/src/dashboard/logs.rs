//! Searches 1 GB of logs with `corten search-logs` and with ripgrep.
//!
//! The logs are 20 containers' with five files each, as the default rotation leaves them, and are in the page cache.
//! Matches are rare, so both programs read everything.

use std::fs;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{create_pod, kubectl};

use corten_testkit::{Program, Sandbox};
use serde_json::json;

use super::DashboardArgs;
use crate::figures::{Figure, Figures};

const PODS: usize = 20;
const FILES: [&str; 5] = ["0.log.1", "0.log.2", "0.log.3", "0.log.4", "0.log"];
const FILE_BYTES: usize = 10_000_000;
/// Each file has this line once.
const RARE_LINE: &str = "stderr F level=error msg=\"upstream Timeout after 30012 ms\"";

/// A search, and its figures: corten's time, ripgrep's time and their ratio.
struct Case {
    corten: &'static [&'static str],
    ripgrep: &'static [&'static str],
    names: [&'static str; 3],
}

const CASES: [Case; 3] = [
    Case {
        corten: &["upstream Timeout"],
        ripgrep: &["-F", "upstream Timeout"],
        names: ["search 1 GB, literal", "ripgrep, literal", "literal, relative to ripgrep"],
    },
    Case {
        corten: &["-i", "upstream timeout"],
        ripgrep: &["-iF", "upstream timeout"],
        names: ["search 1 GB, ignoring case", "ripgrep, ignoring case", "ignoring case, relative to ripgrep"],
    },
    Case {
        corten: &["-E", "(Timeout|refused) after [0-9]+ ms"],
        ripgrep: &["(Timeout|refused) after [0-9]+ ms"],
        names: ["search 1 GB, regex", "ripgrep, regex", "regex, relative to ripgrep"],
    },
];

pub(super) fn measure(args: &DashboardArgs, figures: &mut Figures) -> Result<()> {
    let sandbox = Sandbox::new().context("cannot create a sandbox")?;
    sandbox.import("v1")?;
    sandbox.start()?;
    kubectl(&sandbox, &["create", "namespace", "demo"])?;
    let spec = json!({"containers": [{"name": "main", "image": "localhost/testbox:v1", "args": ["sleep"]}]});
    (0..PODS).try_for_each(|number| create_pod(&sandbox, &format!("app-{number}"), &spec))?;
    kubectl(&sandbox, &["wait", "--for=condition=Ready", "--timeout=60s", "pods", "--all"])?;
    let root = sandbox.dir().join("log/pods");
    for pod in fs::read_dir(&root)? {
        let dir = pod?.path().join("main");
        FILES.iter().enumerate().try_for_each(|(hour, name)| write_log(&dir.join(name), hour))?;
    }
    for (Case { corten, ripgrep: options, names }, row) in CASES.iter().zip((20..).step_by(3)) {
        let ours = sandbox.inside([sandbox.program()]).args(["search-logs", "-A", "--kubeconfig"]);
        let ours = ours.args([sandbox.kubeconfig()]).args(*corten);
        let theirs = sandbox.inside(["rg"]).args(["--no-config", "--no-ignore"]).args(*options).args([&root]);
        time(&ours).and(time(&theirs))?;
        for _ in 0..args.runs {
            let (ours, theirs) = (time(&ours)?, time(&theirs)?);
            figures.add(Figure::without_goal(row, names[0], "ms"), ours);
            figures.add(Figure::without_goal(row + 1, names[1], "ms"), theirs);
            figures.add(Figure::at_most(row + 2, names[2], "x", 2.0), ours / theirs);
        }
    }
    Ok(())
}

/// Returns the milliseconds that a search takes, and checks its result.
fn time(search: &Program) -> Result<f64> {
    let started = Instant::now();
    let found = search.run()?.lines().count();
    ensure!(found == PODS * FILES.len(), "the search found {found} lines");
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

/// Writes the access log of one hour.
fn write_log(path: &Path, hour: usize) -> Result<()> {
    let mut file = BufWriter::new(fs::File::create(path)?);
    let (mut written, mut number) = (0, 0_usize);
    while written < FILE_BYTES {
        let time = format!("2026-01-01T{hour:02}:{:02}:{:02}.{:09}Z", number / 1800, number / 30 % 60, number % 30);
        let (id, method) = (number.wrapping_mul(0x9e37_79b9), ["GET", "POST", "GET", "PUT"][number % 4]);
        let line = match number {
            1000 => format!("{time} {RARE_LINE}\n"),
            _ => format!(
                "{time} stdout F level=info msg=\"{method} /api/orders/{} HTTP/1.1\" status=200 upstream=10.0.{}.7 took={}ms trace={id:x}\n",
                id % 100_000,
                id % 250,
                id % 900
            ),
        };
        file.write_all(line.as_bytes())?;
        (written, number) = (written + line.len(), number + 1);
    }
    // Writeback would disturb the measurement.
    Ok(file.into_inner()?.sync_all()?)
}
