//! Relays a remote build between its client and its node, and pushes the result.

use std::io;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use corten_api::status::Status;
use corten_build_api::link::{self, MAX_FRAME_BYTES, Receiver, Sender};
use corten_build_api::{CHUNK_BYTES, FromNode, Input, Message, NODE_PATH, PROTOCOL, ToNode};
use corten_image::ImageRef;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kube::ResourceExt;
use tokio::sync::{SetOnce, mpsc};

use crate::images::{self, Images, Manifest};
use crate::pod::BuildPod;

/// Limit for the client's frames after the first, and for the parts of a layer.
const MAX_CHUNK_FRAME_BYTES: usize = 2 * CHUNK_BYTES;

/// Returns when the build has ended, or its client is gone.
pub(crate) async fn run(connection: Upgraded, pod: &BuildPod, images: &Images, targets: &[ImageRef], scope: String) {
    let (client, mut input) = link::open(TokioIo::new(connection));
    let connected = SetOnce::new();
    let build = async {
        let mut node = step(&client, format!("[internal] start pod {}", pod.name), connect(pod, images)).await?;
        let repository = targets.first().map_or("", ImageRef::repository).to_owned();
        node.send(ToNode::Begin { scope, repository }).await?;
        let _ = connected.set(node.sender.clone());
        node.follow(&client, images, targets).await
    };
    let last = tokio::select! {
        last = build => last,
        Err(error) = forward(&mut input, &connected) => Err(error).context("cannot read the client's request"),
    };
    drop(connected);
    // Before the client goes on, so that its next pod fits the quota.
    pod.delete().await;
    let last = last.unwrap_or_else(|error| Message::Failed { message: format!("{error:#}"), location: None });
    tokio::select! {
        Err(_) = client.send(last, &[]) => {}
        () = input.drain() => {}
    }
}

/// Passes the client's messages on. The other direction reports the loss of the node.
async fn forward(input: &mut Receiver<Input>, node: &SetOnce<Sender<ToNode>>) -> io::Result<()> {
    let mut frame = input.next(MAX_FRAME_BYTES - CHUNK_BYTES).await?;
    loop {
        let (message, data) = frame;
        let send = async { Ok(node.wait().await.send(ToNode::Client(message), &data).await) };
        // Reading ahead notices a client that leaves before the pod has started.
        (_, frame) = tokio::try_join!(send, input.next(MAX_CHUNK_FRAME_BYTES))?;
    }
}

/// Shows the server's work as a step of the build.
async fn step<T>(
    client: &Sender<Message>,
    name: String,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    client.send(Message::Started { step: name.clone(), name: name.clone() }, &[]).await?;
    let result = Box::pin(work).await;
    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    client.send(Message::Finished { step: name, cached: false, error }, &[]).await?;
    result
}

fn refused(status: Status) -> anyhow::Error {
    anyhow!(status.message)
}

async fn connect(pod: &BuildPod, images: &Images) -> anyhow::Result<NodeLink> {
    let node = pod.started().await?;
    let path = format!("{NODE_PATH}{}", pod.uid);
    let connection = images.server.upgrade_to_node(&node, &path, PROTOCOL).await.map_err(refused)?;
    let (sender, receiver) = link::open(TokioIo::new(connection));
    Ok(NodeLink { name: node.name_any(), sender, receiver })
}

struct NodeLink {
    name: String,
    sender: Sender<ToNode>,
    receiver: Receiver<FromNode>,
}

impl NodeLink {
    /// Serves the node's requests, and returns the last message for the client.
    async fn follow(
        &mut self,
        client: &Sender<Message>,
        images: &Images,
        targets: &[ImageRef],
    ) -> anyhow::Result<Message> {
        loop {
            match self.receive(MAX_FRAME_BYTES).await? {
                (FromNode::Client(failed @ Message::Failed { .. }), _) => return Ok(failed),
                (FromNode::Client(message), data) => client.send(message, &data).await?,
                (FromNode::Resolve(base), _) => {
                    self.send(ToNode::Resolved(images.resolve(&base.name, base.pull).await)).await?;
                }
                (FromNode::Built(manifest), config) => {
                    let manifest = Bytes::from(manifest);
                    let config = Bytes::from(config);
                    for target in targets {
                        step(client, format!("pushing {target}"), self.push(images, target, &manifest, &config))
                            .await?;
                    }
                    return Ok(Message::Pushed(images::image(targets, &manifest, &config)));
                }
                (FromNode::Chunk, _) => bail!("node {} sent an unexpected message", self.name),
            }
        }
    }

    async fn push(
        &mut self,
        images: &Images,
        target: &ImageRef,
        manifest: &Bytes,
        config: &Bytes,
    ) -> anyhow::Result<()> {
        let parsed: Manifest = serde_json::from_slice(manifest).context("invalid manifest")?;
        for layer in &parsed.layers {
            if !images.has_blob(target, &layer.digest).await.map_err(refused)? {
                self.push_layer(images, target, &layer.digest).await?;
            }
        }
        images.put_blob(target, &parsed.config.digest, images::full(config.clone())).await.map_err(refused)?;
        images.put_manifest(target, manifest.clone()).await.map_err(refused)
    }

    async fn push_layer(&mut self, images: &Images, target: &ImageRef, digest: &str) -> anyhow::Result<()> {
        self.send(ToNode::Layer(digest.to_owned())).await?;
        let (chunks, mut queue) = mpsc::channel(1);
        let body = StreamBody::new(futures::stream::poll_fn(move |context| queue.poll_recv(context))).boxed_unsync();
        let read = async move {
            loop {
                match self.receive(MAX_CHUNK_FRAME_BYTES).await? {
                    (FromNode::Chunk, data) if data.is_empty() => return Ok(()),
                    (FromNode::Chunk, data) => drop(chunks.send(Ok(Frame::data(data.into()))).await),
                    (FromNode::Client(Message::Failed { message, .. }), _) => bail!(message),
                    _ => bail!("node {} sent an unexpected message", self.name),
                }
            }
        };
        tokio::try_join!(read, async { images.put_blob(target, digest, body).await.map_err(refused) }).map(drop)
    }

    async fn send(&mut self, message: ToNode) -> anyhow::Result<()> {
        self.sender.send(message, &[]).await.with_context(|| lost(&self.name))
    }

    async fn receive(&mut self, max_bytes: usize) -> anyhow::Result<(FromNode, Vec<u8>)> {
        self.receiver.next(max_bytes).await.with_context(|| lost(&self.name))
    }
}

fn lost(node: &str) -> String {
    format!("the build's pod was stopped, or its node {node} restarted or failed (see `kubectl get events`)")
}
