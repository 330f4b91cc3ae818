//! The values of the cluster options that a machine runs with.

use std::collections::BTreeMap;
use std::path::Path;

use corten_admin_api::config::{Change, Value};

use super::cache::{self, Cache};
use super::own::{Own, OwnValue};
use super::{Document, Entry, Source};
use crate::options::{self, Declaration, Options, Values, Workers};

/// The cluster options that have a value on this machine.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Effective(pub BTreeMap<String, Resolved>);

/// The value of one option.
#[derive(Clone, Debug, PartialEq)]
pub struct Resolved {
    /// In the syntax of the flag; for a file, a path on this machine.
    pub text: String,
    /// The error is that of an unreadable file.
    pub value: Result<Value, String>,
    /// Where it came from.
    pub origin: Origin,
}

/// The origin of a [`Resolved`] value.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// The store.
    Cluster(Source),
    /// This machine only.
    Own,
}

impl Effective {
    /// Combines a server's own values with the cluster's.
    #[must_use]
    pub fn on_server(own: &Own, cache: &Cache, server: &str, run_dir: &Path) -> Self {
        let initial = Document::initial();
        let document = cache.document.as_ref().unwrap_or(&initial);
        let mut effective = Self::of(document, run_dir);
        for (name, own) in &own.0 {
            let is_live = options::has_policy(name, |policy| policy.change == Change::Live);
            match (effective.0.get_mut(name), &own.value) {
                (None, _) if document.unsettled.contains(name) => drop(effective.0.insert(name.clone(), own.into())),
                // The file itself is used, so that an edit applies here at once. The cache lacks volatile content.
                (Some(Resolved { text, value: Ok(Value::File(copy)), .. }), Ok(Value::File(original)))
                    if is_live && (copy == original || copy.is_empty() && cache::is_from(document, name, server)) =>
                {
                    text.clone_from(&own.text);
                }
                _ => {}
            }
        }
        for (name, own) in cache.pending(own, server) {
            match own {
                Some(own) => effective.0.insert(name.to_owned(), own.into()),
                None => effective.0.remove(name),
            };
        }
        effective
    }

    /// Combines a worker's own values with the cluster's.
    #[must_use]
    pub fn on_worker(own: &Own, cache: &Cache, run_dir: &Path) -> Self {
        let mut effective = cache.document.as_ref().map(|document| Self::of(document, run_dir)).unwrap_or_default();
        let own =
            own.0.iter().filter(|(name, _)| options::has_policy(name, |policy| policy.workers == Workers::Default));
        effective.0.extend(own.map(|(name, value)| (name.clone(), value.into())));
        effective
    }

    /// Returns the values of a document, without the keys of later releases.
    pub(super) fn of(document: &Document, run_dir: &Path) -> Self {
        let resolve = |(name, entry): (&String, &Entry)| {
            let value = entry.value.clone().filter(|_| options::has_policy(name, options::Policy::is_cluster))?;
            let text = match &value {
                Value::Text(text) => text.clone(),
                Value::File(_) => entry.file_path(run_dir).display().to_string(),
            };
            Some((name.clone(), Resolved { text, value: Ok(value), origin: Origin::Cluster(entry.source.clone()) }))
        };
        Self(document.entries.iter().filter_map(resolve).collect())
    }

    /// Returns the options among `local` that are not cluster options, and these.
    #[must_use]
    pub fn over(&self, local: &Values) -> Values {
        let items =
            |(name, resolved): (&String, &Resolved)| Some((name.clone(), options::find(name)?.split(&resolved.text)));
        Values(self.0.iter().filter_map(items).collect()).over(&local.select(|policy| !policy.is_cluster()))
    }

    /// Parses the result of [`Self::over`], and adds the content of the files.
    pub fn parse(&self, values: &Values) -> anyhow::Result<Options> {
        let content = |(name, resolved): (&String, &Resolved)| match &resolved.value {
            Ok(Value::Text(_)) => None,
            Ok(Value::File(content)) => Some((name.clone(), Ok(content.clone()))),
            Err(why) => Some((name.clone(), Err(why.clone()))),
        };
        Ok(Options { files: self.0.iter().filter_map(content).collect(), ..values.parse()? })
    }

    /// Returns the value of an option in a form that can be compared. A default counts as no value.
    #[must_use]
    pub fn comparable(&self, option: &Declaration) -> Option<Result<Value, String>> {
        match &self.0.get(option.name())?.value {
            Ok(Value::Text(text)) => {
                let text = option.join(&option.split(text));
                (Some(&*text) != option.default_value()).then_some(Ok(Value::Text(text)))
            }
            other => Some(other.clone()),
        }
    }

    /// Returns the options in which two states differ, and that apply only after a restart.
    #[must_use]
    pub fn restart_reasons(&self, other: &Self) -> Vec<&'static str> {
        let options = options::all().filter(|option| option.policy.change == Change::Restart);
        options.filter(|option| self.comparable(option) != other.comparable(option)).map(Declaration::name).collect()
    }

    /// Returns the options among `given` whose own value is not in effect.
    #[must_use]
    pub fn overridden(&self, own: &Own, given: &Values) -> Vec<&'static str> {
        let own = Self(own.0.iter().map(|(name, value)| (name.clone(), value.into())).collect());
        let is_overridden = |option: &&Declaration| {
            let text = |values: &Self| values.0.get(option.name()).map(|resolved| resolved.text.clone());
            if option.policy.change == Change::Fixed {
                return text(&own).zip(text(self)).is_some_and(|(own, value)| option.is_extended(&own, &value));
            }
            match (own.comparable(option), self.comparable(option)) {
                (Some(Err(_)), _) => false,
                // The cache lacks the content of a volatile file.
                (_, Some(Ok(Value::File(content)))) if content.is_empty() => false,
                (own_value, value) => own_value != value && text(&own) != text(self),
            }
        };
        let given = options::all().filter(|option| given.0.contains_key(option.name()));
        given.filter(is_overridden).map(Declaration::name).collect()
    }
}

impl From<&OwnValue> for Resolved {
    fn from(own: &OwnValue) -> Self {
        Self { text: own.text.clone(), value: own.value.clone(), origin: Origin::Own }
    }
}
