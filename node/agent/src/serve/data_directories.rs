//! `/dataDirectories/NAMESPACE/POD`: for each container, a directory outside its volumes to which it has written data.
//! A path in a `VOLUME` of its image begins with that word.
//!
//! Invariant: a container can replace a directory with a link at any time, so none is followed.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use http::StatusCode;
use rustix::fs::{CWD, Dir, FileType, Mode, OFlags, openat};

use super::{HttpResponse, Node, json_response, pod_not_found, text};

/// The most directory entries that are read for a pod.
const MAX_ENTRIES: usize = 5000;
const MAX_DEPTH: usize = 8;
const DATABASE_ENDINGS: [&str; 8] =
    ["PG_VERSION", "ibdata1", "WiredTiger", ".db", ".sqlite", ".sqlite3", ".rdb", ".aof"];
const DATA_DIRECTORIES: [&str; 2] = ["data", "uploads"];
const SCRATCH_DIRECTORIES: [&str; 7] = ["cache", ".cache", "__pycache__", "etc", "node_modules", "run", "tmp"];

pub(super) async fn handle(node: &Node, namespace: &str, name: &str) -> HttpResponse {
    let Some(pod) = node.lookup.pod(namespace, name) else { return pod_not_found(namespace, name) };
    let runtime = std::sync::Arc::clone(node.lookup.runtime());
    let search = move || {
        let mut budget = MAX_ENTRIES;
        let found = pod.containers.iter().filter(|container| container.running).filter_map(|container| {
            let id = container.id.as_ref()?;
            let volumes = runtime.image_volume_dirs(id).into_iter().map(|dir| (dir, "VOLUME"));
            let mut roots = volumes.chain([(runtime.writable_layer(id), "/")]);
            Some((container.name.clone(), roots.find_map(|(dir, path)| find(CWD, &dir, Path::new(path), &mut budget))?))
        });
        BTreeMap::from_iter(found)
    };
    match corten_base::blocking(search).await {
        Ok(found) => json_response(&serde_json::json!(found)),
        Err(_) => text(StatusCode::SERVICE_UNAVAILABLE, "the node cannot search the pod's files"),
    }
}

/// Searches the directory `name` of `parent`, which the container sees at `path`.
fn find(parent: BorrowedFd<'_>, name: &Path, path: &Path, budget: &mut usize) -> Option<PathBuf> {
    let directory = openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let is_for_data = DATA_DIRECTORIES.iter().any(|name| path.ends_with(name));
    // The mount point of a file is an empty one.
    let has_content = |name: &str| {
        rustix::fs::statat(&directory, name, rustix::fs::AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|stat| stat.st_size > 0)
    };
    let mut children = Vec::new();
    for entry in Dir::read_from(&directory).ok()?.map_while(Result::ok) {
        *budget = budget.checked_sub(1)?;
        let Ok(name) = entry.file_name().to_str() else { continue };
        let is_data = is_for_data || DATABASE_ENDINGS.iter().any(|ending| name.ends_with(ending));
        match entry.file_type() {
            FileType::RegularFile if is_data && has_content(name) => return Some(path.to_owned()),
            FileType::Directory if name != "." && name != ".." && !SCRATCH_DIRECTORIES.contains(&name) => {
                children.push(PathBuf::from(name));
            }
            _ => {}
        }
    }
    let mut children = children.iter().filter(|_| path.components().count() <= MAX_DEPTH);
    children.find_map(|name| find(directory.as_fd(), name, &path.join(name), budget))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn data_is_found_but_not_in_caches_mount_points_or_behind_links() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, content: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        let search = |mut budget| find(CWD, &root.path().join("layer"), Path::new("/"), &mut budget);
        write("outside/a.db", "a");
        write("layer/var/cache/a.db", "a");
        write("layer/data/mounted", "");
        write("layer/app/a.log", "a");
        std::os::unix::fs::symlink("../outside", root.path().join("layer/link")).unwrap();
        assert_eq!(search(MAX_ENTRIES), None);
        write("layer/app/state/a.sqlite", "a");
        assert_eq!([MAX_ENTRIES, 3].map(search), [Some("/app/state".into()), None]);
    }
}
