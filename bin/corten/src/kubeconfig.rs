//! The administrator's kubeconfig file.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};

/// Fails if the file exists and was not written by corten.
pub(crate) fn check(path: &Path) -> anyhow::Result<()> {
    if path.is_dir() || path.exists() && !is_ours(path) {
        bail!("{} is not a kubeconfig that corten wrote: choose another --kubeconfig", path.display());
    }
    Ok(())
}

/// Whether corten may overwrite the file: it is empty, or its only context is `corten`. A file into which the user has
/// merged other contexts belongs to the user.
fn is_ours(path: &Path) -> bool {
    fs::read_to_string(path).is_ok_and(|text| {
        // This key appears once per entry of `contexts`, in either position.
        let contexts = text.lines().filter(|line| ["- context:", "  context:"].contains(&line.trim_end())).count();
        text.is_empty() || text.contains("\ncurrent-context: corten\n") && contexts <= 1
    })
}

/// Writes the kubeconfig atomically, with mode 0600.
pub(crate) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    if fs::read_to_string(path).is_ok_and(|there| there == text) {
        return Ok(());
    }
    crate::files::replace(path, text.as_bytes(), 0o600).context("cannot save the kubeconfig")
}

/// Removes the kubeconfig if corten wrote it, and its directory if that is `/etc/corten` and empty.
pub(crate) fn remove(path: &Path) -> anyhow::Result<()> {
    if !is_ours(path) {
        return Ok(());
    }
    fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
    if let Some(folder) = path.parent().filter(|folder| *folder == Path::new("/etc/corten")) {
        let _ = fs::remove_dir(folder);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_kubeconfig_is_never_touched() {
        let folder = tempfile::tempdir().expect("a folder");
        let (foreign, own) = (folder.path().join("foreign"), folder.path().join("sub/own"));
        fs::write(&foreign, "kind: Config\ncurrent-context: production\n").expect("written");
        assert!(check(&foreign).is_err());
        remove(&foreign).expect("nothing to do");
        assert!(foreign.exists());
        let merged = folder.path().join("merged");
        let context = |name: &str| format!("- context:\n    cluster: {name}\n  name: {name}\n");
        let text = format!("contexts:\n{}{}current-context: corten\n", context("corten"), context("production"));
        fs::write(&merged, text).expect("written");
        assert!(check(&merged).is_err(), "it contains a user's context");
        check(&own).expect("free");
        write(&own, "kind: Config\ncurrent-context: corten\n").expect("written");
        check(&own).expect("ours");
        remove(&own).expect("removed");
        assert!(!own.exists());
    }
}
