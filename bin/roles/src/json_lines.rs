//! Reads the streams that nodes follow.

use anyhow::ensure;
use futures::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};
use serde::de::DeserializeOwned;

const MAX_LINE_BYTES: usize = 24 << 20;

/// Returns the next document. The end of the stream is an error.
pub(crate) async fn next_line<T: DeserializeOwned>(stream: &mut (impl AsyncBufRead + Unpin)) -> anyhow::Result<T> {
    let mut line = Vec::new();
    let length = stream.take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut line).await?;
    ensure!((1..MAX_LINE_BYTES).contains(&length), "the stream has ended, or its line is too long");
    Ok(serde_json::from_slice(&line)?)
}
