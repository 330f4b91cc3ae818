//! Verified downloads into `target/clients`, through each registry's own client and the machine's mirrors.
//!
//! Debian's packages are verified by signature, and all others by the checksums in `xtask/locks`.

pub(crate) mod cargo;
mod checksums;
pub(crate) mod conda;
pub(crate) mod debian;
mod debian_mirror;
pub(crate) mod node;
pub(crate) mod npm;
pub(crate) mod python;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::run::{root, target};

/// Returns the directory `target/clients/NAME`. `fill` fills it anew unless it has completed with the same recipe.
pub(crate) fn cached(name: &str, recipe: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let directory = std::path::absolute(target().join("clients").join(name))?;
    fill_once(&directory, recipe, fill)?;
    Ok(directory)
}

fn fill_once(directory: &Path, recipe: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let stamp = directory.join(".recipe");
    if fs::read_to_string(&stamp).is_ok_and(|completed| completed == recipe) {
        return Ok(());
    }
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory)?;
    fill(directory)?;
    Ok(fs::write(stamp, recipe)?)
}

/// Returns the path of a file or directory in `xtask/locks`.
fn lock_path(name: &str) -> PathBuf {
    root().join("xtask/locks").join(name)
}

fn read_lock(name: &str) -> Result<String> {
    fs::read_to_string(lock_path(name)).with_context(|| format!("cannot read xtask/locks/{name}"))
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_directory_is_filled_again_after_a_failure_or_for_another_recipe() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().join("client");
        let write = |name: &'static str| move |directory: &Path| Ok(fs::write(directory.join(name), "")?);
        fill_once(&directory, "1", |directory| write("partial")(directory).and_then(|()| bail!("offline")))
            .unwrap_err();
        fill_once(&directory, "1", write("first")).unwrap();
        fill_once(&directory, "1", write("repeated")).unwrap();
        assert_eq!(["partial", "first", "repeated"].map(|name| directory.join(name).exists()), [false, true, false]);
        fill_once(&directory, "2", write("second")).unwrap();
        assert_eq!(["first", "second"].map(|name| directory.join(name).exists()), [false, true]);
    }
}
