//! Explains the commands and options that only the full program has.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::bail;
use clap::Command;
use corten_common::help::GROUPS;

/// Fails if the words begin with a command that `program` lacks and the full program has.
pub(crate) fn refuse_command(program: &Command, words: impl Iterator<Item = OsString>) -> anyhow::Result<()> {
    let words = Vec::from_iter(words.skip_while(|word| word == "help").take(2));
    let is_known = |name: &str| GROUPS.iter().any(|(_, names)| names.contains(&name));
    let name = match Vec::from_iter(words.iter().map_while(|word| word.to_str()))[..] {
        ["member", "recover"] => "member recover",
        [name, ..] if is_known(name) && program.find_subcommand(name).is_none() => name,
        _ => return Ok(()),
    };
    let similar = program.find_subcommand("compose").and_then(|compose| compose.find_subcommand(name));
    let similar = similar.map(|_| format!("; for an application, use `corten compose {name}`")).unwrap_or_default();
    bail!(
        "this is the Corten client, which has no `corten {name}`\nhint: run it on a node, with the full program{similar}"
    )
}

/// Hides and rejects the options that select a cluster on this machine.
pub(crate) fn refuse_options(command: Command) -> Command {
    let command = command.mut_subcommands(refuse_options);
    if !command.get_arguments().any(|argument| argument.get_long() == Some("data-dir")) {
        return command;
    }
    let refuse = |_: &str| Err::<PathBuf, _>("the client has no cluster on this machine: use --kubeconfig");
    command.mut_args(|argument| match argument.get_long() {
        Some("data-dir" | "run-dir" | "config") => argument.hide(true).value_parser(refuse),
        Some("kubeconfig") => {
            argument.help("Use the cluster of this kubeconfig [default: KUBECONFIG or ~/.kube/config]")
        }
        _ => argument,
    })
}
