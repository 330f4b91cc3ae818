//! Detects gzip and zstd by their first bytes, without seeking.

use std::io::{self, BufReader, Cursor, Read};

use flate2::bufread::MultiGzDecoder;

const BUFFER_BYTES: usize = 128 << 10;
/// 512 MiB. The library's default rejects the output of `zstd --long=28` and above.
const MAX_ZSTD_WINDOW_LOG: u32 = 29;

enum Compression {
    None,
    Gzip,
    Zstd,
}

/// Returns a reader of the uncompressed content of a plain, gzip or zstd stream.
pub fn decompress<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (compression, head) = detect(&mut input)?;
    let input = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(head).chain(input));
    Ok(match compression {
        Compression::None => Box::new(input),
        Compression::Gzip => Box::new(MultiGzDecoder::new(input)),
        Compression::Zstd => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
            decoder.window_log_max(MAX_ZSTD_WINDOW_LOG)?;
            Box::new(decoder)
        }
    })
}

/// OCI media type of a layer blob.
pub(crate) fn media_type(blob: impl Read) -> io::Result<&'static str> {
    Ok(match detect(blob)?.0 {
        Compression::None => "application/vnd.oci.image.layer.v1.tar",
        Compression::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
        Compression::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
    })
}

fn detect(input: impl Read) -> io::Result<(Compression, Vec<u8>)> {
    let mut head = Vec::new();
    input.take(6).read_to_end(&mut head)?;
    let compression = match head[..] {
        [0x1f, 0x8b, ..] => Compression::Gzip,
        // The second is a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Compression::Zstd,
        [0xfd, b'7', b'z', b'X', b'Z', 0] | [b'B', b'Z', b'h', _, b'1', b'A'] => {
            return Err(io::Error::other("xz and bzip2 are not supported: decompress it first"));
        }
        _ => Compression::None,
    };
    Ok((compression, head))
}
