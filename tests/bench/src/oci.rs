//! Drives other OCI runtimes through their common command line: `create`, `start`, `delete`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use corten_runtime::{MASKED_PATHS, READ_ONLY_PATHS};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, waitpid};
use serde_json::{Value, json};

/// Default capabilities of containerd and Docker.
const CAPABILITIES: [&str; 14] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FSETID",
    "CAP_FOWNER",
    "CAP_MKNOD",
    "CAP_NET_RAW",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETFCAP",
    "CAP_SETPCAP",
    "CAP_NET_BIND_SERVICE",
    "CAP_SYS_CHROOT",
    "CAP_KILL",
    "CAP_AUDIT_WRITE",
];

/// Mount point of cgroup v2 on a hybrid host.
const UNIFIED: &str = "/sys/fs/cgroup/unified";

/// A container that joins an existing pod sandbox.
pub(super) struct Container<'a> {
    /// PID whose network, IPC and UTS namespaces the container joins.
    pub(super) pod: i32,
    pub(super) args: &'a [&'a str],
    /// Bind mounts: host path and container path.
    pub(super) files: &'a [(PathBuf, &'a str)],
    /// Parent of its cgroup.
    pub(super) cgroup: &'a Path,
    /// Seccomp profile in the format shipped with Debian's container engines.
    pub(super) seccomp: &'a Path,
}

/// Arguments for running container lifecycles in sequence under another runtime.
#[derive(clap::Args)]
pub(crate) struct LifecycleArgs {
    /// Path of the runtime binary
    program: PathBuf,
    /// Directory that contains `bundle/config.json`
    dir: PathBuf,
    /// The image's only layer
    layer: PathBuf,
    /// Number of containers to run
    count: usize,
}

/// Writes the OCI bundle for a runtime's containers.
pub(super) fn prepare(dir: &Path, container: &Container<'_>) -> Result<()> {
    let profile = fs::read(container.seccomp).context("cannot read the seccomp profile")?;
    let profile = seccomp(&serde_json::from_slice(&profile)?);
    fs::create_dir_all(dir.join("bundle/rootfs"))?;
    fs::write(dir.join("bundle/config.json"), config(container, &profile).to_string())?;
    Ok(())
}

/// Runs `count` lifecycles in a subprocess, which isolates their mounts and child processes. Returns the milliseconds
/// each took.
pub(super) fn time(program: &Path, dir: &Path, layer: &Path, count: usize) -> Result<Vec<f64>> {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private"]);
    if program.ends_with("crun") && Path::new(UNIFIED).exists() {
        // crun rejects hybrid cgroup hosts, so hide the v2 hierarchy.
        command.args(["sh", "-c", "mount -t tmpfs none \"$0\" && exec \"$@\"", UNIFIED]);
    }
    command.arg(std::env::current_exe()?).arg("lives").args([program, dir, layer]).arg(count.to_string());
    let output = command.stderr(Stdio::inherit()).output().context("cannot run unshare")?;
    ensure!(output.status.success(), "{} cannot run containers on this host", program.display());
    let stdout = String::from_utf8(output.stdout)?;
    stdout.lines().map(|line| line.parse().with_context(|| format!("{line:?} is not a duration"))).collect()
}

