//! Finds and removes a sandbox's resources on the host, by its exact name.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::{Pid, Signal, kill_process};

use crate::program::Program;

use super::NETNS;

/// Network interfaces that belong to the sandbox itself.
const SANDBOX_LINKS: [&str; 3] = ["lo", "eth0", "eth0-peer"];

/// The sandbox's counterpart of `/run`, and corten's run directory in it.
const RUN_MOUNT: &str = "run";
pub(super) const RUN_DIR: &str = "run/corten";

static COUNT: AtomicU32 = AtomicU32::new(0);

/// Picks an unused sandbox name and creates its directory, accessible only to root.
pub(super) fn reserve_name() -> Result<String> {
    loop {
        let name = format!("corten-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        if create_private_dir(&root_dir(&name))? {
            return Ok(name);
        }
    }
}

/// Creates the directory; returns `false` if it exists. Names in /tmp are predictable, so an existing directory is
/// never reused.
fn create_private_dir(dir: &Path) -> Result<bool> {
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error).with_context(|| format!("cannot create {}", dir.display())),
    }
}

pub(super) fn root_dir(name: &str) -> PathBuf {
    Path::new("/tmp").join(name)
}

/// Mounts the sandbox's `/run` with Debian's options. [`remove`] unmounts it.
pub(super) fn mount_run(name: &str) -> Result<()> {
    let target = root_dir(name).join(RUN_MOUNT);
    create_private_dir(&target)?;
    let flags = MountFlags::NOEXEC | MountFlags::NOSUID | MountFlags::NODEV;
    mount("tmpfs", &target, "tmpfs", flags, c"mode=755,size=10%")
        .with_context(|| format!("cannot mount {}", target.display()))
}

/// Lists all resources with this name, except the network namespace and the sandbox directory themselves.
pub(super) fn find(name: &str) -> Vec<String> {
    let mut found: Vec<String> = processes(name).iter().map(|(pid, what)| format!("process {pid}: {what}")).collect();
    let run = root_dir(name).join(RUN_MOUNT);
    found.extend(mounts(name).iter().filter(|path| **path != run).map(|path| format!("mount {}", path.display())));
    found.extend(cgroups(name).iter().map(|path| format!("cgroup {}", path.display())));
    found.extend(links(name).iter().map(|link| format!("link {link}")));
    found.extend(rules(name));
    for subdir in ["data", RUN_DIR, "log/pods", "log/containers"] {
        let entries = fs::read_dir(root_dir(name).join(subdir)).into_iter().flatten().flatten();
        found.extend(entries.map(|entry| format!("file {}", entry.path().display())));
    }
    found
}

/// Returns the processes in the sandbox's cgroups or network namespace, or associated with its directory.
fn processes(name: &str) -> Vec<(i32, String)> {
    let namespace = fs::metadata(Path::new(NETNS).join(name)).map(|meta| meta.ino()).ok();
    let root = root_dir(name);
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|text| text.parse::<i32>().ok()) else { continue };
        let path = entry.path();
        let cgroup = fs::read_to_string(path.join("cgroup")).unwrap_or_default();
        let command = fs::read(path.join("cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command).into_owned();
        let argv: Vec<&str> = command.split('\0').collect();
        let program = fs::read_link(path.join("exe")).unwrap_or_default();
        let in_namespace =
            namespace.is_some() && fs::metadata(path.join("ns/net")).ok().map(|meta| meta.ino()) == namespace;
        let in_cgroup = cgroup
            .lines()
            .filter_map(|line| line.splitn(3, ':').nth(2))
            .any(|path| path.split('/').any(|part| without_scope(part) == name));
        // Skip zombies.
        let stat = fs::read_to_string(path.join("stat")).unwrap_or_default();
        if stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('Z')) {
            continue;
        }
        let is_self = pid.unsigned_abs() == std::process::id();
        if !is_self && (in_namespace || in_cgroup || belongs_to(&root, &program, &argv)) {
            found.push((pid, argv.join(" ").chars().take(120).collect()));
        }
    }
    found
}

