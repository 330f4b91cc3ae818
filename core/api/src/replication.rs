//! The record of a volume of the class `replicated`: which nodes have its two copies, and which of them is current.
//!
//! It is an annotation of the PersistentVolume, and changes only by compare-and-swap. The arbiter in `node/replication`
//! decides on the changes that nodes make.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::core::v1::{Node, PersistentVolume};
use crate::local_volume;

/// The name of the built-in StorageClass.
pub const CLASS: &str = "replicated";
/// Parameter of a class and attribute of a volume: the number of copies.
pub const REPLICAS_PARAMETER: &str = "replicas";
/// Parameter of a class and attribute of a volume: how long a copy may be absent before another node gets it.
pub const REBUILD_PARAMETER: &str = "rebuildAfter";
/// Annotation of a volume: its [`Replication`].
pub const ANNOTATION: &str = "corten.dev/replication";
/// With a node's name, a label of the volumes that have a copy there. The API server derives it from the record.
pub const LABEL_PREFIX: &str = "replica.corten.dev/";
/// The value of that label.
pub const LABEL_VALUE: &str = "true";
/// Annotation of a node: [`SUPPORTED`], or what it lacks.
pub const SUPPORT_ANNOTATION: &str = "corten.dev/drbd";
/// Says that a node can have copies.
pub const SUPPORTED: &str = "available";
/// Condition of a claim: whether both copies are current. Its reason is a [`State`].
pub const CONDITION: &str = "Replicated";
/// The end of the file name of a copy.
pub const EXTENSION: &str = ".replica";
/// With fewer, the store does not survive the loss of a machine.
pub const MIN_SERVERS: usize = 3;

const DEFAULT_REBUILD_DELAY: Duration = Duration::from_mins(10);

/// The copies of a volume. Without any, the node of the volume makes its image the first one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// Rises by one with each change.
    pub revision: u64,
    /// The epoch of the store in which it was written. The API server sets it.
    pub epoch: u64,
    /// The copy that is the only current one, and is not connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holder: Option<usize>,
    /// The copy that was the last holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<usize>,
    /// The size of the device, which a restored volume may understate. It is 0 if no node has recorded it.
    #[serde(skip_serializing_if = "is_zero")]
    pub bytes: u64,
    /// `None` where no node has been found.
    pub replicas: [Option<Replica>; 2],
    /// Copies that were replaced. Their nodes delete them once both others are current.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<Replica>,
}

fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

/// One copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replica {
    /// Its node.
    pub node: String,
    /// Tells its file from those of other copies that the node has had.
    pub id: u32,
    /// Its attachment to DRBD.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Endpoint>,
    /// Whether that attachment has every acknowledged write.
    pub current: bool,
    /// Whether it has once been current, and no resynchronization can have overwritten a part of it since.
    pub complete: bool,
}

/// How the peer reaches and authenticates one attachment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// In the pod network.
    pub address: SocketAddrV4,
    /// Self-signed, in DER and Base64.
    pub certificate: String,
}

/// The state of a volume, derived from its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Both copies are current.
    Replicated,
    /// One copy is current, and the other one is catching up.
    Synchronizing,
    /// One copy is current, and the other one is absent.
    Degraded,
    /// No copy that is known to be current can be used.
    Unavailable,
}

impl State {
    /// Returns the word for it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Replicated => "Replicated",
            Self::Synchronizing => "Synchronizing",
            Self::Degraded => "Degraded",
            Self::Unavailable => "Unavailable",
        }
    }
}

impl Replica {
    /// Returns a copy that has no data yet.
    #[must_use]
    pub fn new(node: &str, id: u32) -> Self {
        Self { node: node.to_owned(), id, ..Self::default() }
    }

    /// Returns the name of its file.
    #[must_use]
    pub fn file_name(&self, volume: &str) -> String {
        format!("{volume}.{:08x}{EXTENSION}", self.id)
    }
}

