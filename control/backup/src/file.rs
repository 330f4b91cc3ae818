//! The files of a destination, as both backends see them.

use std::io::{Read, Write};

use corten_base::Timestamp;

/// Produces a file's content.
pub(crate) type Content<'a> = &'a mut dyn FnMut(&mut dyn Write) -> anyhow::Result<()>;
/// Checks the content that was stored.
pub(crate) type Verify<'a> = &'a dyn Fn(&mut dyn Read) -> anyhow::Result<()>;

/// A file in a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its name, without the directory.
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
    /// Modification time.
    pub modified: Timestamp,
}
