//! Frames: the checksummed unit of all the store's files.
//!
//! ```text
//! magic, length of the payload, CRC-32C of the payload (little-endian, 4 bytes each); payload; zeros to a multiple of 8
//! ```
//! The checksum covers the encrypted payload, so damage and a wrong key are different errors.

use std::io::{self, Read};
use std::ops::Range;

use bytes::{Buf, BufMut};
use serde::Serialize;

use crate::keyring::{self, Keyring};

const MAGIC: u32 = 0x3143_4f4c;
const HEADER_BYTES: usize = 12;
const ALIGNMENT: usize = 8;

/// Returns a frame with the postcard encoding of `value`, encrypted if there is a keyring.
pub(crate) fn encode(value: &impl Serialize, keyring: Option<&Keyring>) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(4096);
    frame.resize(HEADER_BYTES + keyring.map_or(0, |_| keyring::HEADER_BYTES), 0);
    let mut frame = postcard::serialize_with_flavor(value, frame).map_err(io::Error::other)?;
    keyring.map_or(Ok(()), |keyring| keyring.seal_at(&mut frame, HEADER_BYTES))?;
    let (mut header, payload) = frame.split_at_mut(HEADER_BYTES);
    header.put_u32_le(MAGIC);
    header.put_u32_le(payload.len().try_into().map_err(|_| io::Error::other("a frame exceeds 4 GiB"))?);
    header.put_u32_le(crc32c::crc32c(payload));
    frame.resize(frame.len().next_multiple_of(ALIGNMENT), 0);
    Ok(frame)
}

/// Returns the length and the checksum of the payload.
fn parse_header(mut header: &[u8]) -> Option<(usize, u32)> {
    let (magic, length) = (header.try_get_u32_le().ok()?, header.try_get_u32_le().ok()?);
    (magic == MAGIC && length > 0).then_some((length.try_into().ok()?, header.try_get_u32_le().ok()?))
}

/// Returns the payload of the frame at `offset` and the offset of the next frame, if the frame is intact.
pub(crate) fn at(bytes: &[u8], offset: usize) -> Option<(Range<usize>, usize)> {
    let (length, checksum) = parse_header(bytes.get(offset..)?)?;
    let payload = offset + HEADER_BYTES..(offset + HEADER_BYTES).checked_add(length)?;
    let next = payload.end.next_multiple_of(ALIGNMENT);
    (crc32c::crc32c(bytes.get(payload.clone())?) == checksum).then_some((payload, next))
}

/// The bytes after the last intact frame of a log segment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rest {
    Zeros,
    /// This many bytes of an interrupted write.
    Torn(usize),
    /// Another intact frame, so the damaged one was complete once.
    Frames,
}

pub(crate) fn rest(bytes: &[u8], offset: usize) -> Rest {
    const ZEROS: [u8; 4096] = [0; 4096];
    let rest = bytes.get(offset..).unwrap_or_default();
    let Some(page) = rest.chunks(ZEROS.len()).rposition(|page| *page != ZEROS[..page.len()]) else {
        return Rest::Zeros;
    };
    let length = rest.len().min((page + 1) * ZEROS.len());
    let has_frame = (offset..offset + length).step_by(ALIGNMENT).any(|later| at(bytes, later).is_some());
    if has_frame { Rest::Frames } else { Rest::Torn(length) }
}

/// Reads the next payload of a stream; `None` at its end. A damaged frame is `InvalidData`, and a truncated one
/// `UnexpectedEof`.
pub(crate) fn read(reader: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut take = |count: usize| {
        let mut bytes = Vec::new();
        reader.by_ref().take(count as u64).read_to_end(&mut bytes).map(|_| bytes)
    };
    let header = take(HEADER_BYTES)?;
    match header.len() {
        0 => return Ok(None),
        HEADER_BYTES => {}
        _ => return Err(io::ErrorKind::UnexpectedEof.into()),
    }
    let (length, checksum) = parse_header(&header).ok_or(io::ErrorKind::InvalidData)?;
    let padded = (HEADER_BYTES + length).next_multiple_of(ALIGNMENT) - HEADER_BYTES;
    let mut payload = take(padded)?;
    if payload.len() < padded {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if payload.drain(length..).any(|byte| byte != 0) || crc32c::crc32c(&payload) != checksum {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(Some(payload))
}
