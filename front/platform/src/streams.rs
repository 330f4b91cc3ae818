//! The standard streams, for a relay to a container.
//!
//! A Windows console interprets bytes in its code page, and a changed code page would outlast Ctrl-C. Its text therefore
//! goes through the standard library, which converts between UTF-8 and UTF-16.

use std::io::{self, IsTerminal, Write, stderr, stdin, stdout};
use std::pin::Pin;
use std::task::{Context, Poll};

use encoding_rs::{Decoder, UTF_8};
use tokio::io::AsyncWrite;

use crate::duplicate;

/// Unbuffered, asynchronous standard streams. A terminal exchanges UTF-8, and files and pipes any bytes.
pub struct StandardStreams {
    /// Standard input.
    pub input: tokio::fs::File,
    /// Standard output.
    pub output: Box<dyn AsyncWrite + Send + Unpin>,
    /// Standard error.
    pub errors: Box<dyn AsyncWrite + Send + Unpin>,
}

impl StandardStreams {
    /// `is_raw` says that there is a [`RawTerminal`](crate::RawTerminal), which needs no conversion.
    pub fn open(is_raw: bool) -> io::Result<Self> {
        let mut streams = Self {
            input: duplicate(stdin())?,
            output: Box::new(duplicate(stdout())?),
            errors: Box::new(duplicate(stderr())?),
        };
        if cfg!(windows) && !is_raw {
            if stdin().is_terminal() {
                let (reader, mut writer) = io::pipe()?;
                streams.input = duplicate(reader)?;
                std::thread::spawn(move || io::copy(&mut stdin(), &mut writer));
            }
            if stdout().is_terminal() {
                streams.output = Box::new(TextWriter::new(stdout()));
            }
            if stderr().is_terminal() {
                streams.errors = Box::new(TextWriter::new(stderr()));
            }
        }
        Ok(streams)
    }
}

/// Writes whole characters, and replaces invalid UTF-8, which a console refuses. It blocks as `print!` does.
struct TextWriter<W> {
    console: W,
    decoder: Decoder,
}

impl<W> TextWriter<W> {
    fn new(console: W) -> Self {
        Self { console, decoder: UTF_8.new_decoder_without_bom_handling() }
    }
}

impl<W: Write + Unpin> AsyncWrite for TextWriter<W> {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut text = String::with_capacity(self.decoder.max_utf8_buffer_length(bytes.len()).unwrap_or(bytes.len()));
        let (_, consumed, _) = self.decoder.decode_to_string(bytes, &mut text, false);
        Poll::Ready(self.console.write_all(text.as_bytes()).map(|()| consumed))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.console.flush())
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn a_console_gets_only_whole_and_valid_characters() {
        let mut writer = super::TextWriter::new(Vec::new());
        for (bytes, expected) in [(b"a\xe2", "a"), (b"\x82\xac", "a€"), (b"\xffb", "a€\u{fffd}b")] {
            writer.write_all(bytes).await.unwrap();
            assert_eq!(writer.console, expected.as_bytes());
        }
    }
}
