//! Paths in a container.

use std::path::{Component, Path, PathBuf};

/// Returns an absolute path without `.` and `..`.
pub fn normalize(path: impl AsRef<Path>) -> PathBuf {
    let mut result = PathBuf::from("/");
    for component in path.as_ref().components() {
        match component {
            Component::Normal(name) => result.push(name),
            Component::ParentDir => drop(result.pop()),
            _ => {}
        }
    }
    result
}
