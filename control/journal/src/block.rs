//! Blocks: the unit in which records are compressed, encrypted and written.
//!
//! ```text
//! magic, length of the index, length of the data, CRC-32C of these 12 bytes (little-endian, 4 bytes each)
//! index, sealed: for each record, its header and the lengths of its two objects (postcard)
//! data, sealed: the objects, compressed together (zstd)
//! ```
//! A scan decrypts only the index. The seals detect damage.

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut};
use corten_store::Keyring;

use crate::record::{Header, Record};

const MAGIC: &[u8; 4] = b"CJB1";
const PREFIX_BYTES: usize = 16;
pub(crate) const COMPRESSION_LEVEL: i32 = 1;

/// The records of a block, with the lengths of their old and new objects.
pub(crate) type Index<'a> = Vec<(Header<&'a str>, usize, usize)>;

/// The position of a block's parts in its file.
pub(crate) struct Block {
    pub(crate) index: Range<usize>,
    pub(crate) data: Range<usize>,
}

pub(crate) fn encode(records: &[Record], keys: &Keyring) -> io::Result<Vec<u8>> {
    let index: Vec<_> = records.iter().map(|record| (&record.header, record.old.len(), record.new.len())).collect();
    let objects: Vec<&[u8]> = records.iter().flat_map(|record| [&record.old[..], &record.new[..]]).collect();
    let index = postcard::to_vec(&index).map_err(io::Error::other)?;
    let data = zstd::bulk::compress(&objects.concat(), COMPRESSION_LEVEL)?;
    let parts = [keys.seal(&index)?, keys.seal(&data)?];
    let mut block = MAGIC.to_vec();
    for part in &parts {
        block.put_u32_le(part.len().try_into().map_err(io::Error::other)?);
    }
    block.put_u32_le(crc32c::crc32c(&block));
    parts.iter().for_each(|part| block.extend_from_slice(part));
    Ok(block)
}

/// Finds the complete blocks of a file, skipping whatever lies between them.
pub(crate) fn find_all(file: &[u8]) -> Vec<Block> {
    let (mut blocks, mut offset) = (Vec::new(), 0);
    while offset < file.len() {
        let block = at(file, offset);
        offset = block.as_ref().map_or(offset + 1, |block| block.data.end);
        blocks.extend(block);
    }
    blocks
}

fn at(file: &[u8], offset: usize) -> Option<Block> {
    let prefix = file.get(offset..offset + PREFIX_BYTES)?;
    let mut fields = prefix.strip_prefix(MAGIC)?;
    let (index, data, checksum) = (fields.get_u32_le() as usize, fields.get_u32_le() as usize, fields.get_u32_le());
    let start = offset + PREFIX_BYTES;
    let middle = start.checked_add(index)?;
    let end = middle.checked_add(data).filter(|end| *end <= file.len())?;
    (crc32c::crc32c(&prefix[..PREFIX_BYTES - 4]) == checksum)
        .then_some(Block { index: start..middle, data: middle..end })
}

impl Block {
    pub(crate) fn len(&self) -> usize {
        PREFIX_BYTES + self.index.len() + self.data.len()
    }
}

/// Decrypts an index in place. Returns `None` if it is damaged.
pub(crate) fn open_index<'a>(sealed: &'a mut [u8], keys: &Keyring) -> Option<Index<'a>> {
    postcard::from_bytes(keys.open(sealed)?).ok()
}

/// Returns the objects, which have `length` bytes. Returns `None` if they are damaged.
pub(crate) fn open_data(sealed: &mut [u8], length: usize, keys: &Keyring) -> Option<Vec<u8>> {
    zstd::bulk::decompress(keys.open(sealed)?, length).ok().filter(|data| data.len() == length)
}
