//! Remote builds: the node's side of the connection from a server.
//!
//! The result gets no name on the node. The server reads the layers that its registry lacks.

mod context;
mod session;

use std::collections::{BTreeMap, HashMap};
use std::io::Read;
use std::sync::{Arc, Weak};

use corten_base::try_blocking;
use corten_build::{Built, Confinement, ErrorKind, Output, Request};
use corten_build_api::link::{self, MAX_FRAME_BYTES, Sender};
use corten_build_api::{CHUNK_BYTES, FetchImage, FromNode, Input, Message, Start, ToNode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use session::{Inbox, Session, unexpected};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::{Builds, backend, native};
use crate::error::{Error, Result};

/// Planning and copying use the memory of this process, so further builds wait.
const MAX_BUILDS: usize = 6;
const MAX_BUILDS_PER_SCOPE: usize = 2;
const MAX_OPTIONS: usize = 1000;
const MAX_OPTION_BYTES: usize = 64 << 10;
const KILLED: i32 = 137;

/// The pod of a remote build.
pub struct BuildPod {
    /// Its limits. The server sets the scope.
    pub confinement: Confinement,
    /// Its access to images.
    pub fetch_image: FetchImage,
}

/// Limits the remote builds that run at a time.
pub(super) struct Slots {
    all: Arc<Semaphore>,
    by_scope: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Slots {
    pub(super) fn new() -> Self {
        Self { all: Arc::new(Semaphore::new(MAX_BUILDS)), by_scope: Mutex::default() }
    }

    fn of(&self, scope: &str) -> [Arc<Semaphore>; 2] {
        let mut by_scope = self.by_scope.lock();
        by_scope.retain(|_, slots| slots.strong_count() > 0);
        let own = by_scope.get(scope).and_then(Weak::upgrade);
        let own = own.unwrap_or_else(|| Arc::new(Semaphore::new(MAX_BUILDS_PER_SCOPE)));
        by_scope.insert(scope.to_owned(), Arc::downgrade(&own));
        [own, Arc::clone(&self.all)]
    }

    async fn take(&self, scope: &str, server: &Sender<FromNode>) -> Vec<OwnedSemaphorePermit> {
        let mut permits = Vec::new();
        for slots in self.of(scope) {
            if slots.available_permits() == 0 {
                let step = format!("queue-{}", permits.len());
                let name = "[internal] wait for other builds".to_owned();
                let _ = server.send(FromNode::Client(Message::Started { step, name }), &[]).await;
            }
            let step = format!("queue-{}", permits.len());
            permits.extend(slots.acquire_owned().await.ok());
            let _ = server.send(FromNode::Client(Message::Finished { step, cached: false, error: None }), &[]).await;
        }
        permits
    }
}

/// Runs one build, until the server closes the connection.
pub(crate) async fn serve(builds: Result<Arc<Builds>>, pod: BuildPod, connection: Upgraded) {
    let (server, mut receiver) = link::open(TokioIo::new(connection));
    let (received, inbox) = mpsc::channel(1);
    let read = async {
        while let Ok(frame) = receiver.next(MAX_FRAME_BYTES).await {
            let _ = received.send(frame).await;
        }
    };
    let memory_limit = pod.confinement.container.resources.memory_limit;
    let build = Box::pin(async { run(&*builds?, pod, &server, inbox).await });
    tokio::select! {
        () = read => {}
        Err(mut error) = build => {
            if let (ErrorKind::Exit { code: KILLED, .. }, Some(limit @ 1..)) = (&error.kind, memory_limit) {
                error.message += &format!("; it may have exceeded the build's memory limit of {} MiB", limit >> 20);
            }
            let _ = server.send(FromNode::Client(native::failure(error)), &[]).await;
            receiver.drain().await;
        }
    }
}

async fn run(builds: &Builds, pod: BuildPod, server: &Sender<FromNode>, mut inbox: Inbox) -> corten_build::Result<()> {
    let Some((ToNode::Begin { scope, repository }, _)) = inbox.recv().await else { return Err(unexpected().into()) };
    let Some((ToNode::Client(Input::Start), start)) = inbox.recv().await else { return Err(unexpected().into()) };
    let _permits = builds.slots.take(&scope, server).await;
    let (request, secrets) = try_blocking(move || parse(&start)).await?;
    let confinement = Arc::new(Confinement { scope, ..pod.confinement });
    let backend = backend(builds).await?;
    let session = Arc::new(Session {
        server: server.clone(),
        inbox: Arc::new(inbox.into()),
        pod: Arc::clone(&confinement),
        builder: backend.builder.clone(),
        fetch_image: pod.fetch_image,
        repository,
        always_pulls: request.pull,
        secrets,
        workspaces: Arc::clone(&backend.workspaces),
        contexts: Mutex::default(),
    });
    let request = Request { confinement: Some(confinement), output: Output::None, ..request };
    let built = backend.builder.build(request, Arc::clone(&session) as _).await?;
    session.contexts.lock().clear();
    Ok(offer(builds, &session, &built).await?)
}

fn parse(start: &[u8]) -> Result<(Request, BTreeMap<String, Vec<u8>>)> {
    let invalid = |error| Error::bad_request(format!("invalid request: {error}"));
    if corten_image::count_values(start) > MAX_OPTIONS {
        return Err(Error::bad_request(format!("a remote build has at most {MAX_OPTIONS} options")));
    }
    let start = Start { tags: Vec::new(), ..serde_json::from_slice(start).map_err(invalid)? };
    if start.options.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > MAX_OPTION_BYTES {
        return Err(Error::bad_request(format!("the build's options exceed {} KiB", MAX_OPTION_BYTES >> 10)));
    }
    let (request, secrets) = native::parse(&start, None)?;
    if request.network_name.is_some() || !request.ulimits.is_empty() || request.shm_size.is_some() {
        return Err(Error::bad_request("a remote build cannot set a network's name, ulimits or shm_size"));
    }
    Ok((request, secrets))
}

/// Sends the manifest, and the layers that the server asks for.
async fn offer(builds: &Builds, session: &Session, built: &Built) -> Result<()> {
    let failed = || Error::io("send the image");
    session.server.send(FromNode::Built(built.manifest()), &built.config).await.map_err(failed())?;
    let mut inbox = session.inbox.lock().await;
    while let Some((ToNode::Layer(digest), _)) = inbox.recv().await
        && built.has_layer(&digest)
    {
        let store = builds.config.store.clone();
        let server = session.server.clone();
        let builder = session.builder.clone();
        let reserve = session.pod.reserve.clone();
        let sent = try_blocking(move || -> Result<()> {
            let mut blob = store.catalog().open_blob(&digest)?;
            // The registry may be on this disk. It reports a lack of space itself.
            let _ = blob.metadata().and_then(|metadata| builder.make_room(&reserve, metadata.len()));
            let mut chunk = vec![0; CHUNK_BYTES];
            loop {
                let length = blob.read(&mut chunk).map_err(failed())?;
                server.blocking_send(FromNode::Chunk, &chunk[..length]).map_err(failed())?;
                if length == 0 {
                    return Ok(());
                }
            }
        });
        sent.await?;
    }
    Err(unexpected())
}
