//! `corten run`, `ps`, `logs`, `exec`, `stop` and `rm`, with the options and exit codes of the docker CLI.

mod attach;
mod exec;
mod lifecycle;
mod logs;
mod output;
mod ps;
mod pull;
mod run;
mod values;

use std::process::ExitCode;

pub use exec::Exec;
pub use lifecycle::{Remove, Stop};
pub use logs::Logs;
pub use ps::Ps;
pub use run::Run;

/// Converts the exit status of a container or exec process.
fn exit_code(status: Option<i64>) -> ExitCode {
    ExitCode::from(status.and_then(|status| u8::try_from(status).ok()).unwrap_or(u8::MAX))
}

/// Returns the path of a container's endpoint. A name with a slash would select another endpoint.
fn container_path(name: &str, action: &str) -> anyhow::Result<String> {
    let name = name.strip_prefix('/').unwrap_or(name);
    anyhow::ensure!(!matches!(name, "" | "." | "..") && !name.contains('/'), "invalid container name {name:?}");
    Ok(format!("/containers/{name}{action}"))
}
