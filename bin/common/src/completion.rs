//! `corten completion`.

use std::process::ExitCode;

use corten_cli::say;

/// Print a shell completion script
#[derive(clap::Args)]
pub struct Arguments {
    /// Shell to generate the script for
    shell: clap_complete::Shell,
}

/// Prints the script for the commands of `program`.
pub fn run(arguments: &Arguments, mut program: clap::Command) -> ExitCode {
    // Buffered, because the generator panics on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut program, "corten", &mut script);
    say!("{}", String::from_utf8_lossy(&script).trim_end());
    ExitCode::SUCCESS
}
