//! Adds a cluster, a user and a context to a kubeconfig, and keeps everything else in it.

use std::env::consts::EXE_EXTENSION;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_join::ServerUrl;
use serde_json::{Value, json};

use super::EXEC_API_VERSION;

pub(super) const PLUGIN_FLAG: &str = "--exec-credential";
const CA_FIELD: &str = "certificate-authority-data";
const LISTS: [&str; 3] = ["clusters", "users", "contexts"];

pub(super) struct Entry<'a> {
    pub(super) name: &'a str,
    pub(super) server: &'a ServerUrl,
    pub(super) ca: &'a str,
    pub(super) namespace: Option<&'a str>,
    /// The arguments of the credential plugin.
    pub(super) args: Vec<String>,
}

pub(super) struct KubeconfigFile {
    pub(super) path: PathBuf,
}

impl KubeconfigFile {
    /// Of several files in `KUBECONFIG`, the first one wins every conflict.
    pub(super) fn locate(given: Option<&Path>) -> Result<Self> {
        let listed = || crate::kubeconfig::listed_paths().into_iter().next();
        let default = || super::kube_dir().map(|directory| directory.join("config"));
        Ok(Self { path: given.map(Path::to_owned).or_else(listed).map_or_else(default, Ok)? })
    }

    /// Fails if the entry could not be added. Returns the CA certificates that the file has for the server.
    pub(super) fn check(&self, name: &str, server: &ServerUrl) -> Result<Option<String>> {
        let document = self.read(name).with_context(|| format!("cannot use {}", self.path.display()))?;
        let clusters = find(&document, "clusters", name).into_iter().chain(items(&document, "clusters"));
        let mut same = clusters
            .map(|item| &item["cluster"])
            .filter(|cluster| cluster["server"].as_str() == Some(&server.to_string()));
        Ok(same.find_map(|cluster| String::from_utf8(STANDARD.decode(cluster[CA_FIELD].as_str()?).ok()?).ok()))
    }

    /// Takes the same lock as kubectl.
    pub(super) fn write(&self, entry: &Entry<'_>) -> Result<()> {
        let lock = self.path.with_added_extension("lock");
        let locked =
            self.path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| File::create_new(&lock).map(drop));
        locked.with_context(|| format!("cannot create the lock {}", lock.display()))?;
        let written = self.read(entry.name).and_then(|mut document| {
            add(&mut document, entry, &program()?);
            // A symbolic link stays one.
            let target = fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
            let text = serde_saphyr::to_string(&document)?;
            Ok(corten_base::write_atomic_via(
                &target.with_added_extension("corten-tmp"),
                &target,
                text.as_bytes(),
                0o600,
            )?)
        });
        fs::remove_file(lock)?;
        written.with_context(|| format!("cannot change {}", self.path.display()))
    }

    /// Fails if `name` has entries that this command did not write, which may hold the only copy of a key.
    fn read(&self, name: &str) -> Result<Value> {
        ensure!(self.path.is_file() || !self.path.exists(), "it is not a regular file");
        let content = match fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            content => content?,
        };
        let (document, strict) = corten_api::codec::yaml(&content)?;
        ensure!(strict.is_empty(), "{}", strict.summary());
        if document.is_null() {
            return Ok(json!({"apiVersion": "v1", "kind": "Config"}));
        }
        let has_lists = LISTS.iter().all(|list| document[list].is_array() || document[list].is_null());
        ensure!(
            document.is_object() && has_lists && document.get("kind").is_none_or(|kind| kind == "Config"),
            "it is not a kubeconfig"
        );
        let is_ours = find(&document, "users", name)
            .is_some_and(|user| items(&user["user"]["exec"], "args").iter().any(|arg| arg == PLUGIN_FLAG));
        ensure!(
            is_ours || LISTS.iter().all(|list| find(&document, list, name).is_none()),
            "it already has an entry {name:?}\nhint: choose another name with --context"
        );
        Ok(document)
    }
}

fn add(document: &mut Value, entry: &Entry<'_>, program: &str) {
    let name = entry.name;
    // With `Never`, kube-rs would hide the plugin's errors.
    let exec = json!({
        "apiVersion": EXEC_API_VERSION, "command": program, "args": entry.args, "interactiveMode": "IfAvailable",
    });
    let mut context = json!({"cluster": name, "user": name});
    if let Some(namespace) = entry.namespace {
        context["namespace"] = namespace.into();
    }
    let patches = [
        json!({"name": name, "cluster": {"server": entry.server, CA_FIELD: STANDARD.encode(entry.ca)}}),
        json!({"name": name, "user": {"exec": exec}}),
        json!({"name": name, "context": context}),
    ];
    for (list, patch) in LISTS.into_iter().zip(patches) {
        let mut all = items(document, list).to_vec();
        match all.iter_mut().find(|item| item["name"] == name) {
            Some(item) => corten_api::patch::merge_patch(item, &patch),
            None => all.push(patch),
        }
        document[list] = all.into();
    }
    document["current-context"] = name.into();
}

/// Returns this program as it was called. Its real path may change with an upgrade.
fn program() -> Result<String> {
    let called = PathBuf::from(std::env::args_os().next().context("the program has no name")?);
    let path = command(called, &std::env::var_os("PATH").unwrap_or_default(), EXE_EXTENSION)?;
    Ok(path.to_str().context("the program's path is not UTF-8")?.to_owned())
}

/// Keeps a bare name only if `search_path` has it: Windows also runs programs from the current directory.
fn command(called: PathBuf, search_path: &OsStr, extension: &str) -> std::io::Result<PathBuf> {
    if called.components().count() > 1 {
        return std::path::absolute(called);
    }
    let is_found = std::env::split_paths(search_path)
        .map(|directory| directory.join(&called))
        .any(|file| file.is_absolute() && (file.is_file() || file.with_added_extension(extension).is_file()));
    if is_found { Ok(called) } else { std::env::current_exe() }
}

fn find<'a>(document: &'a Value, list: &str, name: &str) -> Option<&'a Value> {
    items(document, list).iter().find(|item| item["name"] == name)
}

fn items<'a>(object: &'a Value, list: &str) -> &'a [Value] {
    object[list].as_array().map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_name_is_recorded_only_if_it_is_on_the_path() {
        let directory = tempfile::tempdir().unwrap();
        let recorded = |called: &str| command(called.into(), directory.path().as_os_str(), "exe").unwrap();
        assert_eq!(recorded("corten"), std::env::current_exe().unwrap());
        fs::write(directory.path().join("corten.exe"), "").unwrap();
        for name in ["corten", "corten.exe"] {
            assert_eq!(recorded(name), Path::new(name));
        }
        assert_eq!(recorded("./corten"), std::env::current_dir().unwrap().join("corten"));
    }
}
