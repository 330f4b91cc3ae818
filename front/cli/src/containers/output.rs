//! Copies a container's output to standard output and standard error.

use std::io::{self, ErrorKind, Write};

use anyhow::{Context, Result};

/// The exit code of a process that is killed by SIGPIPE.
pub(super) const BROKEN_PIPE: u8 = 141;

const HEADER_BYTES: usize = 8;
const STDOUT: u8 = 1;

/// Decodes a raw stream (from a terminal), or one whose frames have a stream number and a length.
pub(super) struct Output {
    is_raw: bool,
    /// The incomplete header of the next frame.
    header: Vec<u8>,
    stream: u8,
    /// Bytes left in the current frame.
    remaining: usize,
}

impl Output {
    pub(super) fn new(is_raw: bool) -> Self {
        Self { is_raw, header: Vec::new(), stream: STDOUT, remaining: 0 }
    }

    /// Writes the next bytes of the stream. Returns false if the reader of a pipe has exited.
    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<bool> {
        let parts = self.decode(bytes);
        // A full pipe must not delay signals and input.
        let written = corten_base::blocking(move || {
            parts.iter().try_for_each(|(stream, bytes)| match *stream {
                0 | STDOUT => io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
                _ => io::stderr().write_all(bytes),
            })
        });
        match written.await? {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
            result => result.map(|()| true).context("cannot write the container's output"),
        }
    }

    /// Returns the payload by stream number, with consecutive frames of one stream joined.
    fn decode(&mut self, mut bytes: &[u8]) -> Vec<(u8, Vec<u8>)> {
        if self.is_raw {
            return vec![(STDOUT, bytes.to_vec())];
        }
        let mut parts: Vec<(u8, Vec<u8>)> = Vec::new();
        while !bytes.is_empty() {
            let wanted = if self.remaining == 0 { HEADER_BYTES - self.header.len() } else { self.remaining };
            let (taken, rest) = bytes.split_at(wanted.min(bytes.len()));
            bytes = rest;
            if self.remaining == 0 {
                self.header.extend(taken);
                if let [stream, _, _, _, a, b, c, d] = self.header[..] {
                    (self.stream, self.remaining) = (stream, u32::from_be_bytes([a, b, c, d]) as usize);
                    self.header.clear();
                }
                continue;
            }
            self.remaining -= taken.len();
            match parts.last_mut() {
                Some((stream, part)) if *stream == self.stream => part.extend(taken),
                _ => parts.push((self.stream, taken.to_vec())),
            }
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_may_be_split_anywhere() {
        let stream = b"\x01\0\0\0\0\0\0\x02ab\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\x01c\x01\0\0\0\0\0\0\x01d";
        for size in 1..=stream.len() {
            let (mut output, mut decoded) = (Output::new(false), Vec::new());
            for (number, part) in stream.chunks(size).flat_map(|chunk| output.decode(chunk)) {
                decoded.extend(part.into_iter().map(|byte| (number, byte)));
            }
            assert_eq!(decoded, [(1, b'a'), (1, b'b'), (2, b'c'), (1, b'd')], "{size}");
        }
    }
}
