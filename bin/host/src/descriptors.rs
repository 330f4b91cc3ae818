//! Open file limit (`RLIMIT_NOFILE`).

use rustix::process::{Resource, getrlimit, setrlimit};

/// The kernel's default ceiling. Shims set the limit of containers themselves.
const MAX_OPEN_FILES: u64 = 1 << 20;

/// Raises the soft limit to the hard limit. Shells and systemd set 1,024 for compatibility with `select(2)`, which is
/// too low for a node's watches and pods.
pub(crate) fn raise_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.current.max(Some(limit.maximum.map_or(MAX_OPEN_FILES, |hard| hard.min(MAX_OPEN_FILES))));
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}
