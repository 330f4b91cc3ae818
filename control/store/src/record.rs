//! Corten's own state in the store, as opposed to Kubernetes objects: JSON values under declared keys.

use std::borrow::Cow;
use std::marker::PhantomData;

use bytes::Bytes;
use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::StoreError;
use crate::model::{Compare, Entry, Op, Outcome, Revision, Txn};
use crate::snapshot::Snapshot;
use crate::store::Store;

/// The declaration of a stored value, or of a set of them if the key ends with a slash.
///
/// Reading tells an absent value from an unreadable one, which a later release may have written. A caller that can
/// ignore the latter must say so.
pub struct Record<T> {
    content: &'static str,
    key: Cow<'static, str>,
    version: u32,
    value: PhantomData<fn() -> T>,
}

/// The description of a [`Record`] for the manual and for the test of stored types.
pub struct Format {
    /// The description of its content.
    pub content: &'static str,
    /// Its key, or the prefix of its keys.
    pub key: String,
    /// The version of its format.
    pub version: u32,
    /// The schema of its value.
    pub schema: Schema,
}

impl<T> Record<T> {
    /// Declares a record. `content` describes it in the manual and in errors.
    #[must_use]
    pub const fn new(content: &'static str, key: &'static str, version: u32) -> Self {
        Self { content, key: Cow::Borrowed(key), version, value: PhantomData }
    }

    /// Returns the member of a set that has this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Self {
        Self { key: format!("{}{name}", self.key).into(), ..*self }
    }

    /// Returns its key, or the prefix of a set.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the revision of its last change, or 0 if it is absent.
    #[must_use]
    pub fn revision(&self, snapshot: &Snapshot) -> Revision {
        snapshot.get(self.key.as_bytes()).map_or(0, |entry| entry.mod_revision)
    }

    /// Whether it has a value, readable or not.
    #[must_use]
    pub fn exists(&self, snapshot: &Snapshot) -> bool {
        snapshot.get(self.key.as_bytes()).is_some()
    }

    /// Returns the names of a set's members.
    pub fn names<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a str> {
        snapshot.below(&self.key).map(|(name, _)| name)
    }

    /// Returns the condition that its last change has this revision.
    #[must_use]
    pub fn is_at(&self, revision: Revision) -> Compare {
        Compare::ModRevision(self.key_bytes(), revision)
    }

    /// Returns the operation that deletes it.
    #[must_use]
    pub fn delete(&self) -> Op {
        Op::Delete { key: self.key_bytes() }
    }

    /// Describes it.
    #[must_use]
    pub fn format(&self) -> Format
    where
        T: JsonSchema,
    {
        Format {
            content: self.content,
            key: self.key.to_string(),
            version: self.version,
            schema: schemars::schema_for!(T),
        }
    }

    fn key_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.key.as_bytes())
    }
}

impl<T: Serialize + DeserializeOwned> Record<T> {
    /// Returns its value, or `None` if it is absent.
    pub fn read(&self, snapshot: &Snapshot) -> Result<Option<T>, StoreError> {
        snapshot.get(self.key.as_bytes()).map(|entry| self.decode(entry)).transpose()
    }

    /// Returns the condition that it is as in a snapshot. It fails for an unreadable value, which must not be replaced.
    pub fn unchanged(&self, snapshot: &Snapshot) -> Result<Compare, StoreError> {
        self.read(snapshot).map(|_| self.is_at(self.revision(snapshot)))
    }

    /// Returns the members of a set by name.
    pub fn all<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = (&'a str, Result<T, StoreError>)> {
        snapshot.below(&self.key).map(|(name, entry)| (name, self.decode(entry)))
    }

    /// Decodes one of its entries.
    pub fn decode(&self, entry: &Entry) -> Result<T, StoreError> {
        serde_json::from_slice(&entry.value).map_err(|error| StoreError::Unreadable {
            content: self.content,
            known: self.version,
            cause: error.to_string(),
        })
    }

    /// Returns the operation that writes a value.
    #[must_use]
    pub fn put(&self, value: &T) -> Op {
        Op::Put { key: self.key_bytes(), value: encode(value), stamp: None, lease: 0 }
    }

    /// Returns the operation that writes a value, or deletes the record if there is none.
    #[must_use]
    pub fn put_or_delete(&self, value: Option<&T>) -> Op {
        value.map_or_else(|| self.delete(), |value| self.put(value))
    }

    /// Writes a value and returns its revision, or `None` if the last change is not that of `revision`.
    pub async fn write(&self, store: &Store, value: &T, revision: Revision) -> Result<Option<Revision>, StoreError> {
        Ok(match store.transact(Txn { compare: vec![self.is_at(revision)], then: vec![self.put(value)] }).await? {
            Outcome::Committed { revision, .. } => Some(revision),
            Outcome::Conflict { .. } => None,
        })
    }

    /// Changes the value, and repeats that while others write first. An unreadable value is left as it is.
    ///
    /// If `change` leaves this server's copy unchanged, no other server is asked. A caller that cannot accept a stale
    /// copy passes the read barrier first.
    pub async fn update<R>(&self, store: &Store, mut change: impl FnMut(&mut T) -> R) -> Result<R, StoreError>
    where
        T: Default,
    {
        loop {
            let snapshot = store.snapshot();
            let (mut value, revision) = (self.read(&snapshot)?.unwrap_or_default(), self.revision(&snapshot));
            drop(snapshot);
            let before = encode(&value);
            let result = change(&mut value);
            if encode(&value) == before || self.write(store, &value, revision).await?.is_some() {
                return Ok(result);
            }
            store.read_barrier().await?;
        }
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::json!(value).to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    static COUNTS: Record<Vec<u8>> = Record::new("the counts", "/counts/", 1);

    #[tokio::test]
    async fn an_unreadable_value_is_neither_absent_nor_overwritten() {
        let store = Store::in_memory();
        let (record, later) = (COUNTS.named("a"), Record::<String>::new("", "/counts/a", 2));
        assert_eq!(record.read(&store.snapshot()).unwrap(), None);
        later.write(&store, &"a later format".to_owned(), 0).await.unwrap();

        let error = record.update(&store, |counts| counts.push(1)).await.unwrap_err().to_string();
        assert!(error.starts_with("cannot read the record of the counts") && error.contains("version 1"), "{error}");
        assert!(matches!(Vec::from_iter(COUNTS.all(&store.snapshot()))[..], [("a", Err(_))]));
        assert_eq!(later.read(&store.snapshot()).unwrap().unwrap(), "a later format");
    }

    #[tokio::test]
    async fn simultaneous_updates_all_take_effect_and_an_empty_one_writes_nothing() {
        let (store, record) = (Store::in_memory(), COUNTS.named("a"));
        record.update(&store, |_| ()).await.unwrap();
        assert!(!record.exists(&store.snapshot()));

        let updates = (0..8).map(|number| record.update(&store, move |counts| counts.push(number)));
        futures::future::try_join_all(updates).await.unwrap();
        let mut counts = record.read(&store.snapshot()).unwrap().unwrap();
        counts.sort_unstable();
        assert_eq!(counts, Vec::from_iter(0..8));
    }
}
