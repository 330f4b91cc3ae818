//! The Node.js that builds the web application. xtask uses this file too.

use std::process::Command;

/// The `engines` of package.json.
pub(crate) const REQUIRED: &str = "Node.js 26 or later";

/// Checks `node` and `npm` on the PATH. The error says what is wrong.
pub(crate) fn check() -> Result<(), String> {
    let found = version("node")?;
    if is_supported(&found) { version("npm").map(drop) } else { Err(format!("Node.js {found} is too old")) }
}

/// Whether a version, such as `v26.1.0`, meets [`REQUIRED`].
pub(crate) fn is_supported(version: &str) -> bool {
    version.trim_start_matches('v').split('.').next().and_then(|major| major.parse().ok()) >= Some(26_u32)
}

fn version(program: &str) -> Result<String, String> {
    match Command::new(program).arg("--version").output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        Ok(output) => Err(format!("`{program} --version` failed ({})", output.status)),
        Err(_) => Err(format!("`{program}` is not on the PATH")),
    }
}
