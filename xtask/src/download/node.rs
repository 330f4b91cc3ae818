//! Provides a Node.js that can build the dashboard, for every command that runs JavaScript.

#[path = "../../../front/dashboard/build/node.rs"]
mod version;

use std::env;
use std::ffi::{OsStr, OsString};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result};

use super::conda;
use crate::run::{replace_link, target};

/// Returns a command that finds Node.js and npm on its PATH.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Result<Command> {
    let mut command = Command::new(program);
    command.env("PATH", path()?);
    Ok(command)
}

/// Returns a PATH with Node.js and npm, downloading them if the machine's are missing or too old.
pub(crate) fn path() -> Result<OsString> {
    static PATH: OnceLock<OsString> = OnceLock::new();
    if let Some(path) = PATH.get() {
        return Ok(path.clone());
    }
    let mut path = env::var_os("PATH").unwrap_or_default();
    if let Err(problem) = version::check() {
        let node = conda::program("node")
            .with_context(|| format!("{} is needed, but {problem} and the download failed", version::REQUIRED))?;
        // A directory of its own, so that no other program on the PATH is shadowed.
        let bin = std::path::absolute(target().join("clients/nodejs"))?;
        replace_link(&node, &bin.join("node"))?;
        replace_link(&node.with_file_name("npm"), &bin.join("npm"))?;
        path = env::join_paths([bin].into_iter().chain(env::split_paths(&path)))?;
    }
    Ok(PATH.get_or_init(|| path).clone())
}

#[cfg(test)]
mod tests {
    use super::version::is_supported;

    #[test]
    fn the_major_version_decides() {
        assert_eq!(["v26.0.0", "v26.15.1", "v100.1.0"].map(is_supported), [true; 3]);
        assert_eq!(["v4.9.1", "v24.19.0", "v25.27.0", ""].map(is_supported), [false; 4]);
    }
}
