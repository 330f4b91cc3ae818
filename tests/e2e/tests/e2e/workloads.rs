//! Runs the examples in docs/applications/workloads.md and docs/applications/services.md with real containers, each section on a separate
//! cluster.
//!
//! A `yaml` block is a file, named on its first line. A `console` block holds commands and their expected output.
//! Read-only commands are retried until they match or time out.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use corten_e2e::golden::{Session, Step, normalize};
use corten_e2e::test_image;
use corten_testkit::Sandbox;

/// How long a read-only command is retried.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the section whose heading starts with `heading`.
fn check(heading: &str) {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = run(&sandbox, heading) {
        panic!("{heading}: {error:?}");
    }
}

#[test]
fn deployments() {
    check("Deployments");
}

#[test]
fn canary_releases() {
    check("Canary releases");
}

#[test]
fn blue_green_releases() {
    check("Blue-green releases");
}

#[test]
fn stateful_sets() {
    check("StatefulSets");
}

#[test]
fn daemon_sets() {
    check("DaemonSets");
}

#[test]
fn replication_controllers() {
    check("ReplicaSets and ReplicationControllers");
}

#[test]
fn jobs() {
    check("Jobs");
}

#[test]
fn cron_jobs() {
    check("CronJobs");
}

#[test]
fn disruption_budgets() {
    check("Disruption budgets");
}

#[test]
fn addresses_of_services() {
    check("Addresses");
}

#[test]
fn load_balancers() {
    check("Load balancers");
}

/// A section of a documentation page.
#[derive(Debug, Default)]
struct Section {
    files: BTreeMap<String, String>,
    console: String,
}

/// Returns the sections that contain code blocks, by heading.
fn sections() -> Result<BTreeMap<String, Section>> {
    let read = |name: &str| {
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name);
        fs::read_to_string(&page).with_context(|| page.display().to_string())
    };
    let text = test_image::translate(&(read("applications/workloads.md")? + &read("applications/services.md")?));
    let (mut all, mut heading, mut block) = (BTreeMap::<String, Section>::new(), String::new(), None);
    for line in text.lines() {
        match &mut block {
            Some((kind, content)) if line == "```" => {
                let section = all.entry(heading.clone()).or_default();
                let (kind, content): (String, String) = (std::mem::take(kind), std::mem::take(content));
                match (kind.as_str(), content.split_once('\n')) {
                    ("yaml", Some((name, yaml))) => {
                        let name = name.strip_prefix("# ").context("a yaml block names its file in its first line")?;
                        section.files.insert(name.to_owned(), yaml.to_owned());
                    }
                    ("console", _) => section.console.push_str(&format!("{content}\n")),
                    _ => {}
                }
                block = None;
            }
            Some((_, content)) => {
                content.push_str(line);
                content.push('\n');
            }
            None => {
                if let Some(kind) = line.strip_prefix("```") {
                    block = Some((kind.to_owned(), String::new()));
                } else if let Some(title) = line.strip_prefix("## ") {
                    title.clone_into(&mut heading);
                }
            }
        }
    }
    Ok(all)
}

fn run(sandbox: &Sandbox, heading: &str) -> Result<()> {
    let sections = sections()?;
    let section = sections.into_iter().find(|(title, _)| title.starts_with(heading)).context("no such section")?.1;
    sandbox.import("v1")?;
    sandbox.import("v2")?;
    sandbox.start()?;
    let dir = sandbox.dir().join("example");
    fs::create_dir_all(&dir)?;
    for (name, content) in &section.files {
        fs::write(dir.join(name), content)?;
    }
    // Put kubectl on the PATH, as a reader would have it.
    let kubectl = env::var_os("CORTEN_KUBECTL").map(PathBuf::from).unwrap_or_default();
    let mut path = kubectl.parent().unwrap_or(&dir).as_os_str().to_owned();
    path.push(":");
    path.push(env::var_os("PATH").unwrap_or_default());
    let run_step = |step: &Step| -> Result<String> {
        let script = format!("cd '{}' && {}", dir.display(), step.command);
        let program = sandbox
            .inside(["sh", "-c", &script])
            .env("PATH", &path)
            .env("KUBECONFIG", sandbox.kubeconfig())
            .env("HOME", sandbox.dir())
            .env("NO_PROXY", "*")
            .timeout(Duration::from_secs(60));
        let output = program.output()?;
        let code = if output.code == 0 { String::new() } else { format!("\nexit {}", output.code) };
        Ok(normalize(&format!("{}{code}", output.all().trim_end())))
    };
    let session = Session::parse(heading, &section.console)?;
    ensure!(!session.steps.is_empty(), "it has no commands");
    for step in &session.steps {
        let (expected, start) = (normalize(step.expected("")), Instant::now());
        loop {
            let actual = run_step(step)?;
            if actual == expected {
                break;
            }
            if !is_read_only(&step.command) || start.elapsed() > TIMEOUT {
                bail!("$ {}\n--- expected\n{expected}\n--- actual\n{actual}", step.command);
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    Ok(())
}

fn is_read_only(command: &str) -> bool {
    let prefixes = ["kubectl get ", "kubectl exec ", "kubectl logs ", "kubectl rollout history ", "kubectl describe "];
    prefixes.iter().any(|prefix| command.starts_with(prefix))
}

/// Guards against untested examples.
#[test]
fn every_section_with_commands_has_a_test() {
    let source = include_str!("workloads.rs");
    for (heading, section) in sections().expect("the pages") {
        let tested = source.lines().filter_map(|line| line.trim().strip_prefix("check(\"")?.strip_suffix("\");"));
        let is_tested = tested.into_iter().any(|prefix| heading.starts_with(prefix));
        assert!(is_tested || section.console.is_empty(), "{heading}: no test runs its commands");
    }
}
