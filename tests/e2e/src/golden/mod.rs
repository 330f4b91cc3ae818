//! Golden tests: shell sessions with the expected output of each command.
//!
//! A session is a text file:
//!
//! ```text
//! # A comment.
//! $ kubectl create namespace golden
//! namespace/golden created
//! @1.32 new                          (only these clients run the next command)
//! @pending: what has to land first   (the next command is expected to mismatch; a match is an error)
//! @pending new: why                  (the same for one client)
//! $ kubectl get pods -n golden
//! > a line for standard input
//! [1.20]                             (expected output for this client, until the next bracket)
//! No resources found.
//! [*]                                (any other client)
//! No resources found in golden namespace.
//! exit 1                             (an exit code other than 0)
//! ```
//!
//! Ages, addresses, IDs, times and generated names are replaced on both sides (see [`normalize`]) before comparison.

mod normalize;
mod parse;

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::Result;
use corten_testkit::Program;

pub use normalize::normalize;
pub use parse::{Session, Step};

/// Timeout of one command.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Result of running a session.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Number of commands run.
    pub ran: usize,
    /// Number of commands marked pending whose output did not match.
    pub pending: usize,
    /// One message per failure.
    pub failures: Vec<String>,
    /// Actual output of all commands, in session format.
    pub transcript: String,
}

/// Runs every command of a session as `client`. `shell` builds the process for a command line.
pub fn run(session: &Session, client: &str, shell: impl Fn(&str) -> Program) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    for step in session.steps.iter().filter(|step| step.runs_with(client)) {
        let started = Instant::now();
        let mut program = shell(&step.command).timeout(STEP_TIMEOUT);
        if let Some(input) = &step.input {
            program = program.input(input.as_str());
        }
        let actual = match program.output() {
            Ok(output) if output.code == 0 => normalize(&output.all()),
            Ok(output) => normalize(&format!("{}\nexit {}", output.all().trim_end(), output.code)),
            Err(error) => format!("{error:#}"),
        };
        let expected = normalize(step.expected(client));
        let location = format!("{}:{}", session.name, step.line);
        outcome.ran += 1;
        let millis = started.elapsed().as_millis();
        let _ = write!(outcome.transcript, "# {location}, {millis} ms\n$ {}\n{actual}\n\n", step.command);
        match (step.pending(client), actual == expected) {
            (None, true) => {}
            (Some(_), false) => outcome.pending += 1,
            (Some(why), true) => {
                outcome.failures.push(format!("{location}: no longer pending ({why}): {}", step.command));
            }
            (None, false) => {
                outcome
                    .failures
                    .push(format!("{location}: $ {}\n--- expected\n{expected}\n--- actual\n{actual}", step.command));
            }
        }
    }
    Ok(outcome)
}
