//! The forms in which Docker's classic builder records instructions.

use serde_json::Value;

use super::{Action, PlannedStep, config};
use crate::Location;
use crate::dockerfile::{Command, Instruction};

/// The start of the history entry of an instruction that runs no command.
const NO_COMMAND: &str = "/bin/sh -c #(nop)";

/// Converts BuildKit's history entry of an instruction.
pub(super) fn history(instruction: &Instruction, entry: &str) -> String {
    let unmarked = entry.strip_suffix(" # buildkit").unwrap_or(entry);
    match instruction.command {
        Command::Run(_) => unmarked.strip_prefix("RUN ").unwrap_or(unmarked).to_owned(),
        // The executor adds a digest of the files, and their destination.
        Command::Copy { .. } => format!("{NO_COMMAND} {}", instruction.keyword),
        Command::Workdir(_) => format!("{NO_COMMAND} {entry}"),
        // Without the value of the build argument.
        Command::Arg(_) => format!("{NO_COMMAND}  ARG {}", instruction.arguments()),
        _ => format!("{NO_COMMAND}  {entry}"),
    }
}

/// Removes the parts of a `config` object that only BuildKit writes.
pub(super) fn normalize(config: &mut Value) {
    config::remove(config, "ArgsEscaped");
    if config["WorkingDir"].is_string() {
        config["WorkingDir"] = config::absolute(config, ".").into();
    }
}

/// Returns the step for a label of the request.
pub(super) fn label((name, value): (&String, &String)) -> PlannedStep {
    let text = format!("LABEL {name}={value}");
    PlannedStep {
        name: text.clone(),
        history: Some(format!("{NO_COMMAND}  {text}")),
        location: Location { text, ..Location::default() },
        action: Action::Metadata,
        is_trigger: false,
    }
}
