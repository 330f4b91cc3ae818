//! Containers that the runtime cannot start.

use super::containers::Container;
use super::mounts::{self, Mount};
use super::{text, variables};
use crate::log::has_any;
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding};

pub(super) const CONVERT_LINE_ENDINGS: &str =
    "Convert the script to LF line endings, and rebuild its image or update its ConfigMap.";
pub(super) const REBUILD_FOR_NODE: &str = "Build the program and its image for Linux on the node's architecture.";

/// Phrases in the hints of Corten's runtime, and the advice for those that need a change of the image.
const IMAGE_FIXES: [(&str, &str); 7] = [
    ("(CRLF)", CONVERT_LINE_ENDINGS),
    ("interpreter", "Install the interpreter in the image, or name another in the script's first line."),
    ("its loader", "Link the program statically, or use a base image with the C library that it was built for."),
    ("#! line", "Make #!/bin/sh, or another interpreter, the very beginning of the script."),
    ("is built for", REBUILD_FOR_NODE),
    ("not executable", "Make the file executable: use COPY --chmod=755 in the Dockerfile, or chmod in a volume."),
    ("may not enter", "Move the program to a directory that this user may enter."),
];

pub(super) fn start_failure(container: Container<'_>, message: &str) -> Finding {
    let (message, hint) = message.rsplit_once("; hint: ").unwrap_or((message, ""));
    let lower = message.to_lowercase();
    let edit = |change: &str| text::edit(container.pod, change);
    if lower.contains("no command specified") {
        return container
            .finding(Cause::BadCommand, "has no command, and neither has its image")
            .next(edit("Set command"));
    }
    if hint.contains(" is mounted on ") {
        let finding = container.finding(Cause::StartFailed, format!("cannot be started: {hint}"));
        return finding.next(edit(mounts::MOUNT_ONE_FILE));
    }
    if hint.contains("file capabilities") {
        let finding = container.finding(Cause::StartFailed, format!("cannot be started: {hint}"));
        return finding.next(edit("Use a program without them, or list them in securityContext.capabilities.add"));
    }
    let problems = ["executable file not found", "no such file", "permission denied", "exec format", "a directory"];
    if !lower.contains("exec") || !has_any(&lower, &problems) {
        return container.finding(Cause::StartFailed, "cannot be started").next(edit("Correct what the message names"));
    }
    let command = container.spec.command.or_empty().first().map(String::as_str);
    let program = command.or_else(|| text::between(message, "\"", "\"")).unwrap_or_default();
    let (problem, step) = match hint {
        "" => from_message(container, program, &lower),
        hint => (hint, advice(container, program, hint)),
    };
    container.finding(Cause::BadCommand, format!("cannot execute {program:?}: {problem}")).next(step)
}

fn advice(container: Container<'_>, program: &str, hint: &str) -> String {
    let edit = |change: &str| text::edit(container.pod, change);
    if hint.contains("hides the image's files") {
        return edit(mounts::UNCOVER);
    }
    if hint.contains("not executable") && Mount::containing(container, program).is_some_and(Mount::is_projection) {
        return edit(mounts::MAKE_EXECUTABLE);
    }
    let fix = IMAGE_FIXES.iter().find(|(phrase, _)| hint.contains(phrase));
    fix.map_or_else(|| edit("Set command to the full path of the program"), |(_, step)| (*step).to_owned())
}

/// Returns the problem and the next step where the runtime gives no hint.
fn from_message(container: Container<'_>, program: &str, message: &str) -> (&'static str, String) {
    let edit = |change: &str| text::edit(container.pod, change);
    let is_argument = container.spec.command.or_empty().is_empty() && container.command_line().next() == Some(program);
    match () {
        () if message.contains("exec format") => {
            ("it is for another platform, or a script without a #! line", REBUILD_FOR_NODE.to_owned())
        }
        () if message.contains("permission denied") => {
            ("it is not executable", advice(container, program, "not executable"))
        }
        () if message.contains("in $path")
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
        () if message.contains("no such file") && !message.contains("stat ") => (
            "it, its interpreter or its loader is not in the image",
            "Check the path, a script's first line and line endings, and the program's C library.".to_owned(),
        ),
        () => ("it is not in the image", edit("Set command to a program that is in the image")),
    }
}
