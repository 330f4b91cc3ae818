//! Kubernetes client for Corten's components: typed API, shared informers, work queues and events.
//!
//! - [`Api`]: typed requests for one kind.
//! - [`Informers`]: one shared list-and-watch cache per kind and field selector.
//! - [`Queue`] and [`run_controller`]: a work queue; each key is reconciled by one worker at a time.
//! - [`Writes`]: writes that a controller waits to see in its cache before it plans again.
//! - [`Recorder`]: event recorder.
//! - [`discover`]: the resources that the server offers.
//! - [`Feed`]: a stream of documents from a server to a node.
//! - [`Candidate`]: lease-based leader election.
//! - [`Connection`] and [`Wait`]: the client and the wait loop of the commands.
//!
//! Architecture invariant: only [`Wait`] polls; everything else waits for a watch, a timer or a write.

mod api;
mod connection;
mod definition;
mod discovery;
mod election;
mod error;
mod event_code;
mod feed;
mod index;
mod informer;
mod key;
mod node_annotations;
mod packer;
mod queries;
mod queue;
mod raw;
mod recorder;
mod selectors;
mod servers;
mod shrink;
mod store;
#[cfg(test)]
mod testing;
mod trim;
mod wait;
mod writes;

pub use api::{Api, Changes, changes};
pub use connection::{Connection, Query};
pub use definition::definition_states;
pub use discovery::{Resource, discover};
pub use election::Candidate;
pub use error::{RequestError, error_message, printable, status_code};
pub use event_code::EventCode;
pub use feed::{Feed, FeedError};
pub use index::{Index, Selecting};
pub use informer::{Informer, Informers};
pub use key::{Key, Kind};
pub use kube::Client;
pub use node_annotations::{NodeAnnotations, keep_node_annotations};
pub use queries::PODS_BY_NODE;
pub use queue::{Next, Queue, queue_metrics, run_controller};
pub use raw::{Events, events, metadata_events, namespaced_events, partial_events};
pub use recorder::{Recorder, reference};
pub use servers::{api_servers, server_address};
pub use shrink::shrink_if_sparse;
pub use wait::Wait;
pub use writes::Writes;
