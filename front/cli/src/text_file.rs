//! Text files of the user, which `>` in PowerShell 5 writes as UTF-16.

use std::path::Path;

use anyhow::{Context, ensure};

/// Reads UTF-8, or UTF-16 with a byte order mark.
pub(crate) fn read(path: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    ensure!(!is_malformed, "cannot read {}: it is not valid {}", path.display(), encoding.name());
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_byte_order_mark_selects_the_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            super::read(file.path())
        };
        for bytes in ["é".as_bytes(), "\u{feff}é".as_bytes(), b"\xff\xfe\xe9\0", b"\xfe\xff\0\xe9"] {
            assert_eq!(read(bytes).unwrap(), "é");
        }
        assert!(read(b"\xff\xfe\xe9").unwrap_err().to_string().ends_with("not valid UTF-16LE"));
    }
}
