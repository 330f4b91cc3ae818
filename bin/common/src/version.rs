//! `corten version`.

use std::process::ExitCode;

use corten_cli::{Output, say};
use serde_json::json;

/// Print version information
#[derive(clap::Args)]
pub struct Arguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

/// Prints the versions. `kubernetes` is that of the program's API server, if it has one.
pub fn run(arguments: &Arguments, kubernetes: Option<&str>, commit: &str) -> ExitCode {
    let corten = env!("CARGO_PKG_VERSION");
    let server = kubernetes.map_or_else(|| "client only".to_owned(), |version| format!("Kubernetes {version}"));
    match arguments.output {
        Output::Text => say!("corten {corten}, {server} (commit {commit})"),
        Output::Json => say!("{}", json!({"version": corten, "kubernetesVersion": kubernetes, "commit": commit})),
    }
    ExitCode::SUCCESS
}
