//! Sends the files of a build's result to a session: `--output type=local` and `type=tar`.

use std::fs;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bollard_buildkit_proto::moby::upload::v1::BytesMessage;
use corten_base::blocking;
use corten_build::Built;
use futures::StreamExt;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::metadata::MetadataMap;

use super::Session;
use super::stat::{Packet, PacketType, Stat, go_mode, packet};
use crate::build::workspaces::Workspace;
use crate::error::{Error, Result};

const METHOD: &str = "/moby.filesync.v1.FileSend/DiffCopy";
const CHUNK_BYTES: usize = 128 << 10;
const QUEUE_LENGTH: usize = 8;

impl Session {
    /// Sends a result to the client's exporter with this index, as a tar.
    pub(in crate::build) async fn send_tar(&self, exporter: usize, built: &Built) -> Result<()> {
        let (sender, chunks) = mpsc::channel(QUEUE_LENGTH);
        let written = built.export_tar(Box::new(BufWriter::with_capacity(CHUNK_BYTES, Chunks(sender))));
        let sent = async {
            let mut replies =
                self.call::<_, BytesMessage>(METHOD, metadata(exporter), ReceiverStream::new(chunks)).await?;
            while replies.message().await?.is_some() {}
            Ok::<_, Error>(())
        };
        tokio::try_join!(biased; sent, async { Ok(written.await?) }).map(drop)
    }

    /// Sends a result to the client's exporter with this index, as files. They are copied to `workspace` first.
    pub(in crate::build) async fn send_files(
        &self,
        exporter: usize,
        built: &Built,
        workspace: Workspace,
    ) -> Result<()> {
        let root = workspace.path().to_owned();
        built.export_directory(root.clone()).await?;
        let entries = blocking(move || list(&root)).await?.map_err(Error::io("list the result"))?;
        let is_file = |stat: &Stat| stat.mode & !go_mode(0o107_777) == 0;
        let files: Vec<_> =
            entries.iter().map(|stat| is_file(stat).then(|| workspace.path().join(&stat.path))).collect();
        let stats = entries.into_iter().map(Some).chain([None]);
        let stats = futures::stream::iter(stats).map(|stat| Packet { stat, ..packet(PacketType::PacketStat, 0) });
        let (sender, packets) = mpsc::channel(QUEUE_LENGTH);
        let outgoing = futures::stream::select(stats, ReceiverStream::new(packets));
        serve_requests(self.call(METHOD, metadata(exporter), outgoing).await?, &files, sender).await
    }
}

fn metadata(exporter: usize) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("buildkit-attachable-exporter-id", exporter.into());
    metadata
}

/// Lists a directory depth first, with sorted names.
fn list(root: &Path) -> io::Result<Vec<Stat>> {
    let children = |directory: &Path| {
        let names = fs::read_dir(root.join(directory))?.map(|entry| Ok(directory.join(entry?.file_name())));
        let mut paths = names.collect::<io::Result<Vec<PathBuf>>>()?;
        paths.sort_by(|a, b| b.cmp(a));
        io::Result::Ok(paths)
    };
    let text = |path: &Path| {
        path.to_str().map(str::to_owned).ok_or_else(|| io::Error::other(format!("{} is not UTF-8", path.display())))
    };
    let (mut pending, mut entries) = (children(Path::new(""))?, Vec::new());
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(root.join(&path))?;
        if metadata.is_dir() {
            pending.extend(children(&path)?);
        }
        entries.push(Stat {
            path: text(&path)?,
            mode: go_mode(metadata.mode()),
            uid: metadata.uid(),
            gid: metadata.gid(),
            size: if metadata.is_dir() { 0 } else { metadata.len().cast_signed() },
            mod_time: metadata.mtime().saturating_mul(1_000_000_000).saturating_add(metadata.mtime_nsec()),
            linkname: if metadata.is_symlink() { text(&fs::read_link(root.join(&path))?)? } else { String::new() },
            devmajor: rustix::fs::major(metadata.rdev()).into(),
            devminor: rustix::fs::minor(metadata.rdev()).into(),
            ..Stat::default()
        });
    }
    Ok(entries)
}

/// Answers the client's requests until it ends the transfer.
async fn serve_requests(
    mut incoming: Streaming<Packet>,
    files: &[Option<PathBuf>],
    sender: mpsc::Sender<Packet>,
) -> Result<()> {
    // Requests are read without delay, because the client may not read content while it cannot send one.
    let (queue, mut requests) = mpsc::channel(files.len().max(1));
    let read = async move {
        while let Some(packet) = incoming.message().await? {
            match packet.r#type() {
                PacketType::PacketReq if queue.try_send(packet.id).is_ok() => {}
                PacketType::PacketFin => return Ok(incoming),
                PacketType::PacketErr => return Err(Error::internal(String::from_utf8_lossy(&packet.data))),
                kind => return Err(Error::internal(format!("unexpected {}", kind.as_str_name()))),
            }
        }
        Err(Error::internal("the client ended the transfer early"))
    };
    let written = async {
        while let Some(id) = requests.recv().await {
            let path = files.get(id as usize).and_then(Option::as_ref);
            let path = path.ok_or_else(|| Error::internal(format!("the client requested the invalid entry {id}")))?;
            send_file(path, id, &sender).await.map_err(Error::io("send the result"))?;
        }
        Ok(())
    };
    let (mut incoming, ()) = tokio::try_join!(read, written)?;
    let _ = sender.send(packet(PacketType::PacketFin, 0)).await;
    drop(sender);
    while incoming.message().await?.is_some() {}
    Ok(())
}

async fn send_file(path: &Path, id: u32, sender: &mpsc::Sender<Packet>) -> io::Result<()> {
    let mut file = tokio::fs::File::open(path).await?;
    loop {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        let length = file.read_buf(&mut data).await?;
        // If the client has closed the stream, its status has the reason.
        if sender.send(Packet { data, ..packet(PacketType::PacketData, id) }).await.is_err() || length == 0 {
            return Ok(());
        }
    }
}

struct Chunks(mpsc::Sender<BytesMessage>);

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.blocking_send(BytesMessage { data: chunk.to_vec() }).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
