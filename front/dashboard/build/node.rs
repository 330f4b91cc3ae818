//! The Node.js that builds the web application. xtask uses this file too.

use std::process::Command;

/// The versions that Vite supports.
pub(crate) const REQUIRED: &str = "Node.js 20.19+ or 22.12+";

/// Checks `node` and `npm` on the PATH. The error says what is wrong.
pub(crate) fn check() -> Result<(), String> {
    let found = version("node")?;
    let mut numbers = found.trim_start_matches('v').split('.').map(|number| number.parse::<u32>().unwrap_or(0));
    match (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) {
        (20, 19..) | (22, 12..) | (23.., _) => version("npm").map(drop),
        _ => Err(format!("Node.js {found} is too old")),
    }
}

fn version(program: &str) -> Result<String, String> {
    match Command::new(program).arg("--version").output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        Ok(output) => Err(format!("`{program} --version` failed ({})", output.status)),
        Err(_) => Err(format!("`{program}` is not on the PATH")),
    }
}
