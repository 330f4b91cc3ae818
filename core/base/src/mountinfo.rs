//! The mount table of a process. Format: proc_pid_mountinfo(5).
//!
//! It uses only the standard library, because the shim compiles this file too.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// An entry of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct Mount {
    /// The `mnt_id` of the files in it.
    pub id: u64,
    /// `major:minor` of its file system.
    pub device: String,
    /// The path in its file system that is mounted.
    pub root: PathBuf,
    /// The mount point.
    pub target: PathBuf,
    /// Whether the mount allows writes. Its file system can still be read-only.
    pub is_writable: bool,
    /// Whether mounts below it propagate to and from its peers.
    pub is_shared: bool,
    /// Whether it receives the mounts below a master.
    pub is_slave: bool,
    /// The type of its file system, such as `ext4`.
    pub file_system: String,
    /// The options of its file system, separated by commas.
    pub options: String,
}

/// Returns the mounts of this process, oldest first. Blocks.
pub fn read() -> io::Result<Vec<Mount>> {
    read_of(Path::new("/proc/self"))
}

/// Like [`read`], for the process that has this directory in `/proc`.
pub fn read_of(process: &Path) -> io::Result<Vec<Mount>> {
    fs::read(process.join("mountinfo")).map(|table| parse(&table))
}

/// Parses a table. It is not text, because any user of FUSE can mount on a path that is not UTF-8.
#[must_use]
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|&byte| byte == b'\n').filter_map(parse_line).collect()
}

/// Returns the mount that contains a canonical path. Of several on one mount point, the last one is visible.
#[must_use]
pub fn containing<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    mounts.iter().filter(|mount| path.starts_with(&mount.target)).max_by_key(|mount| mount.target.as_os_str().len())
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let text = |field: Option<&[u8]>| String::from_utf8_lossy(field.unwrap_or_default()).into_owned();
    let mut fields = line.split(|&byte| byte == b' ');
    let id = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let (device, root, target) = (text(fields.nth(1)), unescape(fields.next()?), unescape(fields.next()?));
    let is_writable = fields.next()?.starts_with(b"rw");
    let (mut is_shared, mut is_slave) = (false, false);
    for tag in fields.by_ref().take_while(|tag| *tag != b"-") {
        is_shared |= tag.starts_with(b"shared:");
        is_slave |= tag.starts_with(b"master:");
    }
    let (file_system, options) = (text(fields.next()), text(fields.nth(1)));
    Some(Mount { id, device, root, target, is_writable, is_shared, is_slave, file_system, options })
}

/// Decodes a path, in which the kernel escapes whitespace and backslashes as three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|&byte| byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let escaped = part.get(..3).and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(escaped.unwrap_or(b'\\'));
        bytes.extend(&part[escaped.map_or(0, |_| 3)..]);
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_is_not_utf8_is_read_like_any_other() {
        let mount = Mount {
            id: 23,
            device: "0:21".into(),
            root: "/a b".into(),
            target: OsString::from_vec(b"/caf\xe9".into()).into(),
            is_writable: false,
            is_shared: true,
            is_slave: true,
            file_system: "fuse".into(),
            options: "rw,user_id=1".into(),
        };
        // The source of this mount is empty.
        assert_eq!(parse(b"23 22 0:21 /a\\040b /caf\xe9 ro,nosuid shared:7 master:2 - fuse  rw,user_id=1\n"), [mount]);
    }

    #[test]
    fn decodes_only_octal_escapes() {
        for (field, path) in
            [("/a\\040b", "/a b"), ("/a\\134", "/a\\"), ("/ä", "/ä"), ("/a\\9", "/a\\9"), ("/040", "/040")]
        {
            assert_eq!(unescape(field.as_bytes()), PathBuf::from(path), "{field}");
        }
    }

    #[test]
    fn a_path_is_in_the_nearest_and_newest_mount() {
        let mounts = parse(
            b"1 0 8:1 / / rw shared:1 - x\n2 1 8:2 / /a rw - x\n3 2 8:3 / /a/b rw - x\n4 3 8:4 / /a/b rw shared:7 - x",
        );
        for (path, expected) in [("/ab", (1, true)), ("/a", (2, false)), ("/a/c", (2, false)), ("/a/b/c", (4, true))] {
            let mount = containing(&mounts, Path::new(path)).unwrap();
            assert_eq!((mount.id, mount.is_shared), expected, "{path}");
        }
    }
}
