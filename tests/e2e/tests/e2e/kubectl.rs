//! Runs the sessions in `kubectl/` with three unmodified kubectl versions, from Debian's oldest to the newest. Each
//! command must print what it prints against upstream Kubernetes.

use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use corten_e2e::golden::{self, Session};
use corten_testkit::Sandbox;

/// Minimum number of commands per version.
const MIN_COMMANDS: usize = 120;

#[test]
fn sessions_with_oldest_kubectl() {
    check("1.20", "CORTEN_KUBECTL_OLD");
}

#[test]
fn sessions_with_stable_kubectl() {
    check("1.32", "CORTEN_KUBECTL_STABLE");
}

#[test]
fn sessions_with_newest_kubectl() {
    check("new", "CORTEN_KUBECTL_NEW");
}

fn check(client: &str, variable: &str) {
    let Some(kubectl) = Sandbox::tool(variable) else { return };
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = sessions(&sandbox, client, &kubectl) {
        panic!("{error:?}");
    }
}

fn sessions_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("kubectl")
}

fn sessions(sandbox: &Sandbox, client: &str, kubectl: &Path) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.import("v2")?;
    sandbox.start()?;
    let programs = sandbox.dir().join("programs");
    fs::create_dir_all(&programs)?;
    symlink(kubectl, programs.join("kubectl")).context("cannot link kubectl")?;
    let mut path = OsString::from(&programs);
    path.push(":");
    path.push(env::var_os("PATH").unwrap_or_default());
    let shell = |command: &str| {
        let script = format!("cd '{}' && {command}", sessions_dir().display());
        sandbox
            .inside(["sh", "-c", &script])
            .env("PATH", &path)
            .env("KUBECONFIG", sandbox.kubeconfig())
            .env("HOME", sandbox.dir())
            .env("TESTBOX", sandbox.testbox_program())
            .env("NO_PROXY", "*")
            .env("LC_ALL", "C")
            .env("TZ", "UTC")
    };
    let mut files: Vec<PathBuf> = fs::read_dir(sessions_dir())?.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|kind| kind == "session"));
    files.sort();
    let (mut ran, mut pending, mut failures, mut transcript) = (0, 0, Vec::new(), String::new());
    for file in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        let outcome = golden::run(&Session::parse(&name, &text)?, client, shell)?;
        ran += outcome.ran;
        pending += outcome.pending;
        failures.extend(outcome.failures);
        transcript.push_str(&outcome.transcript);
    }
    let transcript_path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("kubectl-{client}.session"));
    fs::write(&transcript_path, transcript).with_context(|| transcript_path.display().to_string())?;
    eprintln!("kubectl {client}: {ran} commands, {pending} of them pending");
    ensure!(
        failures.is_empty(),
        "{} of {ran} commands of kubectl {client} failed; the full transcript is in {}\n\n{}",
        failures.len(),
        transcript_path.display(),
        failures.join("\n\n")
    );
    ensure!(ran >= MIN_COMMANDS, "kubectl {client} ran {ran} commands, fewer than {MIN_COMMANDS}");
    Ok(())
}
