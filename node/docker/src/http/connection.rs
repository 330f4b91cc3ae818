//! A client's connection, whose first request may have characters in its URL that hyper rejects.
//!
//! Go accepts them, so scripts send `curl -g '...?filters={"status":["running"]}'`. Clients that reuse a connection encode
//! their URLs.

use std::io::{self, Cursor};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, Chain, Join};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

/// A longer request line is passed on as it is.
const MAX_LINE_BYTES: usize = 64 << 10;

/// A socket whose reads begin with the bytes that were read ahead.
pub(crate) type Connection = Join<Chain<Cursor<Bytes>, OwnedReadHalf>, OwnedWriteHalf>;

/// Reads the first request line, and percent-encodes it.
pub(crate) async fn open(mut socket: UnixStream) -> io::Result<Connection> {
    let mut bytes = Vec::with_capacity(1024);
    while !bytes.contains(&b'\n') && bytes.len() < MAX_LINE_BYTES && socket.read_buf(&mut bytes).await? > 0 {}
    let (reader, writer) = socket.into_split();
    Ok(tokio::io::join(Cursor::new(encode_first_line(&bytes).into()).chain(reader), writer))
}

/// Returns the socket, and the bytes that were read ahead and are not consumed yet.
pub(crate) fn into_parts(connection: Connection) -> Option<(UnixStream, Bytes)> {
    let (reader, writer) = connection.into_inner();
    let (ahead, reader) = reader.into_inner();
    Some((reader.reunite(writer).ok()?, ahead.get_ref().slice(ahead.position() as usize..)))
}

fn encode_first_line(bytes: &[u8]) -> Vec<u8> {
    let (line, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap_or(0));
    let mut encoded = Vec::with_capacity(bytes.len());
    for &byte in line {
        match byte {
            b'"' | b'<' | b'>' => encoded.extend(percent_encoding::percent_encode_byte(byte).bytes()),
            _ => encoded.push(byte),
        }
    }
    encoded.extend(rest);
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_request_line_is_encoded() {
        let request = b"POST /a?f={\"b\":[\"<c>\"]} HTTP/1.1\r\n\r\n{\"d\":1}";
        assert_eq!(encode_first_line(request), b"POST /a?f={%22b%22:[%22%3Cc%3E%22]} HTTP/1.1\r\n\r\n{\"d\":1}");
    }
}
