//! Reads content that arrives in chunks, such as an archive from a channel.

use std::io::{self, Cursor, Read};

/// The concatenation of the chunks of a blocking iterator.
pub struct ChunkReader<I, C> {
    chunks: std::iter::Fuse<I>,
    current: Cursor<C>,
}

impl<I: Iterator<Item = io::Result<C>>, C: AsRef<[u8]> + Default> ChunkReader<I, C> {
    /// Starts at the first chunk.
    pub fn new(chunks: I) -> Self {
        Self { chunks: chunks.fuse(), current: Cursor::default() }
    }
}

impl<I: Iterator<Item = io::Result<C>>, C: AsRef<[u8]>> Read for ChunkReader<I, C> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().as_ref().len() as u64
            && let Some(chunk) = self.chunks.next()
        {
            self.current = Cursor::new(chunk?);
        }
        self.current.read(buffer)
    }
}
