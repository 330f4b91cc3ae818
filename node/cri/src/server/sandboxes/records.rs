//! Persistent records of sandbox and container configs, which neither the kernel nor the shim keeps.
//!
//! `<dir>/<sandbox>/record` holds a record as protobuf, next to the files shared by the sandbox's containers. Process
//! state and exit status come from the runtime.

use crate::server::{no_container, no_sandbox};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use corten_base::if_found;
use corten_grpc::cri::{ContainerConfig, PodSandboxConfig};
use corten_grpc::tonic::Status;
use parking_lot::Mutex;
use prost::Message;

const FILE: &str = "record";

/// Record of a CRI sandbox.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Sandbox {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(message, required, tag = "2")]
    pub(super) config: PodSandboxConfig,
    #[prost(string, tag = "3")]
    pub(super) handler: String,
    /// Timestamps in records are Unix time in nanoseconds; 0 means unset.
    #[prost(int64, tag = "4")]
    pub(super) created_at: i64,
    /// Whether the sandbox is fully set up and not stopped.
    #[prost(bool, tag = "5")]
    pub(super) is_ready: bool,
    #[prost(string, repeated, tag = "6")]
    pub(super) ips: Vec<String>,
    #[prost(message, repeated, tag = "7")]
    pub(super) containers: Vec<Container>,
}

/// Record of a container in a CRI sandbox.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Container {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(message, required, tag = "2")]
    pub(super) config: ContainerConfig,
    /// Image ID.
    #[prost(string, tag = "3")]
    pub(super) image: String,
    #[prost(int64, tag = "4")]
    pub(super) created_at: i64,
    /// Time of the start attempt. A container is started only once.
    #[prost(int64, tag = "5")]
    pub(super) started_at: i64,
    /// Start error, if any.
    #[prost(string, tag = "6")]
    pub(super) failure: String,
}

/// Store of all CRI sandbox records.
pub(super) struct Records {
    dir: PathBuf,
    all: Mutex<BTreeMap<String, Sandbox>>,
}

impl Records {
    /// Loads the records of a previous process. Corrupt records are logged and left in place.
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        let mut all = BTreeMap::new();
        for entry in fs::read_dir(&dir)?.flatten() {
            let path = entry.path().join(FILE);
            match fs::read(&path).and_then(|bytes| Ok(Sandbox::decode(&*bytes)?)) {
                Ok(sandbox) if entry.file_name() == *sandbox.id => drop(all.insert(sandbox.id.clone(), sandbox)),
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::error!(%error, "cannot read {}: its pod is lost", path.display());
                }
                // The process crashed before creating anything, or power failed before the record reached the disk: an
                // empty file decodes as a record without an ID.
                _ => drop(fs::remove_dir_all(entry.path())),
            }
        }
        Ok(Self { dir, all: Mutex::new(all) })
    }

    /// Returns the directory of a sandbox's files.
    pub(super) fn dir(&self, id: &str) -> PathBuf {
        self.dir.join(id)
    }

    pub(super) fn list(&self) -> Vec<Sandbox> {
        self.all.lock().values().cloned().collect()
    }

    /// Returns a container and its sandbox.
    pub(super) fn container(&self, pod: &str, id: &str) -> Result<(Sandbox, Container), Status> {
        let pod = self.get(pod)?;
        let container = pod.containers.iter().find(|container| container.id == id).cloned();
        container.map(|container| (pod, container)).ok_or_else(|| no_container(id))
    }

    pub(super) fn get(&self, id: &str) -> Result<Sandbox, Status> {
        self.all.lock().get(id).cloned().ok_or_else(|| no_sandbox(id))
    }

    /// Adds a sandbox, unless one with the same name, UID and attempt exists.
    pub(super) fn add(&self, sandbox: Sandbox) -> Result<(), Status> {
        let mut all = self.all.lock();
        if let Some(other) = all.values().find(|other| other.config.metadata == sandbox.config.metadata) {
            let why = format!("pod sandbox {} already has this name, UID and attempt", other.id);
            return Err(Status::already_exists(why));
        }
        write(&self.dir(&sandbox.id), &sandbox)?;
        all.insert(sandbox.id.clone(), sandbox);
        Ok(())
    }

    /// Updates a sandbox record, on disk first.
    pub(super) fn change(
        &self,
        id: &str,
        change: impl FnOnce(&mut Sandbox) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let mut all = self.all.lock();
        let current = all.get_mut(id).ok_or_else(|| no_sandbox(id))?;
        let mut updated = current.clone();
        change(&mut updated)?;
        write(&self.dir(id), &updated)?;
        *current = updated;
        Ok(())
    }

    /// Updates a container record, on disk first.
    pub(super) fn change_container(
        &self,
        pod: &str,
        id: &str,
        change: impl FnOnce(&mut Container) -> Result<(), Status>,
    ) -> Result<(), Status> {
        self.change(pod, |record| {
            let record = record.containers.iter_mut().find(|record| record.id == id);
            change(record.ok_or_else(|| no_container(id))?)
        })
    }

    /// Removes a sandbox's record and files.
    pub(super) fn remove(&self, id: &str) -> Result<(), Status> {
        let mut all = self.all.lock();
        if_found(fs::remove_dir_all(self.dir(id))).map_err(|error| failed(&self.dir(id), &error))?;
        all.remove(id);
        Ok(())
    }
}

