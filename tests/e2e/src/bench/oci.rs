//! Drives other OCI runtimes through their common command line: `create`, `start`, `delete`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use corten_runtime::{MASKED, READ_ONLY};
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
pub struct Lives {
    /// Path of the runtime binary
    program: PathBuf,
    /// Directory that contains `bundle/config.json`
    folder: PathBuf,
    /// The image's only layer
    layer: PathBuf,
    /// Number of containers to run
    count: usize,
}

/// Writes the OCI bundle for a runtime's containers.
pub(super) fn prepare(folder: &Path, container: &Container<'_>) -> Result<()> {
    let profile = fs::read(container.seccomp).context("cannot read the seccomp profile")?;
    let profile = seccomp(&serde_json::from_slice(&profile)?);
    fs::create_dir_all(folder.join("bundle/rootfs"))?;
    fs::write(folder.join("bundle/config.json"), config(container, &profile).to_string())?;
    Ok(())
}

/// Runs `count` lifecycles in a subprocess, which isolates their mounts and child processes. Returns the milliseconds
/// each took.
pub(super) fn time(program: &Path, folder: &Path, layer: &Path, count: usize) -> Result<Vec<f64>> {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private"]);
    if program.ends_with("crun") && Path::new(UNIFIED).exists() {
        // crun rejects hybrid cgroup hosts, so hide the v2 hierarchy.
        command.args(["sh", "-c", "mount -t tmpfs none \"$0\" && exec \"$@\"", UNIFIED]);
    }
    command.arg(std::env::current_exe()?).arg("lives").args([program, folder, layer]).arg(count.to_string());
    let output = command.stderr(Stdio::inherit()).output().context("cannot run unshare")?;
    ensure!(output.status.success(), "{} cannot run containers on this host", program.display());
    let said = String::from_utf8(output.stdout)?;
    said.lines().map(|line| line.parse().with_context(|| format!("{line:?} is not a duration"))).collect()
}

/// Entry point of the subprocess. Prints one duration per lifecycle.
pub fn lives(lives: &Lives) -> Result<()> {
    // Containers are children of `create`, which exits before they do.
    set_child_subreaper(Some(getpid())).context("cannot become a child subreaper")?;
    for number in 0..lives.count {
        let begun = Instant::now();
        life(lives, &format!("life-{number}"))?;
        println!("{}", begun.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(())
}

fn life(lives: &Lives, id: &str) -> Result<()> {
    let Lives { program, folder, layer, .. } = lives;
    let (bundle, own, pid_file) = (folder.join("bundle"), folder.join(id), folder.join("pid"));
    let rootfs = bundle.join("rootfs");
    for part in ["upper", "work"] {
        fs::create_dir_all(own.join(part))?;
    }
    let of = |path: &Path| path.display().to_string();
    let (upper, work) = (own.join("upper"), own.join("work"));
    let options = format!("lowerdir={},upperdir={},workdir={}", of(layer), of(&upper), of(&work));
    let options = std::ffi::CString::new(options)?;
    mount("overlay", &rootfs, "overlay", MountFlags::empty(), &*options).context("cannot mount the layer")?;
    let run = |words: &[&str]| -> Result<()> {
        let mut command = Command::new(program);
        command.arg("--root").arg(folder.join("state")).args(words).stdin(Stdio::null()).stdout(Stdio::null());
        ensure!(command.status()?.success(), "{} {} failed", program.display(), words.join(" "));
        Ok(())
    };
    run(&["create", "--bundle", &of(&bundle), "--pid-file", &of(&pid_file), id])?;
    run(&["start", id])?;
    let pid = fs::read_to_string(&pid_file)?.trim().parse().ok().and_then(Pid::from_raw).context("no process id")?;
    waitpid(Some(pid), WaitOptions::empty()).context("cannot wait for the container")?;
    run(&["delete", id])?;
    unmount(&rootfs, UnmountFlags::DETACH)?;
    Ok(fs::remove_dir_all(&own)?)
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
            "maskedPaths": MASKED, "readonlyPaths": READ_ONLY, "seccomp": seccomp,
        },
    })
}

/// Resolves the conditional rules of a seccomp profile for the default capabilities on amd64.
fn seccomp(profile: &Value) -> Value {
    let any = |list: &Value, own: &[&str]| {
        list.as_array().into_iter().flatten().any(|name| name.as_str().is_some_and(|name| own.contains(&name)))
    };
    let applies = |rule: &&Value| {
        let (with, without) = (&rule["includes"], &rule["excludes"]);
        (with["caps"].is_null() || any(&with["caps"], &CAPABILITIES))
            && (with["arches"].is_null() || any(&with["arches"], &["amd64"]))
            && !any(&without["caps"], &CAPABILITIES)
            && !any(&without["arches"], &["amd64"])
    };
    let plain = |rule: &Value| {
        let mut plain = json!({"names": rule["names"], "action": rule["action"]});
        for part in ["args", "errnoRet"].into_iter().filter(|part| !rule[part].is_null()) {
            plain[part] = rule[part].clone();
        }
        plain
    };
    let rules = profile["syscalls"].as_array().into_iter().flatten();
    json!({
        "defaultAction": profile["defaultAction"], "defaultErrnoRet": profile["defaultErrnoRet"],
        "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"],
        "syscalls": rules.filter(applies).map(plain).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_comes_to_what_an_ordinary_container_may_do() {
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
