//! Containers that the runtime cannot start.

use corten_spec::Hint;

use super::containers::Container;
use super::mounts::{self, Mount};
use super::{text, variables};
use crate::messages::Code;
use crate::messages::nodes::{self, StartError};
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding};

pub(super) const CONVERT_LINE_ENDINGS: &str =
    "Convert the script to LF line endings, and rebuild its image or update its ConfigMap.";
pub(super) const REBUILD_FOR_NODE: &str = "Build the program and its image for Linux on the node's architecture.";

pub(super) fn start_failure(container: Container<'_>, message: &str) -> Finding {
    let (message, hint_text, hint) = Hint::split(message);
    let lower = message.to_lowercase();
    let edit = |change: &str| text::edit(container.pod, change);
    if StartError::NoCommand.is_in(&lower) {
        return container
            .finding(Cause::BadCommand, "has no command, and neither has its image")
            .next(edit("Set command"));
    }
    let failed = container.finding(Cause::StartFailed, "cannot be started");
    match hint {
        Some(Hint::DirectoryOnFile | Hint::FileOnDirectory) => {
            return failed.because(hint_text).next(edit(mounts::MOUNT_ONE_FILE));
        }
        Some(Hint::FileCapabilities) => {
            let change = "Use a program without them, or list them in securityContext.capabilities.add";
            return failed.because(hint_text).next(edit(change));
        }
        _ if !StartError::CannotExecute.is_in(&lower) => return failed.next(edit("Correct what the message names")),
        _ => {}
    }
    let command = container.spec.command.or_empty().first().map(String::as_str);
    let program = command.or_else(|| nodes::program(message)).unwrap_or_default();
    let (problem, step) = match hint_text {
        "" => from_message(container, program, &lower),
        _ => (hint_text, advice(container, program, hint)),
    };
    container.finding(Cause::BadCommand, format!("cannot execute {program:?}")).because(problem).next(step)
}

fn advice(container: Container<'_>, program: &str, hint: Option<Hint>) -> String {
    let edit = |change: &str| text::edit(container.pod, change);
    let is_projected = || Mount::containing(container, program).is_some_and(Mount::is_projection);
    let step = match hint {
        Some(Hint::HiddenByVolume) => return edit(mounts::UNCOVER),
        Some(Hint::NotExecutable) if is_projected() => return edit(mounts::MAKE_EXECUTABLE),
        Some(Hint::NotExecutable) => {
            "Make the file executable: use COPY --chmod=755 in the Dockerfile, or chmod in a volume."
        }
        Some(Hint::Crlf) => CONVERT_LINE_ENDINGS,
        Some(Hint::MissingInterpreter) => {
            "Install the interpreter in the image, or name another in the script's first line."
        }
        Some(Hint::MissingLoader) => {
            "Link the program statically, or use a base image with the C library that it was built for."
        }
        Some(Hint::ByteOrderMark | Hint::NoShebang) => {
            "Make #!/bin/sh, or another interpreter, the very beginning of the script."
        }
        Some(Hint::WrongArchitecture | Hint::WrongSystem) => REBUILD_FOR_NODE,
        Some(Hint::DirectoryDenied) => "Move the program to a directory that this user may enter.",
        _ => return edit("Set command to the full path of the program"),
    };
    step.to_owned()
}

/// Returns the problem and the next step where the runtime gives no hint.
fn from_message(container: Container<'_>, program: &str, message: &str) -> (&'static str, String) {
    let edit = |change: &str| text::edit(container.pod, change);
    let is_argument = container.spec.command.or_empty().is_empty() && container.command_line().next() == Some(program);
    match () {
        () if StartError::WrongFormat.is_in(message) => {
            ("it is for another platform, or a script without a #! line", REBUILD_FOR_NODE.to_owned())
        }
        () if StartError::PermissionDenied.is_in(message) => {
            ("it is not executable", advice(container, program, Some(Hint::NotExecutable)))
        }
        () if StartError::NotInPath.is_in(message)
            && !program.starts_with('-')
            && !program.contains(' ')
            && variables::find(container, "PATH").is_some() =>
        {
            (
                "it is not in the PATH from env, which replaces the image's PATH and cannot refer to it",
                edit("Remove PATH from env, or list every directory in it"),
            )
        }
        () if program.starts_with('-') || is_argument && !program.contains(char::is_whitespace) => (
            "it is taken for the program, because command replaces the image's ENTRYPOINT, and args its CMD",
            edit("Put a program of the image in command, and its options in args"),
        ),
        () if program.contains(char::is_whitespace) => (
            "the whole command line is taken for the program's name, because no shell splits it",
            edit("Make each word an element of command, or run the line with sh -c, as in [sh, -c, LINE]"),
        ),
        () if StartError::NoSuchFile.is_in(message) && !StartError::LookupFailed.is_in(message) => (
            "it, its interpreter or its loader is not in the image",
            "Check the path, a script's first line and line endings, and the program's C library.".to_owned(),
        ),
        () => ("it is not in the image", edit("Set command to a program that is in the image")),
    }
}