fn failed(dir: &Path, error: &io::Error) -> Status {
    Status::unknown(format!("cannot update {}: {error}", dir.display()))
}

/// Writes a record atomically.
fn write(dir: &Path, sandbox: &Sandbox) -> Result<(), Status> {
    fs::create_dir_all(dir)
        .and_then(|()| corten_base::write_atomic_unsynced(&dir.join(FILE), &sandbox.encode_to_vec()))
        .map_err(|error| failed(dir, &error))
}

#[cfg(test)]
mod tests {
    use corten_grpc::cri::PodSandboxMetadata;
    use corten_grpc::tonic::Code;

    use super::*;

    fn pod(id: &str, name: &str) -> Sandbox {
        let metadata = Some(PodSandboxMetadata { name: name.to_owned(), ..PodSandboxMetadata::default() });
        let config = PodSandboxConfig { metadata, ..PodSandboxConfig::default() };
        Sandbox { id: id.to_owned(), config, ..Sandbox::default() }
    }

    #[test]
    fn records_survive_a_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || Records::open(dir.path().join("pods")).expect("opened");
        let records = open();
        records.add(pod("1", "a")).expect("kept");
        records.add(pod("2", "b")).expect("kept");
        let container = Container { id: "c".to_owned(), ..Container::default() };
        let change = |sandbox: &mut Sandbox| {
            sandbox.containers.push(container);
            Ok(())
        };
        records.change("1", change).expect("changed");
        let refused = records.change_container("1", "c", |record| {
            record.started_at = 5;
            Err(Status::failed_precondition("no"))
        });
        assert!(refused.is_err());
        records.remove("2").expect("removed");
        for left in ["half", "empty"] {
            fs::create_dir_all(dir.path().join("pods").join(left)).expect("created");
        }
        fs::write(dir.path().join("pods/empty").join(FILE), "").expect("written");
        let next = open();
        assert_eq!(next.list(), records.list());
        assert_eq!(
            next.container("1", "c").map(|(pod, container)| (pod.id, container.started_at)).expect("kept"),
            ("1".to_owned(), 0)
        );
        let left = fs::read_dir(dir.path().join("pods")).expect("readable").flatten().map(|entry| entry.file_name());
        assert_eq!(left.collect::<Vec<_>>(), ["1"]);
    }

    #[test]
    fn duplicate_sandbox_names_are_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let records = Records::open(dir.path().to_owned()).expect("opened");
        records.add(pod("1", "a")).expect("kept");
        assert_eq!(records.add(pod("2", "a")).expect_err("taken").code(), Code::AlreadyExists);
        records.remove("1").expect("removed");
        records.remove("1").expect("again");
        records.add(pod("2", "a")).expect("free again");
        assert_eq!(records.get("1").expect_err("gone").code(), Code::NotFound);
    }
}
