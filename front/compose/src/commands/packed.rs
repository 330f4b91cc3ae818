//! The format of the documents that Secrets of the commands hold: compressed JSON with a field `version`.

use std::io::{Read, Write};

use anyhow::ensure;
use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const MAX_BYTES: u64 = 32 << 20;
/// The limit of a Secret.
const MAX_COMPRESSED_BYTES: usize = 1 << 20;

/// Returns a document in base64.
pub(super) fn encode(document: &impl Serialize) -> anyhow::Result<String> {
    let bytes = serde_json::to_vec(document)?;
    ensure!(bytes.len() as u64 <= MAX_BYTES, "it is larger than {} MiB", MAX_BYTES >> 20);
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&bytes)?;
    let bytes = encoder.finish()?;
    ensure!(
        bytes.len() <= MAX_COMPRESSED_BYTES,
        "it is larger than {} MiB when compressed",
        MAX_COMPRESSED_BYTES >> 20
    );
    Ok(BASE64_STANDARD.encode(bytes))
}

pub(super) fn decode<T: DeserializeOwned>(compressed: &[u8], expected: u32) -> anyhow::Result<T> {
    #[derive(Deserialize)]
    struct Header {
        version: u32,
    }
    let mut bytes = Vec::new();
    GzDecoder::new(compressed).take(MAX_BYTES).read_to_end(&mut bytes)?;
    let Header { version } = serde_json::from_slice(&bytes)?;
    ensure!(version == expected, "its format {version} needs a later corten");
    Ok(serde_json::from_slice(&bytes)?)
}
