//! Requests, responses and their framing.
//!
//! A frame is a length of four bytes, little-endian, and a postcard message. An empty frame is a heartbeat. Servers and
//! nodes may run different releases: add variants only at the end, and fields only at the end of a response, as [`Added`].

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The most content in one response.
pub const CHUNK_BYTES: usize = 1 << 20;
const MAX_FRAME_BYTES: usize = 32 << 20;
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// A directory or file of a node that is copied as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Place {
    /// The directory or image of a built-in PersistentVolume, by its name.
    Volume(String),
    /// A Docker volume and its record.
    DockerVolume(String),
    /// The source of a bind mount.
    Bind(PathBuf),
    /// The images that no registry outside the cluster has.
    Images,
    /// The manifests of static pods.
    Manifests,
    /// The configuration file.
    ConfigFile,
}

/// The data of a node that no API object describes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// Its Docker volumes, images and settings.
    pub places: Vec<Place>,
    /// The Docker volumes whose data is on another file system.
    pub mounted_docker_volumes: Vec<String>,
    /// Whether it has Docker containers.
    pub has_docker_containers: bool,
}

/// The size of a place.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The disk space that it occupies.
    pub disk_bytes: u64,
    /// The length of its files.
    pub bytes: u64,
}

/// A directory or image among a node's local volumes.
#[derive(Debug, Serialize, Deserialize)]
pub struct VolumeDirectory {
    /// Its file name.
    pub name: String,
    /// Its size.
    pub usage: Usage,
}

/// Seconds and nanoseconds since 1970.
pub type Time = (i64, u32);

/// A file of any type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative to the place; empty for the place itself.
    pub path: Bytes,
    /// Its type.
    pub kind: Kind,
    /// The permissions, with the set-ID and sticky bits.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The length of a regular file.
    pub size: u64,
    /// When its content changed.
    pub modified: Time,
    /// If this, `modified` and `size` are those of an earlier listing, so is the content.
    pub changed: Time,
    /// Its file system.
    pub device: u64,
    /// Its number there.
    pub inode: u64,
    /// The number of its hard links.
    pub links: u64,
    /// Its extended attributes.
    pub xattrs: Vec<(String, Bytes)>,
}

/// The type of a file. Sockets are not copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A regular file.
    #[default]
    File,
    /// A directory.
    Directory,
    /// With its target.
    Symlink(Bytes),
    /// A named pipe.
    Fifo,
    /// With its device number.
    BlockDevice(u64),
    /// With its device number.
    CharacterDevice(u64),
}

impl Entry {
    /// Returns [`Self::path`] as a path.
    #[must_use]
    pub fn relative_path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.path))
    }
}

/// Which state of a place is listed and read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pass {
    /// The files that are not being written, as they are now.
    First,
    /// All files, as [`Request::Capture`] found them.
    Captured,
    /// All files as they are now, although they may change.
    Live,
}

/// A part of a listing. Entries are in depth-first order, sorted by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Batch {
    /// The entries.
    pub items: Vec<Listed>,
    /// Whether it ends the listing.
    pub is_last: bool,
}

/// An item of a listing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Listed {
    /// A file, and the content of a small one that has changed recently.
    Entry(Entry, Option<Bytes>),
    /// A path that cannot be read, and why.
    Unreadable(String),
    /// A path at which another file system is mounted.
    Mount(String),
}

/// The outcome of [`Request::Capture`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Captured {
    /// For each place, whether its captured state differs from what the first pass listed.
    pub differs: Vec<bool>,
    /// How long containers were frozen.
    pub pause: Duration,
}

/// A part of a tree that is being written, in the order of a listing. A directory may come again, to add more to it.
#[derive(Debug, Serialize, Deserialize)]
pub enum Item {
    /// A file.
    Entry(Entry),
    /// More content of the last regular file.
    Content(Bytes),
    /// This many zeros in the last regular file.
    Hole(u64),
    /// A hard link to an earlier file. A node before release 0.3.0 does not know it.
    Link {
        /// Its path.
        path: Bytes,
        /// The path of that file.
        target: Bytes,
    },
}

/// A part of a file.
#[derive(Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// Its content.
    pub bytes: Bytes,
    /// If that is all zeros, the length of the hole that follows, in whole chunks.
    pub hole: Added<u64>,
}

/// The last field of a response, which earlier releases ignore, and omit. It then has its default.
#[derive(Debug, Serialize)]
pub struct Added<T>(pub T);

impl<'de, T: Deserialize<'de> + Default> Deserialize<'de> for Added<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(T::deserialize(deserializer).unwrap_or_default()))
    }
}

/// The type of each response is in the method of [`crate::Client`] with the same name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Inventory,
    Usage(Place),
    VolumeDirectories,
    Group(Vec<Place>),
    IsWritten(Place),
    Open(Vec<Place>),
    List { index: usize, pass: Pass, since: i64 },
    Next,
    Read { entry: Entry, offset: u64 },
    Capture { max_pause: Duration },
    Receive { place: Place, disk_bytes: u64 },
    Write(Vec<Item>),
    Finish,
    Commit { with_registry: bool },
    SetAside(Place),
    ReceiveImage { name: String, image_bytes: u64 },
    Discard,
    VolumeRecords,
    RenameVolume { from: String, to: String },
}

pub(crate) fn encode(message: &impl Serialize, capacity: usize) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(capacity + 64);
    frame.extend([0; 4]);
    let mut frame = postcard::serialize_with_flavor(message, frame).map_err(io::Error::other)?;
    let length = u32::try_from(frame.len() - 4).map_err(io::Error::other)?;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    Ok(frame)
}

pub(crate) fn heartbeat(output: &mut impl Write) -> io::Result<()> {
    output.write_all(&[0; 4])
}

/// Reads the next message; `None` at the end of the input.
pub(crate) fn read<T: DeserializeOwned>(input: &mut impl Read) -> io::Result<Option<T>> {
    let mut length = [0; 4];
    while length == [0; 4] {
        match input.read_exact(&mut length) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            result => result?,
        }
    }
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::other(format!("a message has {length} bytes, and may have {MAX_FRAME_BYTES}")));
    }
    let mut frame = vec![0; length];
    input.read_exact(&mut frame)?;
    postcard::from_bytes(&frame).map(Some).map_err(|error| io::Error::other(format!("invalid message: {error:?}")))
}
