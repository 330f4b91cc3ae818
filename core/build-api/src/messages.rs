//! The messages between a client, a server and a node. "Data" means the bytes that follow a message in its frame.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Entry;

/// The request of a build. File contents are in Base64.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Start {
    /// The Dockerfile.
    pub dockerfile: String,
    /// The ignore file of the main context.
    pub dockerignore: Option<String>,
    /// Absolute paths by context name; only for a local build.
    pub directories: BTreeMap<String, PathBuf>,
    /// The options of BuildKit's Dockerfile frontend.
    pub options: HashMap<String, String>,
    /// Names of the image; only for a local build.
    pub tags: Vec<String>,
    /// Secrets by ID.
    pub secrets: BTreeMap<String, String>,
}

/// A message to the client.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Message {
    /// A step started.
    Started { step: String, name: String },
    /// Output of a step, in Base64.
    Log { step: String, data: String },
    /// A step ended.
    Finished { step: String, cached: bool, error: Option<String> },
    /// A problem that does not stop the build.
    Warning { message: String },
    /// Asks for the credentials of a registry.
    Login { id: String, registry: String },
    /// Asks for the changes to a context. The data is the [`crate::Fingerprint`]s of the node's copy.
    Context(ContextFiles),
    /// The last message of a local build, with the image ID.
    Built { id: String },
    /// The last message of a remote build.
    Pushed(Image),
    /// The last message of a failed build.
    Failed { message: String, location: Option<Location> },
}

/// The lines of an instruction.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Location {
    /// The first, from 1.
    pub line: usize,
    /// The last.
    pub end_line: usize,
}

/// The files that a build needs from a context.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ContextFiles {
    /// The context's name.
    pub name: String,
    /// Relative paths, which may have wildcards; empty for all files.
    pub paths: Vec<String>,
    /// The [`crate::Patterns::lines`] of ignored files.
    pub excludes: Vec<String>,
}

/// An image in the cluster's registry.
#[derive(Debug, Serialize, Deserialize)]
pub struct Image {
    /// The image ID.
    pub id: String,
    /// Its full name by digest.
    pub reference: String,
    /// The full names that the request gave it.
    pub tags: Vec<String>,
    /// Its architecture, as in the label of a node.
    pub architecture: String,
    /// The defaults for containers: the field `config` of the image's config.
    pub config: Value,
}

/// A message from the client of a remote build.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Input {
    /// The first message. The data is a [`Start`] as JSON, which the server does not parse.
    Start,
    /// Responds to [`Message::Login`]. The data is an entry of `auths` in Docker's `config.json`.
    Login,
    /// A new or changed entry of a context, after its parent. Chunks with the content of a file follow.
    Entry(Entry),
    /// The data is a [`crate::compress`]ed part of a file.
    Chunk,
    /// Ends a context. The data is [`crate::compress`]ed, with a bit for each of the node's entries that is still current.
    End,
}

/// A message from the server to the node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ToNode {
    /// The first message.
    Begin {
        /// Builds share cached content only within a scope.
        scope: String,
        /// Builds of one scope and repository update the same copy of a context.
        repository: String,
    },
    /// A relayed message.
    Client(Input),
    /// Responds to [`FromNode::Resolve`] with the image to get, or the reason for a refusal.
    Resolved(Result<BaseImage, String>),
    /// Asks for the layer with this digest.
    Layer(String),
}

/// A message from the node to the server.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FromNode {
    /// A message to relay.
    Client(Message),
    /// Asks whether the build may use an image, and under which name.
    Resolve(BaseImage),
    /// The build has succeeded with this manifest. The data is the image's config.
    Built(String),
    /// The data is a part of the requested layer. An empty one ends it.
    Chunk,
}

/// An image that a build needs.
#[derive(Clone, Serialize, Deserialize)]
pub struct BaseImage {
    /// Its name.
    pub name: String,
    /// Its registry is asked even if the image is present.
    pub pull: bool,
}

/// Gets an image as the build's pod would, and returns its ID. A user and a password replace the pod's pull secrets.
pub type FetchImage = Box<
    dyn Fn(BaseImage, Option<(String, String)>) -> futures::future::BoxFuture<'static, Result<String, String>>
        + Send
        + Sync,
>;