impl Replication {
    /// Reads a volume's annotation.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        Self::parse(volume.metadata.annotations.as_ref()?.get(ANNOTATION)?)
    }

    /// Returns `None` if the text is invalid.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let record: Self = serde_json::from_str(text).ok()?;
        let exists = |index: usize| record.replicas.get(index).is_some_and(Option::is_some);
        record.holder.into_iter().chain(record.source).all(exists).then_some(record)
    }

    /// Returns the annotation that replaces the one from which this record was derived.
    #[must_use]
    pub fn next(&self) -> String {
        Self { revision: self.revision.wrapping_add(1), ..self.clone() }.to_string()
    }

    /// Returns the size that each copy of the volume needs for a capacity.
    #[must_use]
    pub fn image_bytes(&self, volume: &PersistentVolume, capacity: u64) -> u64 {
        self.bytes.max(local_volume::size_of_image(volume, capacity))
    }

    /// Returns the copies that are not retired.
    pub fn copies(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().flatten()
    }

    /// Returns the index of a node's copy.
    #[must_use]
    pub fn position(&self, node: &str) -> Option<usize> {
        self.replicas.iter().position(|replica| replica.as_ref().is_some_and(|replica| replica.node == node))
    }

    /// Returns the nodes that have a file of the volume.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.copies().chain(&self.retired).map(|replica| replica.node.as_str())
    }

    /// Returns the labels through which those nodes watch the volume.
    #[must_use]
    pub fn labels(&self) -> BTreeMap<String, &'static str> {
        self.nodes().map(|node| (format!("{LABEL_PREFIX}{node}"), LABEL_VALUE)).collect()
    }

    /// Judges the volume, where only the copies on the nodes that are up count.
    #[must_use]
    pub fn state(&self, is_up: impl Fn(&str) -> bool) -> State {
        let up = || self.copies().filter(|replica| is_up(&replica.node));
        match up().filter(|replica| replica.current).count() {
            0 => State::Unavailable,
            2 => State::Replicated,
            _ if up().any(|replica| !replica.current && replica.endpoint.is_some()) => State::Synchronizing,
            _ => State::Degraded,
        }
    }

    /// Forgets which copy is current. Both nodes must then be up, and DRBD compares their data.
    pub fn doubt(&mut self) {
        (self.holder, self.source) = (None, None);
        // A node may have the only current copy in such a file by now.
        self.retired.clear();
        for replica in self.replicas.iter_mut().flatten() {
            (replica.endpoint, replica.current) = (None, false);
        }
    }

    /// Declares one copy the only current one. Only its node can declare it complete, because it may have to make it first.
    pub fn accept(&mut self, index: usize) {
        (self.holder, self.source) = (Some(index), Some(index));
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            let Some(replica) = replica else { continue };
            (replica.endpoint, replica.current) = (None, at == index);
        }
    }

    /// Removes all copies of a node.
    pub fn remove(&mut self, node: &str) {
        self.retired.retain(|replica| replica.node != node);
        if let Some(index) = self.position(node) {
            self.replicas[index] = None;
            self.holder.take_if(|holder| *holder == index);
            self.source.take_if(|source| *source == index);
        }
    }
}

impl std::fmt::Display for Replication {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&serde_json::to_string(self).map_err(|_| std::fmt::Error)?)
    }
}

/// Whether a volume has two copies, or is to have them.
#[must_use]
pub fn is_replicated(volume: &PersistentVolume) -> bool {
    local_volume::is_image(volume) && is_requested(local_volume::attribute(volume, REPLICAS_PARAMETER)) == Ok(true)
}

/// Parses the value of [`REPLICAS_PARAMETER`].
pub fn is_requested(value: Option<&str>) -> Result<bool, String> {
    match value {
        None | Some("1") => Ok(false),
        Some("2") => Ok(true),
        Some(value) => Err(format!("{REPLICAS_PARAMETER} is {value:?}: use \"1\" or \"2\"")),
    }
}

/// Parses the value of [`REBUILD_PARAMETER`].
pub fn rebuild_delay(value: Option<&str>) -> Result<Duration, String> {
    let Some(value) = value else { return Ok(DEFAULT_REBUILD_DELAY) };
    let delay = corten_base::duration::parse(value).filter(|delay| *delay >= Duration::from_secs(30));
    delay.ok_or_else(|| format!("{REBUILD_PARAMETER} is {value:?}: use a duration of at least 30s, such as 10m"))
}

/// Fails with the remedy if a node cannot have copies.
pub fn check_support(node: &Node) -> Result<(), &str> {
    match node.metadata.annotations.as_ref().and_then(|all| all.get(SUPPORT_ANNOTATION)).map(String::as_str) {
        Some(SUPPORTED) => Ok(()),
        why => Err(why.unwrap_or("upgrade corten on the node")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = r#"{"revision":7,"epoch":1,"source":0,"replicas":[{"node":"a","id":1,"endpoint":{"address":"10.42.0.1:7700","certificate":"AA=="},"current":true,"complete":true},{"node":"b","id":2,"endpoint":{"address":"10.42.1.1:7700","certificate":"AQ=="},"current":false,"complete":false}],"retired":[{"node":"c","id":3,"current":false,"complete":true}]}"#;

    #[test]
    fn the_stored_form_is_stable() {
        let record = Replication::parse(STORED).unwrap();
        assert_eq!(record.to_string(), STORED);
        assert_eq!(record.retired[0].file_name("pv"), "pv.00000003.replica");
        assert!(["", r#"{"holder":0}"#, r#"{"source":2}"#].iter().all(|text| Replication::parse(text).is_none()));
    }

    #[test]
    fn only_copies_on_nodes_that_are_up_count() {
        let mut record = Replication::parse(STORED).unwrap();
        let states = |record: &Replication| ["", "a", "b"].map(|down| record.state(|node| node != down).name());
        assert_eq!(states(&record), ["Synchronizing", "Unavailable", "Degraded"]);
        record.replicas[1].as_mut().unwrap().current = true;
        assert_eq!(states(&record), ["Replicated", "Degraded", "Degraded"]);
        record.doubt();
        assert_eq!((states(&record), record.retired.len()), (["Unavailable"; 3], 0));
        record.accept(1);
        assert_eq!(states(&record), ["Degraded", "Degraded", "Unavailable"]);
    }
}