/// Returns whether a process belongs to this directory: its executable is inside, or it is a corten with a path inside
/// as an argument. An editor or shell that merely has a file open does not count.
fn belongs_to(dir: &Path, program: &Path, argv: &[&str]) -> bool {
    let inside = |path: &Path| path.starts_with(dir) && path != dir;
    let corten = program.file_name().is_some_and(|name| name == "corten" || name == "corten (deleted)");
    let has_path_argument =
        argv.iter().any(|word| inside(Path::new(word.split_once('=').map_or(*word, |(_, value)| value))));
    inside(program) || argv.first().is_some_and(|word| inside(Path::new(word))) || (corten && has_path_argument)
}

fn mounts(name: &str) -> Vec<PathBuf> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let below = root_dir(name);
    let mut found: Vec<PathBuf> = table
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(PathBuf::from)
        .filter(|path| path.starts_with(&below))
        .collect();
    found.reverse();
    found
}

fn cgroups(name: &str) -> Vec<PathBuf> {
    let hierarchies = fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = hierarchies.map(|entry| entry.path().join(name)).collect();
    // On cgroup v2-only hosts, created by corten or delegated by systemd.
    paths.extend([name.to_owned(), format!("{name}.scope")].map(|name| Path::new("/sys/fs/cgroup").join(name)));
    paths.retain(|path| path.is_dir());
    paths
}

/// Strips systemd's `.scope` suffix from a cgroup name.
fn without_scope(name: &str) -> &str {
    name.strip_suffix(".scope").unwrap_or(name)
}

/// Returns a program's output lines. A failure is returned as a line too, so that it is not mistaken for an empty list.
fn output_lines(what: &str, program: &Program) -> Vec<String> {
    match program.run() {
        Ok(text) => text.lines().map(str::to_owned).collect(),
        Err(error) => vec![format!("{what} that cannot be listed: {error:#}")],
    }
}

fn links(name: &str) -> Vec<String> {
    if !Path::new(NETNS).join(name).exists() {
        return Vec::new();
    }
    let lines = output_lines("links", &Program::new(["ip", "-n", name, "-br", "link"]));
    lines.into_iter().filter(|line| !SANDBOX_LINKS.contains(&link_name(line))).collect()
}

/// Returns the interface name in a line of `ip -br link`, without the peer suffix.
fn link_name(line: &str) -> &str {
    line.split([' ', '@']).next().unwrap_or_default()
}

/// Rules and routes.
fn rules(name: &str) -> Vec<String> {
    let namespace = Path::new(NETNS).join(name);
    if !namespace.exists() {
        return Vec::new();
    }
    let inside = |what: &str, argv: &[&str]| {
        output_lines(what, &Program::new(["nsenter", &format!("--net={}", namespace.display())]).args(argv))
    };
    let mut found = inside("rules", &["nft", "list", "tables"]);
    found.extend(inside("routes", &["ip", "route"]).into_iter().filter(|line| !line.contains("dev eth0")));
    found.iter().map(|line| format!("rule or route {}", line.trim())).collect()
}

/// Kills all processes of a sandbox.
pub(super) fn kill_processes(name: &str) {
    for _ in 0..20 {
        let left = processes(name);
        if left.is_empty() {
            break;
        }
        for (pid, _) in left {
            if let Some(pid) = Pid::from_raw(pid) {
                let _ = kill_process(pid, Signal::KILL);
            }
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Removes everything that carries the name, whatever state it is in.
pub(super) fn remove(name: &str) {
    kill_processes(name);
    for path in mounts(name) {
        let _ = unmount(&path, UnmountFlags::DETACH);
    }
    for path in cgroups(name) {
        remove_cgroup(&path);
    }
    if Path::new(NETNS).join(name).exists() {
        let _ = Program::new(["ip", "netns", "del", name]).run();
    }
    // Never delete through a mount. Keep the directory and let the next sweep retry.
    if mounts(name).is_empty() {
        let _ = fs::remove_dir_all(root_dir(name));
    }
}

fn remove_cgroup(path: &Path) {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&entry.path());
        }
    }
    let _ = fs::remove_dir(path);
}

