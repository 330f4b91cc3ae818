//! The identity of a file's content.

use std::io::{self, Read, Write};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::Error;

/// The size and the digest of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Content {
    /// Size in bytes.
    pub size: u64,
    /// SHA-256, in lowercase hexadecimal.
    pub sha256: String,
}

impl Content {
    /// Reads `input` to its end.
    pub fn of(input: impl Read) -> io::Result<Self> {
        Self::copy(input, io::sink())
    }

    /// Copies `input`, and returns what it contained.
    pub fn copy(mut input: impl Read, mut output: impl Write) -> io::Result<Self> {
        let mut digest = Sha256::new();
        let mut buffer = vec![0; 256 << 10];
        let mut size = 0;
        loop {
            let chunk = match input.read(&mut buffer) {
                Ok(0) => return Ok(Self { size, sha256: hex::encode(digest.finalize()) }),
                Ok(length) => &buffer[..length],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            digest.update(chunk);
            output.write_all(chunk)?;
            size += chunk.len() as u64;
        }
    }

    /// Fails unless the file `name`, which has the content `found`, is this one.
    pub fn check(&self, name: &str, found: &Self) -> Result<(), Error> {
        let fault = match found.size {
            _ if found == self => return Ok(()),
            size if size < self.size => format!("is truncated: it has {size} of {} bytes", self.size),
            _ => "does not match its signed checksum".to_owned(),
        };
        Err(Error(format!("{name} {fault}; download the release again")))
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.sha256.len() == 64 && self.sha256.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    }
}
