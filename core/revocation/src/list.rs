//! The revocation list of a process.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::{Connection, Generation, List, Revocable, Revocation};

/// Counts the changes to the list of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(u64);

/// The revocations that this process knows, and its connections.
#[derive(Default)]
pub struct Revocations {
    /// Each record has the version in which its generation arrived.
    records: RwLock<BTreeMap<String, (Revocation, Version)>>,
    version: watch::Sender<Version>,
    /// The version of the last attempt to save the list, and its error.
    saved: watch::Sender<(Version, Option<String>)>,
    connections: Mutex<Vec<Weak<Connection>>>,
}

impl Revocations {
    /// Returns the record of a name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Revocation> {
        self.records.read().get(name).map(|(record, _)| *record)
    }

    /// Returns all records.
    #[must_use]
    pub fn list(&self) -> List {
        self.records.read().iter().map(|(name, (record, _))| (name.clone(), *record)).collect()
    }

    /// Returns the current version.
    #[must_use]
    pub fn version(&self) -> Version {
        *self.version.borrow()
    }

    /// Subscribes to the changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Version> {
        self.version.subscribe()
    }

    /// Adds the records that are later than the known ones, and closes the connections of their names.
    pub fn merge(&self, list: List) {
        let mut records = self.records.write();
        let next = Version(self.version().0 + 1);
        let mut has_changed = false;
        for (name, new) in list {
            let version = match records.get(&name) {
                Some((old, _)) if *old >= new => continue,
                Some((old, version)) if old.generation == new.generation => *version,
                _ => next,
            };
            records.insert(name, (new, version));
            has_changed = true;
        }
        if has_changed {
            self.disconnect(|name| records.get(name).is_some_and(|(_, version)| *version == next));
            self.version.send_replace(next);
        }
    }

    /// Closes the connections of the matching names.
    pub fn disconnect(&self, matches: impl Fn(&str) -> bool) {
        let connections = self.connections.lock();
        connections
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|open| open.has_user(&matches))
            .for_each(|open| open.close());
    }

    /// Wraps an accepted stream, so that a revocation can close it.
    pub fn track<S>(&self, stream: S) -> (Revocable<S>, Arc<Connection>) {
        let connection = Arc::<Connection>::default();
        let mut connections = self.connections.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|other| other.strong_count() > 0);
            let open = connections.len();
            connections.reserve(open);
        }
        connections.push(Arc::downgrade(&connection));
        (Revocable::new(stream, Arc::clone(&connection)), connection)
    }

    /// Makes a connection end with the next revocation of a name. `verified` is the version from before its credential
    /// was verified, so that a revocation in between is not missed.
    pub fn bind(&self, connection: &Connection, name: &str, verified: Version) {
        connection.add_user(name);
        if self.records.read().get(name).is_some_and(|(_, version)| *version > verified) {
            connection.close();
        }
    }

    /// Checks the holder of a verified certificate, and binds the connection to it. Returns whether it is valid.
    #[must_use]
    pub fn admit(&self, connection: &Connection, name: &str, generation: Option<Generation>) -> bool {
        let version = self.version();
        let is_valid = self.get(name).is_none_or(|record| !record.covers(generation));
        if is_valid {
            self.bind(connection, name, version);
        }
        is_valid
    }

    /// Records an attempt to save a version to the disk.
    pub fn report_saved(&self, version: Version, error: Option<String>) {
        self.saved.send_replace((version, error));
    }

    /// Waits until a generation is in effect. Returns the error if it could not be saved.
    pub async fn confirm(&self, generation: Generation) -> Option<String> {
        let mut saved = self.saved.subscribe();
        loop {
            let (until, error) = saved.borrow_and_update().clone();
            if self
                .records
                .read()
                .values()
                .any(|(record, version)| record.generation == generation && *version <= until)
            {
                return error;
            }
            // `self` holds the sender.
            let _ = saved.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use corten_base::{Random, Timestamp};
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, Empty, empty};

    use super::*;

    fn revoke(list: &Revocations, name: &str) -> Revocation {
        let record = Revocation::after(list.get(name), 0, Timestamp::UNIX_EPOCH, &Random::system());
        list.merge(List::from([(name.to_owned(), record)]));
        record
    }

    fn connect(list: &Revocations, name: &str, verified: Version) -> Revocable<Empty> {
        let (stream, connection) = list.track(empty());
        list.bind(&connection, name, verified);
        stream
    }

    fn is_open(mut stream: Revocable<Empty>) -> bool {
        stream.read(&mut [0]).now_or_never().unwrap().is_ok()
    }

    #[test]
    fn a_revocation_closes_only_the_earlier_connections_of_its_name() {
        let list = Revocations::default();
        let before = list.version();
        let [earlier, other] = ["dev", "ops"].map(|name| connect(&list, name, before));
        revoke(&list, "dev");
        let [concurrent, later] = [before, list.version()].map(|version| connect(&list, "dev", version));
        revoke(&list, "ci");
        assert_eq!([earlier, other, concurrent, later].map(is_open), [false, true, false, true]);
    }

    #[test]
    fn an_older_list_undoes_nothing() {
        let list = Revocations::default();
        revoke(&list, "dev");
        let older = list.list();
        let latest = revoke(&list, "dev");
        list.merge(older);
        assert_eq!(list.get("dev"), Some(latest));
    }

    #[test]
    fn closed_connections_are_forgotten() {
        let list = Revocations::default();
        (0..1000).for_each(|_| drop(list.track(empty())));
        assert!(list.connections.lock().len() < 10);
    }
}
