//! The journal's keys, which are stored encrypted with the store's key.

use std::io;
use std::path::Path;

use corten_store::Keyring;

const FILE: &str = "keys";

/// Reads the keys. Returns `None` if there are none, or the store's key file cannot decrypt them.
pub(crate) fn load(dir: &Path, key_file: &Path) -> io::Result<Option<Keyring>> {
    let mut sealed = match std::fs::read(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    let (master, keys) = (Keyring::load(key_file).map_err(io::Error::other)?, Keyring::generate()?);
    Ok(master.open(&mut sealed).and_then(|json| keys.import(json).ok()).map(|()| keys))
}

pub(crate) fn save(dir: &Path, key_file: &Path, keys: &Keyring) -> io::Result<()> {
    let sealed = Keyring::load(key_file).map_err(io::Error::other)?.seal(keys.export().as_bytes())?;
    corten_base::write_atomic(&dir.join(FILE), &sealed[..], 0o600)
}
