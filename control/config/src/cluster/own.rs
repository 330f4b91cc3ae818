//! The values that a machine's own flags and files give to cluster options.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corten_admin_api::config::{Change, Value};
use corten_admin_api::files::{self, Files};
use sha2::{Digest, Sha256};

use crate::options::{self, Declaration, Policy, Values};

/// The option whose default is a file that may appear at any time.
pub const REGISTRIES: &str = "private-registry";
const DEFAULT_REGISTRIES_FILE: &str = "/etc/corten/registries.yaml";

/// A machine's own values, by option.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Own(pub(super) BTreeMap<String, OwnValue>);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct OwnValue {
    /// As it was given; for a file, its path.
    pub(super) text: String,
    /// The error is that of an unreadable file.
    pub(super) value: Result<Value, String>,
    /// Changes with the content of a file. `None` if there is no file.
    pub(super) stamp: Option<String>,
    /// Whether it came from another server or a snapshot, and not from the operator.
    pub(super) is_inherited: bool,
}

impl Own {
    /// Reads the cluster options among the values, and their files.
    #[must_use]
    pub fn read(given: &Values, inherited: &Values) -> Self {
        let all = given.over(inherited).select(Policy::is_cluster);
        let read = |(name, items): (&String, &Vec<String>)| {
            let option = options::find(name)?;
            Some((name.clone(), OwnValue::read(option, option.join(items), !given.0.contains_key(name))))
        };
        Self(all.0.iter().filter_map(read).collect())
    }

    /// Returns these values with the current content of the files that apply without a restart. `given` is as for
    /// [`Self::read`].
    #[must_use]
    pub fn refreshed(&self, given: &Values) -> Self {
        let is_live = |name: &str| options::has_policy(name, |policy| policy.change == Change::Live);
        let mut own = self.clone();
        own.0.retain(|name, value| !is_live(name) || value.is_inherited);
        own.0.extend(Self::read(&given.filter(is_live), &Values::default()).0);
        own
    }

    /// Returns the files whose edits apply without a restart, whether they exist or not.
    pub fn live_files(&self) -> impl Iterator<Item = &Path> {
        let is_live_file = |option: &Declaration| option.is_cluster_file() && option.policy.change == Change::Live;
        let named = self.0.iter().filter(move |(name, _)| options::find(name).is_some_and(is_live_file));
        named.map(|(_, value)| Path::new(&value.text)).chain([Path::new(DEFAULT_REGISTRIES_FILE)])
    }

    /// Whether this machine has a value for the option.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }
}

impl OwnValue {
    fn read(option: &Declaration, text: String, is_inherited: bool) -> Self {
        if !option.is_cluster_file() {
            return Self { value: Ok(Value::Text(text.clone())), text, stamp: None, is_inherited };
        }
        let path = Path::new(&text);
        let content = files::read(option.name(), path);
        let stamp = match &content {
            Err(error) if error.is_missing() => None,
            Err(_) => Some("unreadable".to_owned()),
            // The stamp is saved in the data directory, where a checksum would help to guess a passphrase.
            Ok(_) if option.policy.is_volatile => {
                path.metadata().ok().map(|file| format!("{}.{:09}", file.mtime(), file.mtime_nsec()))
            }
            Ok(content) => Some(checksum(content)),
        };
        Self { value: content.map(Value::File).map_err(|error| error.to_string()), text, stamp, is_inherited }
    }
}

/// Returns the default registries.yaml, if it exists. A broken symlink counts as existing, so that it is reported.
#[must_use]
pub fn default_registries_file() -> Option<&'static Path> {
    Some(Path::new(DEFAULT_REGISTRIES_FILE)).filter(|path| path.symlink_metadata().is_ok())
}

fn checksum(content: &Files) -> String {
    hex::encode(Sha256::digest(serde_json::json!(content).to_string()))
}
