//! Paths in `/proc/self/mountinfo`. Format: proc_pid_mountinfo(5).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// Decodes a path field, in which the kernel escapes whitespace and backslashes as three octal digits.
#[must_use]
pub fn unescape_mount(field: &str) -> PathBuf {
    let (mut bytes, mut rest) = (Vec::new(), field.as_bytes());
    while let Some((&first, tail)) = rest.split_first() {
        let digits = tail.get(..3).and_then(|digits| std::str::from_utf8(digits).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) if first == b'\\' => {
                bytes.push(byte);
                rest = &tail[3..];
            }
            _ => {
                bytes.push(first);
                rest = tail;
            }
        }
    }
    PathBuf::from(OsString::from_vec(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_only_octal_escapes() {
        for (field, path) in
            [("/a\\040b", "/a b"), ("/a\\134", "/a\\"), ("/ä", "/ä"), ("/a\\9", "/a\\9"), ("/040", "/040")]
        {
            assert_eq!(unescape_mount(field), PathBuf::from(path), "{field}");
        }
    }
}
