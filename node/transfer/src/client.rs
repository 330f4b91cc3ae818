//! The command's side of a session.

use std::io::{self, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::anyhow;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::layout::Layout;
use crate::protocol::{
    self, Added, Batch, CHUNK_BYTES, Captured, Chunk, Entry, Inventory, Item, Pass, Place, Request, Usage,
    VolumeDirectory,
};
use crate::staging::is_zeros;

/// Time without a heartbeat after which a node counts as lost.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A node reads nothing while it writes to a slow disk.
const SEND_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// An error that the node reported. After any other error, the session has ended.
#[derive(Debug)]
pub struct Remote(pub String);

impl std::fmt::Display for Remote {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Remote {}

/// A session with one node. Clones share it, and take turns. All methods block.
#[derive(Clone)]
pub struct Client(Arc<Mutex<Connection>>);

struct Connection {
    stream: UnixStream,
    failure: Option<String>,
    /// False for a node of an earlier release.
    knows_holes: bool,
    server: Option<JoinHandle<io::Result<()>>>,
}

impl Client {
    /// Uses a socket that leads to a node.
    pub fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(Self(Arc::new(Mutex::new(Connection { stream, failure: None, knows_holes: false, server: None }))))
    }

    /// Starts a session with this machine, whose node need not run.
    pub fn local(layout: Layout) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        for socket in [&ours, &theirs] {
            // Best effort: a whole chunk then passes without switching threads.
            let _ = rustix::net::sockopt::set_socket_send_buffer_size_force(socket, CHUNK_BYTES);
        }
        let client = Self::new(ours)?;
        client.0.lock().server = Some(std::thread::Builder::new().spawn(move || crate::serve(&theirs, &layout))?);
        Ok(client)
    }

    /// Lists what the API does not know of.
    pub fn inventory(&self) -> anyhow::Result<Inventory> {
        self.call(&Request::Inventory)
    }

    /// Measures a place; `None` if it does not exist.
    pub fn usage(&self, place: &Place) -> anyhow::Result<Option<Usage>> {
        self.call(&Request::Usage(place.clone()))
    }

    /// Measures the directories of local volumes, with those that have no PersistentVolume.
    pub fn volume_directories(&self) -> anyhow::Result<Vec<VolumeDirectory>> {
        self.call(&Request::VolumeDirectories)
    }

    /// Groups the indexes of the places that must be captured together, because a container writes to several.
    pub fn group(&self, places: Vec<Place>) -> anyhow::Result<Vec<Vec<usize>>> {
        self.call(&Request::Group(places))
    }

    /// Whether a running container can write to a place.
    pub fn is_written(&self, place: &Place) -> anyhow::Result<bool> {
        self.call(&Request::IsWritten(place.clone()))
    }

    /// Starts to read places, and discards what was captured before.
    pub fn open(&self, places: Vec<Place>) -> anyhow::Result<()> {
        self.call(&Request::Open(places))
    }

    /// Starts to list an open place. Small files that have changed since the second `since` come with their content.
    pub fn list(&self, index: usize, pass: Pass, since: i64) -> anyhow::Result<()> {
        self.call(&Request::List { index, pass, since })
    }

    /// Continues the listing.
    pub fn next(&self) -> anyhow::Result<Batch> {
        self.call(&Request::Next)
    }

    /// Reads the next chunk of a listed file.
    pub fn read(&self, entry: &Entry, offset: u64) -> anyhow::Result<Chunk> {
        let chunk: Chunk =
            self.call(&Request::Read { entry: Entry { xattrs: Vec::new(), ..entry.clone() }, offset })?;
        let (length, hole) = (chunk.bytes.len() as u64, chunk.hole.0);
        let is_aligned =
            hole % CHUNK_BYTES as u64 == 0 && (hole == 0 || (length == CHUNK_BYTES as u64 && is_zeros(&chunk.bytes)));
        let is_valid = length > 0 && length.saturating_add(hole) <= entry.size.saturating_sub(offset) && is_aligned;
        if is_valid { Ok(chunk) } else { Err(Remote("the node sent another length".to_owned()).into()) }
    }

    /// Takes a consistent state of the open places, after their first pass. A [`Remote`] error says why there is none.
    pub fn capture(&self, max_pause: Duration) -> anyhow::Result<Captured> {
        self.call(&Request::Capture { max_pause })
    }

    /// Starts to write a tree for a place, which needs at least this much disk space.
    pub fn receive(&self, place: &Place, disk_bytes: u64) -> anyhow::Result<()> {
        self.start_tree(&Request::Receive { place: place.clone(), disk_bytes })
    }

    /// Starts to write a tree into a new image of this size, for a volume.
    pub fn receive_image(&self, name: &str, image_bytes: u64) -> anyhow::Result<()> {
        self.start_tree(&Request::ReceiveImage { name: name.to_owned(), image_bytes })
    }

    /// Continues the tree.
    pub fn write(&self, items: Vec<Item>) -> anyhow::Result<()> {
        if self.0.lock().knows_holes {
            return self.call(&Request::Write(items));
        }
        let mut batch = Vec::new();
        for item in items {
            let Item::Hole(bytes) = item else {
                batch.push(item);
                continue;
            };
            for offset in (0..bytes).step_by(CHUNK_BYTES) {
                batch.push(Item::Content(vec![0; CHUNK_BYTES.min(usize::try_from(bytes - offset)?)].into()));
                self.call::<()>(&Request::Write(std::mem::take(&mut batch)))?;
            }
        }
        self.call(&Request::Write(batch))
    }

    /// Ends the tree, and makes it durable. Returns a warning.
    pub fn finish(&self) -> anyhow::Result<Option<String>> {
        self.call(&Request::Finish)
    }

    /// Removes the tree that is being written, if there is one. The finished ones stay.
    pub fn discard(&self) -> anyhow::Result<()> {
        self.call(&Request::Discard)
    }

    /// Puts all finished trees in their places. Returns for each where the previous data is.
    pub fn commit(&self, with_registry: bool) -> anyhow::Result<Vec<Option<PathBuf>>> {
        self.call(&Request::Commit { with_registry })
    }

    /// Renames a place, and returns its new path.
    pub fn set_aside(&self, place: &Place) -> anyhow::Result<Option<PathBuf>> {
        self.call(&Request::SetAside(place.clone()))
    }

    /// Returns the PersistentVolumes, in JSON, that the node has recorded beside its data.
    pub fn volume_records(&self) -> anyhow::Result<Vec<Vec<u8>>> {
        self.call(&Request::VolumeRecords)
    }

    /// Gives the data of a volume that is not in use to another one.
    pub fn rename_volume(&self, from: &str, to: &str) -> anyhow::Result<()> {
        self.call(&Request::RenameVolume { from: from.to_owned(), to: to.to_owned() })
    }

    fn start_tree(&self, request: &Request) -> anyhow::Result<()> {
        let Added(knows_holes) = self.call(request)?;
        self.0.lock().knows_holes = knows_holes;
        Ok(())
    }

    fn call<T: DeserializeOwned>(&self, request: &Request) -> anyhow::Result<T> {
        let capacity = if matches!(request, Request::Write(_)) { 2 * CHUNK_BYTES } else { 0 };
        let frame = protocol::encode(request, capacity)?;
        let mut connection = self.0.lock();
        if connection.failure.is_none() {
            let stream = &mut connection.stream;
            let why = match stream.write_all(&frame).and_then(|()| protocol::read::<Result<T, String>>(stream)) {
                Ok(Some(response)) => return Ok(response.map_err(Remote)?),
                Ok(None) => "it was closed".to_owned(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => "it timed out".to_owned(),
                Err(error) => error.to_string(),
            };
            connection.failure = Some(why);
        }
        Err(anyhow!("the connection to the node failed: {}", connection.failure.as_deref().unwrap_or_default()))
    }
}

impl Drop for Connection {
    /// A local server removes its staging directories before the process exits.
    fn drop(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Both);
        let _ = self.server.take().map(JoinHandle::join);
    }
}
