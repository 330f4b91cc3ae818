//! The cluster options in the store: one ConfigMap, which names an immutable Secret for each file and credential.
//!
//! A change is therefore one write, which history shows and `corten undo` reverts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use corten_admin_api::config::{Changes, Value};
use corten_admin_api::files::{Files, MAIN};
use corten_api::api::core::v1::ConfigMap;
use corten_api::k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::files;
use crate::network::Ranges;
use crate::options::{self, Declaration, Policy};

/// Namespace of the ConfigMap and of its Secrets.
pub const NAMESPACE: &str = "kube-system";
/// Name of the ConfigMap.
pub const CONFIG_MAP: &str = "corten-config";
/// The label of the Secrets that Corten created. Its value is the option.
pub const OPTION_LABEL: &str = "config.corten.dev/option";
/// Annotation with the [`Document::unsettled`] options.
const UNSETTLED: &str = "config.corten.dev/unsettled";
/// Followed by an option, an annotation with its [`Source`] and a checksum of the value that it wrote.
const SOURCE: &str = "source.config.corten.dev/";
/// The subdirectory of the run directory with copies of the files.
const FILES_DIR: &str = "config";

/// The cluster options.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Document {
    /// The options that someone has set or unset.
    pub entries: BTreeMap<String, Entry>,
    /// The options on which the servers did not agree when they were upgraded. Each keeps its own value.
    pub unsettled: BTreeSet<String>,
}

/// One option.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// `None` if it was unset. A file has no content if its Secret is missing.
    pub value: Option<Value>,
    /// The Secret of a file or credential, once it has been created.
    pub secret: Option<String>,
    /// The origin of the value.
    pub source: Source,
}

/// The writer of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// The flags or the configuration file of this server.
    Server(String),
    /// This user, with `corten config`.
    User(String),
    /// A write to the ConfigMap.
    Edit,
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(name) => write!(formatter, "server {name}"),
            Self::User(name) => write!(formatter, "user {name}"),
            Self::Edit => formatter.write_str("ConfigMap edit"),
        }
    }
}

impl Entry {
    /// Returns its text in the ConfigMap.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match self.value.as_ref()? {
            Value::Text(text) => self.secret.as_deref().or(Some(text)),
            Value::File(_) => self.secret.as_deref(),
        }
    }

    /// Returns the content of its Secret, if the option needs one.
    #[must_use]
    pub fn secret_content(&self, option: &str) -> Option<Files> {
        match self.value.as_ref()? {
            Value::File(content) => Some(content.clone()),
            Value::Text(text) => options::has_policy(option, |policy| policy.is_secret)
                .then(|| [(MAIN.to_owned(), ByteString(text.clone().into()))].into()),
        }
    }

    /// Returns where [`Document::write_files`] puts its file.
    pub(super) fn file_path(&self, run_dir: &Path) -> PathBuf {
        run_dir.join(FILES_DIR).join(self.secret.as_deref().unwrap_or("new")).join(MAIN)
    }

    /// Writes its files, next to [`MAIN`].
    pub(super) fn write_files(&self, main: &Path) -> anyhow::Result<()> {
        let (Some(Value::File(content)), Some(directory)) = (&self.value, main.parent()) else { return Ok(()) };
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.with_context(|| format!("cannot create {}", directory.display()))?;
        // A Secret's keys cannot leave the directory.
        content.iter().try_for_each(|(name, bytes)| files::update(&directory.join(name), &bytes.0, 0o600))
    }
}

impl Document {
    /// Returns the state of a cluster that has no ConfigMap yet.
    #[must_use]
    pub fn initial() -> Self {
        let cluster = options::all().filter(|option| option.policy.is_cluster());
        Self { entries: BTreeMap::new(), unsettled: cluster.map(|option| option.name().to_owned()).collect() }
    }

    /// Reads the ConfigMap. `secret` returns the content of a Secret.
    pub fn parse(object: &ConfigMap, secret: impl Fn(&str) -> Option<Files>) -> Self {
        let (data, annotations) =
            (object.data.clone().unwrap_or_default(), object.metadata.annotations.clone().unwrap_or_default());
        let unset = annotations.keys().filter_map(|annotation| annotation.strip_prefix(SOURCE));
        let entry = |name: &str| {
            let text = data.get(name).map(String::as_str);
            let is_file = options::find(name).is_some_and(Declaration::is_cluster_file);
            let is_secret = options::has_policy(name, |policy| policy.is_secret);
            let secret_name = text.filter(|_| is_file || is_secret).map(str::trim).filter(|name| !name.contains('/'));
            let mut content = secret_name.and_then(&secret).unwrap_or_default();
            let value = text.map(|text| match () {
                () if is_file => Value::File(content),
                () if is_secret => {
                    Value::Text(String::from_utf8_lossy(&content.remove(MAIN).unwrap_or_default().0).into())
                }
                () => Value::Text(text.to_owned()),
            });
            let source = annotations.get(&format!("{SOURCE}{name}")).and_then(|source| parse_source(source, text));
            (
                name.to_owned(),
                Entry { value, secret: secret_name.map(str::to_owned), source: source.unwrap_or(Source::Edit) },
            )
        };
        let entries: BTreeMap<String, Entry> = data.keys().map(String::as_str).chain(unset).map(entry).collect();
        let unsettled = annotations.get(UNSETTLED).into_iter().flat_map(|names| names.split(','));
        let unsettled = unsettled.filter(|name| !name.is_empty() && !entries.contains_key(*name));
        Self { unsettled: unsettled.map(str::to_owned).collect(), entries }
    }