/// Removes the leftovers of sandboxes whose process no longer exists.
pub fn sweep() {
    let mut names: Vec<String> = Vec::new();
    for parent in [NETNS, "/tmp", "/sys/fs/cgroup/memory", "/sys/fs/cgroup/unified", "/sys/fs/cgroup"] {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        let found = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.extend(found.map(|name| without_scope(&name).to_owned()).filter(|name| is_dead(name)));
    }
    names.sort_unstable();
    names.dedup();
    names.iter().for_each(|name| remove(name));
}

/// Returns whether this is a sandbox name (`corten-<pid>-<number>`) whose process has exited.
fn is_dead(name: &str) -> bool {
    let number =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u32>().ok()).flatten();
    let parts = name.strip_prefix("corten-").and_then(|rest| rest.split_once('-'));
    let pid = parts.and_then(|(pid, count)| number(count).and(number(pid)));
    pid.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sandboxes_of_dead_processes_are_swept() {
        assert!(is_dead("corten-4194305-0"));
        for other in ["corten", "corten-1", "corten-test-runtime-4194305-0", "corten-4194305-x", "other-4194305-0"] {
            assert!(!is_dead(other), "{other}");
        }
        assert!(!is_dead(&format!("corten-{}-0", std::process::id())));
    }

    #[test]
    fn tool_failure_is_listed() {
        let lines = output_lines("rules", &Program::new(["sh", "-c", "echo no; exit 3"]));
        assert_eq!(lines, ["rules that cannot be listed: sh -c echo no; exit 3 exited with 3:\nno"]);
        let lines = output_lines("links", &Program::new(["/no/such/tool"])).join("");
        assert!(lines.starts_with("links that cannot be listed: cannot run /no/such/tool"), "{lines}");
        assert!(output_lines("links", &Program::new(["true"])).is_empty());
        assert_eq!(["lo  UNKNOWN", "veth1@if2  UP"].map(link_name), ["lo", "veth1"]);
    }

    #[test]
    fn existing_directory_is_not_reused() {
        let parent = tempfile::tempdir().expect("a directory");
        let dir = parent.path().join("own");
        assert!(create_private_dir(&dir).expect("created"));
        assert_eq!(fs::metadata(&dir).expect("there").mode() & 0o777, 0o700);
        assert!(!create_private_dir(&dir).expect("known"));
        std::os::unix::fs::symlink("/", parent.path().join("link")).expect("created");
        assert!(!create_private_dir(&parent.path().join("link")).expect("known"));
    }

    #[test]
    fn only_sandbox_processes_are_matched() {
        let belongs = |program: &str, argv: &[&str]| belongs_to(Path::new("/tmp/corten-1-0"), Path::new(program), argv);
        assert!(belongs("/tmp/corten-1-0/run/corten-shim-1 (deleted)", &["corten-shim", "a/b"]));
        assert!(belongs("/proc/self/exe", &["/tmp/corten-1-0/run/corten-shim-1"]));
        assert!(belongs("/work/corten", &["corten", "up", "--data-dir", "/tmp/corten-1-0/data"]));
        assert!(belongs("/work/corten (deleted)", &["corten", "up", "--data-dir=/tmp/corten-1-0/data"]));
        assert!(!belongs("/usr/bin/vim", &["vim", "/tmp/corten-1-0/run/corten.log"]));
        assert!(!belongs("/usr/bin/bash", &["bash", "-c", "tail -f /tmp/corten-1-0/run/corten.log"]));
        assert!(!belongs("/work/corten", &["corten", "up", "--data-dir", "/tmp/corten-1-01/data"]));
        assert!(!belongs("/usr/bin/sleep", &["sleep", "1"]));
    }
}
