//! The messages of builds and the patterns of their contexts.
//!
//! A remote build has two connections: from the client to a server, and from that server to the node of the build's pod.
//! The server relays the client's messages, decides which images the build may use, and pushes the result as the user.

mod context;
pub mod glob;
pub mod link;
mod messages;
mod patterns;

pub use context::{Entry, EntryKind, Fingerprint, Hasher, MAX_CONTEXT_BYTES, MAX_ENTRIES, compress, decompress};
pub use glob::PatternError;
pub use messages::{BaseImage, ContextFiles, FetchImage, FromNode, Image, Input, Location, Message, Start, ToNode};
pub use patterns::Patterns;

/// The value of the `Upgrade` header on both connections.
pub const PROTOCOL: &str = "corten-build/1";
/// The path on a node, which the UID of the build's pod follows.
pub const NODE_PATH: &str = "/corten/build/";
/// The image name of the container that stands for a build in its pod. No such image exists.
pub const POD_IMAGE: &str = "localhost/corten.dev/build:1";
/// The size of the parts in which files and blobs are sent.
pub const CHUNK_BYTES: usize = 256 << 10;
