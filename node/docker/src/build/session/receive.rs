//! Receives contexts from a session. A blocking thread writes the files, and ends when the future is dropped.

use std::io;

use bollard_buildkit_proto::moby::upload::v1::BytesMessage;
use corten_base::try_blocking;
use corten_build::ContextRequest;
use corten_image::ChunkReader;
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use prost::Message;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::Session;
use super::mirror::Mirror;
use super::stat::{Packet, PacketType, packet};
use crate::build::workspaces::{MAX_CONTEXT_BYTES, Workspace, too_large};
use crate::error::{Error, Result};

/// Messages that wait for the blocking thread. Clients send at most 32 KiB in each.
const QUEUE_LENGTH: usize = 32;

impl Session {
    /// Updates a workspace with the files of a context. Returns it and the number of bytes that were transferred.
    pub(in crate::build) async fn receive_files(
        &self,
        request: &ContextRequest,
        mut workspace: Workspace,
    ) -> Result<(Workspace, u64)> {
        let mut metadata = MetadataMap::new();
        append(&mut metadata, "dir-name", "dir-name-encoded", std::slice::from_ref(&request.name));
        append(&mut metadata, "followpaths", "followpaths-encoded", &request.paths);
        append(&mut metadata, "exclude-patterns", "exclude-patterns-encoded", &request.excludes);
        // The list of files bounds this queue.
        let (replies, outgoing) = unbounded();
        let outgoing = outgoing.map(|(kind, id)| packet(kind, id));
        let incoming = self.call("/moby.filesync.v1.FileSync/DiffCopy", metadata, outgoing).await?;
        let (sender, packets) = mpsc::channel(QUEUE_LENGTH);
        let written = try_blocking(move || {
            let (size, transferred) = write_files(Mirror::new(workspace.path()), packets, &replies)?;
            workspace.keep(size);
            Ok((workspace, transferred))
        });
        let result = tokio::try_join!(biased; forward(incoming, sender), written).map(|((), written)| written);
        result.map_err(|error| Error::new(error.status, format!("cannot transfer the {}: {error}", request.name)))
    }

    /// Extracts the archive that the client offers as `http://buildkit-session/ID`.
    pub(in crate::build) async fn receive_archive(&self, id: &str, workspace: Workspace) -> Result<Workspace> {
        let mut metadata = MetadataMap::new();
        let path = format!("/{id}").parse().map_err(|_| Error::bad_request(format!("invalid upload {id:?}")))?;
        metadata.insert("urlpath", path);
        metadata.insert("urlhost", MetadataValue::from_static("buildkit-session"));
        let incoming =
            self.call("/moby.upload.v1.Upload/Pull", metadata, futures::stream::empty::<BytesMessage>()).await?;
        let (sender, mut messages) = mpsc::channel::<BytesMessage>(QUEUE_LENGTH);
        let chunks = std::iter::from_fn(move || Some(Ok(messages.blocking_recv()?.data)));
        let written = try_blocking(move || workspace.extract(ChunkReader::new(chunks)).map(|()| workspace));
        tokio::try_join!(biased; forward(incoming, sender), written).map(|((), workspace)| workspace)
    }
}

/// Adds values to the metadata. If any is not printable ASCII, all are escaped, and `marker` says so.
fn append(metadata: &mut MetadataMap, key: &'static str, marker: &'static str, values: &[String]) {
    let is_plain = values.iter().all(|value| value.bytes().all(|byte| byte.is_ascii_graphic()));
    if !is_plain {
        metadata.insert(marker, MetadataValue::from_static("1"));
    }
    for value in values {
        let text =
            if is_plain { value.clone() } else { url::form_urlencoded::byte_serialize(value.as_bytes()).collect() };
        if let Ok(value) = text.parse() {
            metadata.append(key, value);
        }
    }
}

async fn forward<T>(mut incoming: Streaming<T>, sender: mpsc::Sender<T>) -> Result<()> {
    while let Some(message) = incoming.message().await? {
        if sender.send(message).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Returns the size of the context and the number of bytes that were transferred.
fn write_files(
    mut mirror: Mirror,
    mut packets: mpsc::Receiver<Packet>,
    replies: &UnboundedSender<(PacketType, u32)>,
) -> Result<(u64, u64)> {
    let failed = |error: io::Error| Error::internal(error.to_string());
    let mut transferred = 0;
    while !mirror.is_complete() {
        let packet = packets.blocking_recv().ok_or_else(|| Error::internal("the client ended the transfer early"))?;
        transferred += packet.encoded_len() as u64;
        match (packet.r#type(), packet.stat) {
            (PacketType::PacketStat, Some(stat)) => {
                if let Some(index) = mirror.add(stat).map_err(failed)? {
                    let _ = replies.unbounded_send((PacketType::PacketReq, index));
                }
            }
            (PacketType::PacketStat, None) => mirror.end_list(),
            (PacketType::PacketData, _) => mirror.write(packet.id, &packet.data).map_err(failed)?,
            (PacketType::PacketErr, _) => return Err(Error::internal(String::from_utf8_lossy(&packet.data))),
            (kind, _) => return Err(Error::internal(format!("unexpected {}", kind.as_str_name()))),
        }
        if mirror.size.max(transferred) > MAX_CONTEXT_BYTES {
            return Err(too_large());
        }
    }
    let _ = replies.unbounded_send((PacketType::PacketFin, 0));
    let size = mirror.size;
    mirror.finish().map_err(failed)?;
    Ok((size, transferred))
}
