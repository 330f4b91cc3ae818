//! A machine's cache of the cluster options, with which it starts without a quorum or a server.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, anyhow};
use corten_admin_api::config::{Change, Changes};
use serde::{Deserialize, Serialize};

use super::own::{Own, OwnValue};
use super::{Document, Source};
use crate::options::{self, Values};
use crate::{files, formats};

/// Name of the file in the data directory, and among the files of a snapshot or of a new server.
pub const CACHE_FILE: &str = "cluster-config.json";
const VERSION: u32 = 1;

/// The content of [`CACHE_FILE`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Cache {
    /// `None` until this machine has seen the ConfigMap. It then uses its own values.
    pub document: Option<Document>,
    /// The own values that the cluster has seen.
    seen: BTreeMap<String, Seen>,
    /// The options that `--forget` has yet to unset in the cluster.
    forgotten: BTreeSet<String>,
    /// Whether `document` is from a snapshot, and the next start must compare the own values with it.
    is_restored: bool,
    /// The revision of the store at which the cluster's document last changed.
    pub revision: u64,
    /// During a restart for a new `document`, the one with which the process ran.
    fallback: Option<Document>,
    /// The `revision` with which the process could not start, and why. A start by hand tries it again.
    failure: Option<(u64, String)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Seen {
    text: String,
    stamp: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Versioned {
    version: u32,
    #[serde(flatten)]
    cache: Cache,
}

impl Cache {
    /// Returns the cache of a machine that knows only this document.
    #[must_use]
    pub fn of(document: Option<Document>) -> Self {
        Self { document, ..Self::default() }
    }

    /// Loads the file, if there is one.
    pub fn load(data_dir: &Path) -> anyhow::Result<Self> {
        let path = data_dir.join(CACHE_FILE);
        match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            bytes => Self::decode(&path, &bytes.with_context(|| format!("cannot read {}", path.display()))?),
        }
    }

    /// Parses the content of the file.
    pub fn decode(path: &Path, bytes: &[u8]) -> anyhow::Result<Self> {
        formats::check_json(path, bytes, VERSION)?;
        let damaged = || format!("{} is damaged: delete it, and the next start reads the cluster's", path.display());
        Ok(serde_json::from_slice::<Versioned>(bytes).with_context(damaged)?.cache)
    }

    /// Returns the content of the file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::json!(Versioned { version: VERSION, cache: self.without_volatile_files() }).to_string().into()
    }

    /// Saves the file, unless it is unchanged.
    pub fn save(&self, data_dir: &Path) -> anyhow::Result<()> {
        files::update(&data_dir.join(CACHE_FILE), &self.encode(), 0o600)
    }

    fn without_volatile_files(&self) -> Self {
        Self {
            document: self.document.as_ref().map(Document::without_volatile_files),
            fallback: self.fallback.as_ref().map(Document::without_volatile_files),
            ..self.clone()
        }
    }

    /// Returns the cache of a server that was restored from a snapshot with this document.
    #[must_use]
    pub fn restored(document: Option<Document>) -> Self {
        Self { is_restored: document.is_some(), ..Self::of(document) }
    }

    /// Prepares a start by hand. `typed` are the flags of its command line.
    pub fn begin_start(&mut self, own: &Own, typed: &Values, server: &str) {
        self.failure = None;
        if std::mem::take(&mut self.is_restored) {
            self.meet(own);
            // This server's flags keep the options that they had set: its credentials may be newer than the snapshot.
            let document = self.document.as_ref();
            self.seen
                .retain(|name, _| !typed.0.contains_key(name) && !document.is_some_and(|it| is_from(it, name, server)));
        }
        let forgotten = typed.0.get("forget").into_iter().flatten();
        for name in forgotten.filter(|name| options::has_policy(name, options::Policy::is_cluster)) {
            if typed.0.contains_key(name) {
                self.seen.remove(name);
            } else if own.0.get(name).is_none_or(|value| value.is_inherited) && self.document.is_some() {
                self.forgotten.insert(name.clone());
            }
        }
    }

    /// Makes an automatic restart ignore edits of files that apply only at a start by hand.
    pub fn ignore_edits(&self, own: &mut Own) {
        for (name, value) in &mut own.0 {
            let seen = self.seen.get(name).filter(|seen| seen.text == value.text);
            if let Some(seen) = seen.filter(|_| options::has_policy(name, |policy| policy.change != Change::Live)) {
                value.stamp.clone_from(&seen.stamp);
            }
        }
    }

    /// Sets the document to return to if the next start fails.
    pub fn set_fallback(&mut self, fallback: Option<Document>) {
        self.fallback = fallback;
    }

    /// Returns the cache with which to start again after this error, if the document is new.
    #[must_use]
    pub fn fall_back(&self, error: String) -> Option<Self> {
        let document = Some(self.fallback.clone()?);
        Some(Self { document, fallback: None, failure: Some((self.revision, error)), ..self.clone() })
    }

    /// Returns why the process could not start with the current revision.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_ref().filter(|(revision, _)| *revision == self.revision).map(|(_, error)| error.as_str())
    }

    /// Takes the current document.
    pub fn observe(&mut self, document: Option<Document>, own: &Own) {
        if std::mem::replace(&mut self.document, document).is_none() {
            self.meet(own);
        }
    }

    /// The first comparison with a cluster. Own values fill its gaps, but replace nothing: they may be years old.
    fn meet(&mut self, own: &Own) {
        let Some(document) = &self.document else { return };
        let is_taken = |name: &String| document.entries.contains_key(name) || document.unsettled.contains(name);
        self.seen = given(own).filter(|(name, _)| is_taken(name)).map(see).collect();
    }

    /// Records that the cluster has seen all own values.
    pub fn mark_seen(&mut self, own: &Own) {
        let mut seen: BTreeMap<String, Seen> = given(own).map(see).collect();
        for (name, value) in &mut seen {
            // A file that is missing for a while has not changed when it returns.
            if let Some(before) =
                self.seen.get(name).filter(|before| before.text == value.text && value.stamp.is_none())
            {
                value.clone_from(before);
            }
        }
        self.seen = seen;
        self.forgotten.clear();
    }

    /// Returns the options that the operator has changed on this server, and that the cluster has not seen.
    ///
    /// A removed value is unset only if this server had set it. A file that has disappeared stays in the cluster.
    pub(super) fn pending<'a>(&'a self, own: &'a Own, server: &str) -> BTreeMap<&'a str, Option<&'a OwnValue>> {
        let Some(document) = &self.document else { return BTreeMap::new() };
        let is_changed = |name: &str, value: &OwnValue| {
            self.seen
                .get(name)
                .is_none_or(|seen| seen.text != value.text || value.stamp.is_some() && seen.stamp != value.stamp)
        };
        let is_removed =
            |name: &&String| own.0.get(*name).is_none_or(|value| value.is_inherited) && is_from(document, name, server);
        let removed = self.seen.keys().filter(is_removed).chain(&self.forgotten).map(|name| (name.as_str(), None));
        let changed = given(own).filter(|(name, value)| is_changed(name, value));
        let all = removed.chain(changed.map(|(name, value)| (name.as_str(), Some(value))));
        let changeable = all.filter(|(name, _)| options::has_policy(name, |policy| policy.change != Change::Fixed));
        let extends = |(name, value): &(&String, &OwnValue)| {
            let option = options::find(name).filter(|option| option.policy.change == Change::Fixed);
            option.zip(document.text(name)).is_some_and(|(option, stored)| option.is_extended(stored, &value.text))
        };
        changeable.chain(given(own).filter(extends).map(|(name, value)| (name.as_str(), Some(value)))).collect()
    }

    /// Returns the changes that this server must make to the cluster. Fails if one of their files is unreadable,
    /// because the others may be unsafe without it.
    pub fn changes(&self, own: &Own, server: &str) -> anyhow::Result<Changes> {
        let mut changes = Changes::new();
        for (name, own) in self.pending(own, server) {
            let value = own.map(|own| own.value.clone()).transpose().map_err(|why| anyhow!(why))?;
            // Repeating the cluster's value does not make this server its source.
            if self.document.as_ref().is_some_and(|it| it.unsettled.contains(name) || it.value(name) != value.as_ref())
            {
                changes.insert(name.to_owned(), value);
            }
        }
        Ok(changes)
    }
}

fn given(own: &Own) -> impl Iterator<Item = (&String, &OwnValue)> {
    own.0.iter().filter(|(_, value)| !value.is_inherited)
}

fn see((name, value): (&String, &OwnValue)) -> (String, Seen) {
    (name.clone(), Seen { text: value.text.clone(), stamp: value.stamp.clone() })
}

pub(super) fn is_from(document: &Document, name: &str, server: &str) -> bool {
    document.entries.get(name).is_some_and(|entry| matches!(&entry.source, Source::Server(source) if source == server))
}
