//! Creates and lists cgroup directories, and prepares their controllers.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Creates the directories of `path`. Calls `prepare` with each parent and child, starting at the first missing one.
pub(super) fn create_cgroup_dirs(mount: &Path, path: &Path, prepare: impl Fn(&Path, &Path)) -> io::Result<()> {
    create_cgroup_dir(mount, &mount.join(path), &prepare)
}

fn create_cgroup_dir(mount: &Path, dir: &Path, prepare: &dyn Fn(&Path, &Path)) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| dir != mount) else { return Ok(()) };
    match fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && parent != mount => {
            create_cgroup_dir(mount, parent, prepare)?;
            return create_cgroup_dir(mount, dir, prepare);
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        // An existing cgroup may have been left half-prepared by a crashed process.
        _ => prepare(parent, dir),
    }
    Ok(())
}

/// Copies the parent's CPUs and memory nodes, because a new v1 cpuset is empty.
pub(super) fn inherit_cpuset(parent: &Path, dir: &Path, controllers: &[String]) {
    if !controllers.iter().any(|controller| controller == "cpuset") {
        return;
    }
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let current = fs::read_to_string(dir.join(file)).unwrap_or_default();
        if current.trim().is_empty()
            && let Ok(value) = fs::read_to_string(parent.join(file))
        {
            let _ = fs::write(dir.join(file), value.trim());
        }
    }
}

/// Removes the CPU quotas of the empty cgroups below `parent`, such as those of exited containers. Cgroup v1 refuses a
/// quota that is lower than a descendant's.
pub(super) fn clear_unused_quotas(parent: &Path) {
    let is_empty = |dir: &Path| subtree(dir).iter().all(|dir| processes_in(dir).is_empty());
    for dir in subtree(parent).into_iter().filter(|dir| dir != parent && is_empty(dir)) {
        // If this fails, so does the update of the parent, which reports it.
        let _ = fs::write(dir.join("cpu.cfs_quota_us"), "-1");
    }
}

/// Enables controllers for the children of a v2 cgroup. Moves its processes out of the way only if `is_owned`.
pub(super) fn enable_controllers(parent: &Path, is_owned: bool) {
    let words = |file: &str| fs::read_to_string(parent.join(file)).unwrap_or_default();
    let (available, enabled) = (words("cgroup.controllers"), words("cgroup.subtree_control"));
    let wanted = available.split_whitespace().filter(|name| ["cpu", "memory", "pids", "cpuset", "io"].contains(name));
    let missing: Vec<&str> =
        wanted.filter(|name| !enabled.split_whitespace().any(|controller| controller == *name)).collect();
    if is_owned && !missing.is_empty() {
        move_processes_to_leaf(parent);
    }
    for controller in missing {
        let _ = fs::write(parent.join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

/// Moves the processes of a v2 cgroup into a leaf, to satisfy the no-internal-processes rule. This is needed in a
/// container, whose top cgroup is not the real root, and in a newly created systemd unit.
fn move_processes_to_leaf(dir: &Path) {
    // The real root, the only cgroup without `cgroup.type`, is exempt from the rule.
    if !dir.join("cgroup.type").exists() {
        return;
    }
    let leaf = dir.join("init");
    // Repeat, because a process that forks while it is moved leaves its children behind.
    for _ in 0..10 {
        let processes = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        if processes.is_empty() {
            return;
        }
        let _ = fs::create_dir(&leaf);
        for process in processes.lines() {
            // It may have exited.
            let _ = fs::write(leaf.join("cgroup.procs"), process);
        }
    }
    tracing::warn!(path = %dir.display(), "cannot move processes out of a cgroup; its children will have no limits");
}

/// Returns a directory and all its subdirectories, deepest first.
pub(super) fn subtree(dir: &Path) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            all.extend(subtree(&entry.path()));
        }
    }
    all.push(dir.to_owned());
    all
}

/// The processes of a cgroup, without those of its children.
pub(super) fn processes_in(dir: &Path) -> Vec<i32> {
    let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    // PID 0 is a process outside this PID namespace. Signalling it would hit the caller's own process group.
    text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect()
}
