//! The sources of a remote build: contexts and credentials from the client, and images as its pod gets them.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use corten_base::blocking;
use corten_build::{Builder, Confinement, ContextRequest, Event, PullRequest};
use corten_build_api::link::Sender;
use corten_build_api::{BaseImage, ContextFiles, FromNode, Input, MAX_CONTEXT_BYTES, Message, ToNode, decompress};
use corten_image::Login;
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::FetchImage;
use super::context::ContextCopy;
use crate::build::native;
use crate::build::workspaces::{Workspace, Workspaces};
use crate::error::Error;

pub(super) type Inbox = mpsc::Receiver<(ToNode, Vec<u8>)>;

pub(super) struct Session {
    pub(super) server: Sender<FromNode>,
    /// Locked from a request until the end of its response.
    pub(super) inbox: Arc<tokio::sync::Mutex<Inbox>>,
    pub(super) pod: Arc<Confinement>,
    pub(super) builder: Builder,
    pub(super) fetch_image: FetchImage,
    pub(super) repository: String,
    pub(super) always_pulls: bool,
    pub(super) secrets: BTreeMap<String, Vec<u8>>,
    pub(super) workspaces: Arc<Workspaces>,
    /// The contexts that the build is using.
    pub(super) contexts: Mutex<Vec<Workspace>>,
}

pub(super) fn unexpected() -> Error {
    Error::bad_request("the connection ended, or had an unexpected message")
}

impl Session {
    async fn ask(&self, request: FromNode) -> Option<(ToNode, Vec<u8>)> {
        let mut inbox = self.inbox.lock().await;
        self.server.send(request, &[]).await.ok()?;
        inbox.recv().await
    }

    async fn login(&self, registry: &str) -> Option<(String, String)> {
        let request = Message::Login { id: String::new(), registry: registry.to_owned() };
        let (ToNode::Client(Input::Login), data) = self.ask(FromNode::Client(request)).await? else { return None };
        serde_json::from_slice::<Login>(&data).ok()?.password()
    }
}

#[async_trait]
impl corten_build::Client for Session {
    async fn context(&self, request: ContextRequest) -> Result<PathBuf, String> {
        let ContextRequest { name, paths, excludes, skips_cache } = request;
        // The key of a Docker client has no line break.
        let key = format!("{}\n{}\n{name}", self.pod.scope, self.repository);
        let workspace = if skips_cache { self.workspaces.temporary() } else { self.workspaces.reusable(key, &name) };
        let mut workspace = workspace.map_err(|error| error.message)?;
        let mut inbox = Arc::clone(&self.inbox).lock_owned().await;
        let server = self.server.clone();
        let pod = Arc::clone(&self.pod);
        let builder = self.builder.clone();
        let received = blocking(move || {
            let max_bytes = pod.max_disk_bytes.unwrap_or(u64::MAX).min(MAX_CONTEXT_BYTES);
            let make_room = move |bytes| builder.make_room(&pod.reserve, bytes);
            let mut copy = ContextCopy::open(workspace.path(), max_bytes, make_room)?;
            let request = FromNode::Client(Message::Context(ContextFiles { name, paths, excludes }));
            let result =
                server.blocking_send(request, &copy.fingerprints()).and_then(|()| receive(&mut copy, &mut inbox));
            // The next build continues an interrupted upload.
            if result.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::BrokenPipe) {
                workspace.keep(copy.save()?);
            }
            result.map(|()| (copy.files(), workspace))
        });
        let received = received.await.map_err(|error| error.to_string())?;
        let (files, workspace) = received.map_err(|error| format!("cannot receive the build context: {error}"))?;
        self.contexts.lock().push(workspace);
        Ok(files)
    }

    async fn secret(&self, id: &str) -> Result<Option<Vec<u8>>, String> {
        Ok(self.secrets.get(id).cloned())
    }

    async fn has_ssh_agent(&self, _: &str) -> bool {
        false
    }

    async fn forward_ssh_agent(&self, _: &str, _: UnixStream) {}

    async fn pull(&self, request: PullRequest) -> Result<String, String> {
        let given = request.image.to_string();
        let resolve = FromNode::Resolve(BaseImage { name: given.clone(), pull: self.always_pulls });
        let Some((ToNode::Resolved(base), _)) = self.ask(resolve).await else { return Err(unexpected().message) };
        let base = base?;
        let fetched = (self.fetch_image)(base.clone(), None).await;
        if fetched.is_err()
            && base.name == given
            && let Some(login) = self.login(request.image.registry()).await
        {
            return (self.fetch_image)(base, Some(login)).await;
        }
        fetched
    }

    async fn progress(&self, event: Event) {
        if let Some(message) = native::message(event) {
            let _ = self.server.send(FromNode::Client(message), &[]).await;
        }
    }
}

/// Applies the client's changes to a context. Blocks.
fn receive(copy: &mut ContextCopy, inbox: &mut Inbox) -> io::Result<()> {
    let mut next = || inbox.blocking_recv().ok_or(io::Error::from(io::ErrorKind::BrokenPipe));
    loop {
        match next()? {
            (ToNode::Client(Input::Entry(entry)), _) => copy.put(&entry, || match next()? {
                (ToNode::Client(Input::Chunk), data) => decompress(&data),
                _ => Err(io::Error::other(unexpected().message)),
            })?,
            (ToNode::Client(Input::End), data) => return copy.retain(&decompress(&data)?),
            _ => return Err(io::Error::other(unexpected().message)),
        }
    }
}