    /// Writes it to the ConfigMap, whose other metadata stays.
    pub fn store_in(&self, object: &mut ConfigMap) {
        object.metadata.name = Some(CONFIG_MAP.to_owned());
        let annotations = object.metadata.annotations.get_or_insert_default();
        annotations.retain(|name, _| name != UNSETTLED && !name.starts_with(SOURCE));
        if !self.unsettled.is_empty() {
            annotations.insert(UNSETTLED.to_owned(), Vec::from_iter(self.unsettled.clone()).join(","));
        }
        for (name, entry) in &self.entries {
            annotations.insert(format!("{SOURCE}{name}"), format!("{} {}", entry.source, checksum(entry.text())));
        }
        let texts = self.entries.iter().filter_map(|(name, entry)| Some((name.clone(), entry.text()?.to_owned())));
        object.data = Some(texts.collect());
    }

    /// Returns the value of an option that is set.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&Value> {
        self.entries.get(name)?.value.as_ref()
    }

    /// Returns the value of an option that is set and takes no file.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        match self.value(name)? {
            Value::Text(text) => Some(text),
            Value::File(_) => None,
        }
    }

    /// Returns a server's ranges with the cluster's IPv6 ones, or their absence. Nodes and Services keep what they get
    /// from a range, so a server's own IPv6 ranges apply only once the cluster has accepted them.
    #[must_use]
    pub fn complete(&self, ranges: Ranges) -> Ranges {
        let items = |name| Some(options::find(name)?.split(self.text(name)?));
        let stored = || Ranges::parse(&items("cluster-cidr")?, &items("service-cidr")?);
        stored().map_or(ranges, |stored| Ranges { ipv6: stored.ipv6, ..ranges })
    }

    /// Applies changes. A file with the same content keeps its Secret.
    pub fn apply(&mut self, changes: &Changes, source: &Source) {
        for (name, value) in changes {
            let unchanged = self.entries.get(name).filter(|entry| entry.value == *value);
            let secret = unchanged.and_then(|entry| entry.secret.clone());
            self.entries.insert(name.clone(), Entry { value: value.clone(), secret, source: source.clone() });
            self.unsettled.remove(name);
        }
    }

    /// Takes over this server's values for unsettled options on which all servers agree.
    ///
    /// Options that start with the same word depend on each other, as a bucket does on its passphrase. They are taken
    /// over together, or along with a `changed` one.
    pub fn settle(
        &mut self,
        values: &BTreeMap<String, Value>,
        differing: &BTreeSet<String>,
        changed: &Changes,
        server: &str,
    ) {
        let is_related = |name: &str, other: &String| name.split('-').next() == other.split('-').next();
        let disputed: Vec<String> = self.unsettled.intersection(differing).cloned().collect();
        let is_ready = |name: &String| {
            let is_alone = !disputed.iter().any(|other| is_related(name, other));
            !disputed.contains(name) && (is_alone || changed.keys().any(|other| is_related(name, other)))
        };
        for name in self.unsettled.extract_if(.., is_ready) {
            if let Some(value) = values.get(&name) {
                let entry =
                    Entry { value: Some(value.clone()), secret: None, source: Source::Server(server.to_owned()) };
                self.entries.insert(name, entry);
            }
        }
    }

    /// Returns the part whose options pass the filter.
    #[must_use]
    pub fn select(&self, keep: impl Fn(Policy) -> bool) -> Self {
        let mut part = self.clone();
        part.entries.retain(|name, _| options::has_policy(name, &keep));
        part.unsettled.retain(|name| options::has_policy(name, &keep));
        part
    }

    /// Returns it without the content of the files that must stay out of the data directory.
    #[must_use]
    pub fn without_volatile_files(&self) -> Self {
        let mut document = self.clone();
        for (name, entry) in &mut document.entries {
            if let Some(Value::File(content)) = &mut entry.value
                && options::has_policy(name, |policy| policy.is_volatile)
            {
                content.clear();
            }
        }
        document
    }

    /// Writes the files to the run directory, for the components that read them at each use.
    pub fn write_files(&self, run_dir: &Path) -> anyhow::Result<()> {
        self.entries.values().try_for_each(|entry| entry.write_files(&entry.file_path(run_dir)))
    }

    /// Removes the copies of earlier files.
    pub fn remove_other_files(&self, run_dir: &Path) -> anyhow::Result<()> {
        let is_used = |path: &PathBuf| self.entries.values().any(|entry| entry.file_path(run_dir).starts_with(path));
        let all = std::fs::read_dir(run_dir.join(FILES_DIR)).into_iter().flatten().flatten().map(|entry| entry.path());
        all.filter(|path| !is_used(path)).try_for_each(|path| files::remove(&path))
    }
}

/// Returns `None` if someone else has changed the value since.
fn parse_source(annotation: &str, text: Option<&str>) -> Option<Source> {
    let (source, _) = annotation.rsplit_once(' ').filter(|(_, written)| *written == checksum(text))?;
    match source.split_once(' ')? {
        ("server", name) => Some(Source::Server(name.to_owned())),
        ("user", name) => Some(Source::User(name.to_owned())),
        _ => None,
    }
}

fn checksum(text: Option<&str>) -> String {
    text.map_or_else(|| "unset".to_owned(), |text| hex::encode(&Sha256::digest(text)[..4]))
}
