//! `corten version`.

use std::process::ExitCode;

use corten_cli::{Output, say};
use serde_json::json;

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let (corten, kubernetes) = (env!("CARGO_PKG_VERSION"), corten_apiserver::KUBERNETES_VERSION);
    let commit = env!("CORTEN_BUILD_COMMIT");
    match arguments.output {
        Output::Text => say!("corten {corten}, Kubernetes {kubernetes} (commit {commit})"),
        Output::Json => say!("{}", json!({"version": corten, "kubernetesVersion": kubernetes, "commit": commit})),
    }
    ExitCode::SUCCESS
}
