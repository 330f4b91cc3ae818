//! Resolves `user[:group]` against an image's /etc/passwd and /etc/group.

use std::io::{self, Read};
use std::path::Path;

use corten_image::Tree;

use crate::{Error, Result};

const MAX_FILE_BYTES: u64 = 16 << 20;

/// Returns the UID and GID. Without a group, a user name has its primary group and a number has itself.
pub(crate) fn resolve_owner(root: &Tree, owner: &str) -> Result<(u32, u32)> {
    let (user, group) = owner.split_once(':').unwrap_or((owner, ""));
    let (uid, gid) = match user.parse() {
        Ok(id) => (id, id),
        Err(_) if user.is_empty() || user == "root" => (0, 0),
        Err(_) => look_up(root, "user", "/etc/passwd", user).map(|(uid, gid)| (uid, gid.unwrap_or(uid)))?,
    };
    Ok(match group.parse() {
        Ok(gid) => (uid, gid),
        Err(_) if group.is_empty() => (uid, gid),
        Err(_) if group == "root" => (uid, 0),
        Err(_) => (uid, look_up(root, "group", "/etc/group", group)?.0),
    })
}

/// Returns the third and fourth field of the line for a name.
fn look_up(root: &Tree, kind: &str, path: &str, name: &str) -> Result<(u32, Option<u32>)> {
    let failed = |why: String| Error::invalid(format!("unable to find {kind} {name}: {why}"));
    let content = read(root, path).map_err(|error| failed(format!("cannot read {path} in the image: {error}")))?;
    let found = String::from_utf8_lossy(&content).lines().find_map(|line| {
        let mut fields = line.strip_prefix(name)?.strip_prefix(':')?.split(':').skip(1).map(|field| field.parse().ok());
        Some((fields.next()??, fields.next().flatten()))
    });
    found.ok_or_else(|| failed(format!("no matching entries in {path}")))
}

fn read(root: &Tree, path: &str) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    super::open_file(root, Path::new(path))?.take(MAX_FILE_BYTES).read_to_end(&mut content)?;
    Ok(content)
}