/// Entry point of the subprocess. Prints one duration per lifecycle.
pub(crate) fn lifecycles(lives: &LifecycleArgs) -> Result<()> {
    // Containers are children of `create`, which exits before they do.
    set_child_subreaper(Some(getpid())).context("cannot become a child subreaper")?;
    for number in 0..lives.count {
        let started = Instant::now();
        run_lifecycle(lives, &format!("life-{number}"))?;
        println!("{}", started.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(())
}

fn run_lifecycle(args: &LifecycleArgs, id: &str) -> Result<()> {
    let LifecycleArgs { program, dir, layer, .. } = args;
    let (bundle, container_dir, pid_file) = (dir.join("bundle"), dir.join(id), dir.join("pid"));
    let rootfs = bundle.join("rootfs");
    for name in ["upper", "work"] {
        fs::create_dir_all(container_dir.join(name))?;
    }
    let display = |path: &Path| path.display().to_string();
    let (upper, work) = (container_dir.join("upper"), container_dir.join("work"));
    let options = format!("lowerdir={},upperdir={},workdir={}", display(layer), display(&upper), display(&work));
    let options = std::ffi::CString::new(options)?;
    mount("overlay", &rootfs, "overlay", MountFlags::empty(), &*options).context("cannot mount the layer")?;
    let run = |runtime_args: &[&str]| -> Result<()> {
        let mut command = Command::new(program);
        command.arg("--root").arg(dir.join("state")).args(runtime_args).stdin(Stdio::null()).stdout(Stdio::null());
        ensure!(command.status()?.success(), "{} {} failed", program.display(), runtime_args.join(" "));
        Ok(())
    };
    run(&["create", "--bundle", &display(&bundle), "--pid-file", &display(&pid_file), id])?;
    run(&["start", id])?;
    let pid = fs::read_to_string(&pid_file)?.trim().parse().ok().and_then(Pid::from_raw).context("no process id")?;
    waitpid(Some(pid), WaitOptions::empty()).context("cannot wait for the container")?;
    run(&["delete", id])?;
    unmount(&rootfs, UnmountFlags::DETACH)?;
    Ok(fs::remove_dir_all(&container_dir)?)
}

/// Returns the container's OCI runtime configuration.
fn config(container: &Container<'_>, seccomp: &Value) -> Value {
    let mount = |target: &str, kind: &str, options: &[&str]| json!({"destination": target, "type": kind, "source": kind, "options": options});
    let mut mounts = vec![
        mount("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        mount("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        mount("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
        mount("/dev/shm", "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"]),
        mount("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        mount("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
        mount("/sys/fs/cgroup", "cgroup", &["nosuid", "noexec", "nodev", "ro"]),
    ];
    mounts.extend(container.files.iter().map(|(source, target)| {
        json!({"destination": target, "type": "bind", "source": source, "options": ["rbind", "rprivate", "rw"]})
    }));
    let shared = |kind: &str, name: &str| json!({"type": kind, "path": format!("/proc/{}/ns/{name}", container.pod)});
    json!({
        "ociVersion": "1.0.2",
        "process": {
            "user": {"uid": 0, "gid": 0}, "args": container.args, "env": ["PATH=/"], "cwd": "/",
            "capabilities": {"bounding": CAPABILITIES, "effective": CAPABILITIES, "permitted": CAPABILITIES},
            "noNewPrivileges": true, "oomScoreAdj": 1000,
        },
        "root": {"path": "rootfs"},
        "mounts": mounts,
        "linux": {
            "cgroupsPath": container.cgroup,
            "resources": {
                "devices": [{"allow": false, "access": "rwm"}],
                "cpu": {"shares": 512, "quota": 50000, "period": 100_000}, "memory": {"limit": 64 << 20},
            },
            "namespaces": [{"type": "pid"}, {"type": "mount"}, {"type": "cgroup"},
                shared("network", "net"), shared("ipc", "ipc"), shared("uts", "uts")],
            "maskedPaths": MASKED_PATHS, "readonlyPaths": READ_ONLY_PATHS, "seccomp": seccomp,
        },
    })
}

/// Resolves the conditional rules of a seccomp profile for the default capabilities on amd64.
fn seccomp(profile: &Value) -> Value {
    let any = |list: &Value, candidates: &[&str]| {
        list.as_array().into_iter().flatten().any(|name| name.as_str().is_some_and(|name| candidates.contains(&name)))
    };
    let applies = |rule: &&Value| {
        let (with, without) = (&rule["includes"], &rule["excludes"]);
        (with["caps"].is_null() || any(&with["caps"], &CAPABILITIES))
            && (with["arches"].is_null() || any(&with["arches"], &["amd64"]))
            && !any(&without["caps"], &CAPABILITIES)
            && !any(&without["arches"], &["amd64"])
    };
    let unconditional = |rule: &Value| {
        let mut plain = json!({"names": rule["names"], "action": rule["action"]});
        for key in ["args", "errnoRet"].into_iter().filter(|key| !rule[key].is_null()) {
            plain[key] = rule[key].clone();
        }
        plain
    };
    let rules = profile["syscalls"].as_array().into_iter().flatten();
    json!({
        "defaultAction": profile["defaultAction"], "defaultErrnoRet": profile["defaultErrnoRet"],
        "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"],
        "syscalls": rules.filter(applies).map(unconditional).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seccomp_rules_are_filtered_by_capabilities_and_architecture() {
        let rule = |name: &str, with: Value, without: Value| json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": null, "includes": with, "excludes": without});
        let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 38, "syscalls": [
            rule("read", json!({}), json!({})),
            rule("chroot", json!({"caps": ["CAP_SYS_CHROOT"]}), json!({})),
            rule("mount", json!({"caps": ["CAP_SYS_ADMIN"]}), json!({})),
            rule("ptrace", json!({}), json!({"caps": ["CAP_SYS_PTRACE"]})),
            rule("kill", json!({}), json!({"caps": ["CAP_KILL"]})),
            rule("breakpoint", json!({"arches": ["arm"]}), json!({})),
        ]});
        let plain = seccomp(&profile);
        let names: Vec<&str> =
            plain["syscalls"].as_array().expect("a list").iter().filter_map(|rule| rule["names"][0].as_str()).collect();
        assert_eq!(names, ["read", "chroot", "ptrace"]);
        assert_eq!(plain["syscalls"][0], json!({"names": ["read"], "action": "SCMP_ACT_ALLOW"}));
    }
}
