//! The administrator's kubeconfig file.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};
use corten_config::Settings;
use corten_join::ServerUrl;
use corten_pki::Pki;

/// Fails if the file exists and was not written by corten.
pub(crate) fn check(path: &Path) -> anyhow::Result<()> {
    if path.is_dir() || path.exists() && !is_managed(path) {
        bail!("{} is not a kubeconfig that corten wrote: choose another --kubeconfig", path.display());
    }
    Ok(())
}

/// Whether corten may overwrite the file: it is empty, or its only context is `corten`. A file into which the user has
/// merged other contexts belongs to the user.
fn is_managed(path: &Path) -> bool {
    fs::read_to_string(path).is_ok_and(|text| {
        // This key appears once per entry of `contexts`, in either position.
        let contexts = text.lines().filter(|line| ["- context:", "  context:"].contains(&line.trim_end())).count();
        text.is_empty() || text.contains("\ncurrent-context: corten\n") && contexts <= 1
    })
}

/// Writes the kubeconfig of this server. Corten's commands try the other `servers` if it fails.
pub(crate) fn save(settings: &Settings, pki: &Pki, servers: &[ServerUrl]) -> anyhow::Result<()> {
    let mut servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
    servers.sort();
    write(&settings.paths.kubeconfig, &pki.admin_kubeconfig(&settings.node.url(), &servers))
}

/// Writes the kubeconfig atomically, with mode 0600.
fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    if fs::read_to_string(path).is_ok_and(|existing| existing == text) {
        return Ok(());
    }
    corten_config::files::replace(path, text.as_bytes(), 0o600).context("cannot save the kubeconfig")
}

/// Removes the kubeconfig if corten wrote it, and its directory if that is `/etc/corten` and empty.
pub(crate) fn remove(path: &Path) -> anyhow::Result<()> {
    if !is_managed(path) {
        return Ok(());
    }
    fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
    if let Some(dir) = path.parent().filter(|dir| *dir == Path::new("/etc/corten")) {
        let _ = fs::remove_dir(dir);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_kubeconfig_is_never_modified() {
        let dir = tempfile::tempdir().expect("a directory");
        let (foreign, managed) = (dir.path().join("foreign"), dir.path().join("sub/own"));
        fs::write(&foreign, "kind: Config\ncurrent-context: production\n").expect("written");
        assert!(check(&foreign).is_err());
        remove(&foreign).expect("nothing to do");
        assert!(foreign.exists());
        let merged = dir.path().join("merged");
        let context = |name: &str| format!("- context:\n    cluster: {name}\n  name: {name}\n");
        let text = format!("contexts:\n{}{}current-context: corten\n", context("corten"), context("production"));
        fs::write(&merged, text).expect("written");
        assert!(check(&merged).is_err(), "it contains a user's context");
        check(&managed).expect("free");
        write(&managed, "kind: Config\ncurrent-context: corten\n").expect("written");
        check(&managed).expect("ours");
        remove(&managed).expect("removed");
        assert!(!managed.exists());
    }
}
