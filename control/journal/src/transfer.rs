//! The form in which records pass from one server's journal to another's: frames, one for each block.
//!
//! ```text
//! length of the compressed and of the uncompressed content (little-endian, 4 bytes each)
//! content (zstd): the version, the ring and the block's index (postcard), then the objects
//! ```
//! Frames are not encrypted, because each journal has its own key.

use std::io;

use bytes::{Buf, BufMut, Bytes};

use crate::block::{COMPRESSION_LEVEL, Index};
use crate::record::{Header, Record};

const VERSION: u8 = 1;
/// Above a block that ends with a change of the largest object.
const MAX_CONTENT_BYTES: usize = 16 << 20;

/// The records of a frame.
pub(crate) struct Frame {
    /// They belong in the ring for frequent changes.
    pub(crate) is_frequent: bool,
    pub(crate) records: Vec<Record>,
}

pub(crate) fn encode(is_frequent: bool, records: &[Record]) -> io::Result<Vec<u8>> {
    let index: Vec<(&Header, usize, usize)> =
        records.iter().map(|record| (&record.header, record.old.len(), record.new.len())).collect();
    let mut content = postcard::to_vec(&(VERSION, is_frequent, index)).map_err(io::Error::other)?;
    records.iter().flat_map(|record| [&record.old, &record.new]).for_each(|object| content.extend_from_slice(object));
    let compressed = zstd::bulk::compress(&content, COMPRESSION_LEVEL)?;
    let mut frame = Vec::new();
    for length in [compressed.len(), content.len()] {
        frame.put_u32_le(length.try_into().map_err(io::Error::other)?);
    }
    frame.extend(compressed);
    Ok(frame)
}

/// Takes the first frame from `bytes`.
pub(crate) fn decode(bytes: &mut &[u8]) -> io::Result<Frame> {
    let mut read = || {
        let (compressed, length) = (bytes.try_get_u32_le().ok()? as usize, bytes.try_get_u32_le().ok()? as usize);
        let content = zstd::bulk::decompress(bytes.split_off(..compressed)?, length.min(MAX_CONTENT_BYTES)).ok()?;
        let ((is_frequent, index), objects) = postcard::take_from_bytes(content.strip_prefix(&[VERSION])?).ok()?;
        Some(Frame { is_frequent, records: records(index, Bytes::copy_from_slice(objects))? })
    };
    read().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the records are damaged or of a newer version"))
}

/// Joins an index with its objects. Returns `None` if they are too short.
pub(crate) fn records(index: Index<'_>, mut objects: Bytes) -> Option<Vec<Record>> {
    let mut take = |length| (length <= objects.len()).then(|| objects.split_to(length));
    let record = |(header, old, new): (Header<&str>, _, _)| {
        Some(Record { header: header.owned(), old: take(old)?, new: take(new)?, ..Record::default() })
    };
    index.into_iter().map(record).collect()
}
