//! Detects compression by its first bytes, without seeking.
//!
//! Archives may have gzip, zstd, bzip2 or xz compression. OCI has media types only for layers with the first two.

use std::io::{self, BufRead, BufReader, Cursor, Read, Write};

use bzip2::bufread::MultiBzDecoder;
use flate2::bufread::MultiGzDecoder;
use xz4rust::{XzDecoder, XzError, XzNextBlockResult};

use crate::limits::max_window_log;

/// OCI media type of a layer with zstd compression.
pub const ZSTD_LAYER: &str = "application/vnd.oci.image.layer.v1.tar+zstd";
const BUFFER_BYTES: usize = 128 << 10;
/// The dictionary of `xz -9`, which even a small machine accepts.
const XZ_WINDOW_LOG: u32 = 26;

#[derive(Clone, Copy)]
enum Compression {
    None,
    Gzip,
    Zstd,
    Bzip2,
    Xz,
}

/// Returns a reader of the uncompressed content of a plain, gzip, zstd, bzip2 or xz stream.
pub fn decompress<'a>(input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (compression, input) = detect(input)?;
    compression.decoder(Box::new(input), max_window_log())
}

/// Writes the content of a stream, which may be compressed, with zstd at a level from 1 to 22, or 0 for the default.
pub fn recompress_zstd(input: impl Read, output: &mut dyn Write, level: i32) -> io::Result<()> {
    zstd::stream::copy_encode(decompress(input)?, output, level)
}

/// Like [`decompress`], but fails unless a layer may have this compression. `window_log` limits zstd's window.
pub(crate) fn decompress_layer<'a>(input: impl Read + 'a, window_log: u32) -> io::Result<Box<dyn Read + 'a>> {
    let (compression, input) = detect(input)?;
    compression.media_type().and_then(|_| compression.decoder(Box::new(input), window_log))
}

/// Removes the compression of a tar unless a layer may have it.
pub(crate) fn to_layer<'a>(input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (compression, input) = detect(input)?;
    if compression.media_type().is_ok() {
        Ok(Box::new(input))
    } else {
        compression.decoder(Box::new(input), max_window_log())
    }
}

/// OCI media type of a layer blob.
pub(crate) fn media_type(blob: impl Read) -> io::Result<&'static str> {
    detect(blob)?.0.media_type()
}

/// Returns the compression of a stream, and all of the stream.
fn detect(mut input: impl Read) -> io::Result<(Compression, impl Read)> {
    let mut head = Vec::new();
    input.by_ref().take(6).read_to_end(&mut head)?;
    let compression = match head[..] {
        [0x1f, 0x8b, ..] => Compression::Gzip,
        // The second is a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Compression::Zstd,
        [b'B', b'Z', b'h', _, b'1', b'A'] => Compression::Bzip2,
        [0xfd, b'7', b'z', b'X', b'Z', 0] => Compression::Xz,
        _ => Compression::None,
    };
    Ok((compression, Cursor::new(head).chain(input)))
}

impl Compression {
    fn media_type(self) -> io::Result<&'static str> {
        match self {
            Self::None => Ok("application/vnd.oci.image.layer.v1.tar"),
            Self::Gzip => Ok("application/vnd.oci.image.layer.v1.tar+gzip"),
            Self::Zstd => Ok(ZSTD_LAYER),
            Self::Bzip2 | Self::Xz => Err(io::Error::other("xz and bzip2 layers are not supported: use gzip or zstd")),
        }
    }

    fn decoder<'a>(self, input: Box<dyn Read + 'a>, window_log: u32) -> io::Result<Box<dyn Read + 'a>> {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        Ok(match self {
            Self::None => Box::new(input),
            Self::Gzip => Box::new(MultiGzDecoder::new(input)),
            Self::Zstd => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
                decoder.window_log_max(window_log)?;
                Box::new(decoder)
            }
            Self::Bzip2 => Box::new(MultiBzDecoder::new(input)),
            Self::Xz => {
                let decoder =
                    XzDecoder::in_heap_with_alloc_dict_size(1 << 20, 1 << max_window_log().max(XZ_WINDOW_LOG));
                Box::new(Xz { input, decoder, is_in_stream: false })
            }
        })
    }
}

/// Decodes concatenated xz streams. The library's reader stops after the first.
struct Xz<R> {
    input: R,
    decoder: Box<XzDecoder<'static>>,
    is_in_stream: bool,
}

impl<R: BufRead> Read for Xz<R> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        let mut produced = 0;
        while produced == 0 && !output.is_empty() {
            let consumed;
            (consumed, produced) = match self.input.fill_buf()? {
                [] if self.is_in_stream => return Err(io::ErrorKind::UnexpectedEof.into()),
                [] => break,
                // Padding between streams.
                [0, ..] if !self.is_in_stream => (1, 0),
                input => match self.decoder.decode(input, output).map_err(xz_error)? {
                    XzNextBlockResult::NeedMoreData(consumed, produced) => {
                        self.is_in_stream = true;
                        (consumed, produced)
                    }
                    XzNextBlockResult::EndOfStream(consumed, produced) => {
                        self.is_in_stream = false;
                        self.decoder.reset();
                        (consumed, produced)
                    }
                },
            };
            self.input.consume(consumed);
        }
        Ok(produced)
    }
}

fn xz_error(error: XzError) -> io::Error {
    let is_unsupported = matches!(
        error,
        XzError::Sha256NotSupported | XzError::UnsupportedCheckType(_) | XzError::DictionaryTooLarge(_)
    );
    io::Error::new(if is_unsupported { io::ErrorKind::Unsupported } else { io::ErrorKind::InvalidData }, error)
}
