//! The manifest of a backup: its parts, omissions and failures. It is stored as `/cluster/backup.json`.

use std::fmt;

use corten_transfer::Place;
use serde::{Deserialize, Serialize};

pub(crate) const VERSION: u32 = 1;
pub(crate) const DIRECTORY: &str = "/cluster";
pub(crate) const FILE: &str = "backup.json";
/// The snapshot of the store, as `corten snapshot save` writes it.
pub(crate) const SNAPSHOT_FILE: &str = "cluster.snapshot";
const MAX_ERRORS: usize = 20;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) version: u32,
    pub(crate) parts: Vec<Part>,
    /// The deliberate omissions, each with its reason.
    pub(crate) omitted: Vec<String>,
    /// The failures that concern a whole node.
    pub(crate) errors: Vec<String>,
}

/// One place of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Part {
    /// Where the restic snapshot has it. Other backups have their copies at the same path.
    pub(crate) path: String,
    pub(crate) node: String,
    pub(crate) place: Place,
    /// The namespace of its claim or compose project.
    pub(crate) namespace: Option<String>,
    pub(crate) claim: Option<String>,
    pub(crate) state: State,
    /// The length of its files.
    pub(crate) bytes: u64,
    pub(crate) errors: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum State {
    /// All files, as they were at one instant.
    Complete,
    /// A volume that no container has mounted yet.
    Unused,
    /// Files are missing, or changed while they were read.
    Incomplete,
    /// The backup has none of it.
    Missing,
}

impl Manifest {
    pub(crate) fn part(&self, path: &str) -> Option<&Part> {
        self.parts.iter().find(|part| part.path == path)
    }

    /// Returns everything that makes the backup partial.
    pub(crate) fn failures(&self) -> Vec<String> {
        let of_parts =
            self.parts.iter().flat_map(|part| part.errors.iter().map(move |error| format!("{part}: {error}")));
        self.errors.iter().cloned().chain(of_parts).collect()
    }
}

impl Part {
    /// Describes a place of which nothing has been copied.
    pub(crate) fn new(node: &str, place: Place, namespace: Option<&str>, claim: Option<&str>) -> Self {
        let path = match (&place, namespace.zip(claim)) {
            (Place::Volume(_), Some((namespace, claim))) => format!("/volumes/{namespace}/{claim}"),
            (Place::Volume(name), None) => format!("/volumes/_unclaimed/{name}"),
            (Place::DockerVolume(name), _) => format!("/nodes/{node}/docker-volumes/{name}"),
            (Place::Bind(path), _) => format!("/nodes/{node}/bind-mounts{}", path.display()),
            (Place::Images, _) => format!("/nodes/{node}/images"),
            (Place::Manifests, _) => format!("/nodes/{node}/manifests"),
            (Place::ConfigFile, _) => format!("/nodes/{node}/config.yaml"),
        };
        let [namespace, claim] = [namespace, claim].map(|name| name.map(str::to_owned));
        Self {
            path,
            node: node.to_owned(),
            place,
            namespace,
            claim,
            state: State::Missing,
            bytes: 0,
            errors: Vec::new(),
        }
    }

    /// Returns the `NAMESPACE/NAME` of its claim.
    pub(crate) fn claim_key(&self) -> Option<String> {
        Some(format!("{}/{}", self.namespace.as_ref()?, self.claim.as_ref()?))
    }

    /// Whether the backup lacks nothing of it.
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self.state, State::Complete | State::Unused)
    }

    pub(crate) fn has_files(&self) -> bool {
        matches!(self.state, State::Complete | State::Incomplete)
    }

    /// Whether it belongs to one machine, so that a restore does not apply it.
    pub(crate) fn is_setting(&self) -> bool {
        matches!(self.place, Place::Manifests | Place::ConfigFile)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.place, self.namespace.as_ref().zip(self.claim.as_ref())) {
            (Place::Volume(_), Some((namespace, claim))) => write!(formatter, "claim {namespace}/{claim}"),
            (Place::Volume(name), None) => write!(formatter, "volume {name}"),
            (Place::DockerVolume(name), _) => write!(formatter, "Docker volume {name}"),
            (Place::Bind(path), _) => write!(formatter, "bind mount {}", path.display()),
            (Place::Images, _) => write!(formatter, "images"),
            (Place::Manifests, _) => write!(formatter, "static pods"),
            (Place::ConfigFile, _) => write!(formatter, "configuration file"),
        }?;
        write!(formatter, " of {}", self.node)
    }
}

/// Adds a message to a list of limited length.
pub(crate) fn push_bounded(messages: &mut Vec<String>, message: String) {
    match messages.len() {
        ..MAX_ERRORS => messages.push(message),
        MAX_ERRORS => messages.push("and more".to_owned()),
        _ => {}
    }
}
