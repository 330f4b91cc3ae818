//! The daemon's progress messages, and the state of the steps that the displays show.

use std::collections::VecDeque;
use std::io::{IsTerminal, stderr};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_build_api::Message;

use super::plain::Plain;
use super::tty::Tty;

/// Lines of each running step that are kept, to show them if it fails.
const MAX_TAIL_LINES: usize = 30;
/// Longer lines are split.
const MAX_LINE_BYTES: usize = 16 << 10;

/// Format of the progress output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Progress {
    /// tty on a terminal, otherwise plain
    #[default]
    Auto,
    /// A live list of the steps
    Tty,
    /// All steps and their output, line by line
    Plain,
    /// Only the output of a step that fails
    Quiet,
}

#[derive(Default)]
pub(super) struct Step {
    id: String,
    /// Position in the order of starts, from 1.
    pub(super) number: usize,
    pub(super) name: String,
    pub(super) started: Duration,
    pub(super) finished: Option<Duration>,
    pub(super) is_cached: bool,
    pub(super) error: Option<String>,
    /// The last complete lines of its output.
    pub(super) tail: VecDeque<String>,
    /// The output after the last line break.
    pub(super) partial: Vec<u8>,
}

impl Step {
    pub(super) fn seconds(&self, now: Duration) -> f64 {
        self.finished.unwrap_or(now).saturating_sub(self.started).as_secs_f64()
    }

    /// Adds output, and returns the lines that it completes.
    fn append(&mut self, data: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for &byte in data {
            if byte != b'\n' {
                self.partial.push(byte);
            }
            if byte == b'\n' || self.partial.len() >= MAX_LINE_BYTES {
                lines.push(String::from_utf8_lossy(&std::mem::take(&mut self.partial)).into_owned());
            }
        }
        self.tail.extend(lines[lines.len().saturating_sub(MAX_TAIL_LINES)..].iter().cloned());
        self.tail.drain(..self.tail.len().saturating_sub(MAX_TAIL_LINES));
        lines
    }
}

enum Format {
    Plain(Plain),
    Tty(Tty),
    Quiet,
}

/// Turns messages into text for standard error.
pub(super) struct Display {
    format: Format,
    steps: Vec<Step>,
    /// Warnings, which the live display prints at the end.
    warnings: String,
}

impl Display {
    pub(super) fn new(progress: Progress) -> Self {
        let is_terminal = || stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        let format = match progress {
            Progress::Tty => Format::Tty(Tty::default()),
            Progress::Auto if is_terminal() => Format::Tty(Tty::default()),
            Progress::Auto | Progress::Plain => Format::Plain(Plain::default()),
            Progress::Quiet => Format::Quiet,
        };
        Self { format, steps: Vec::new(), warnings: String::new() }
    }

    /// Whether it needs calls of [`Self::redraw`].
    pub(super) fn is_live(&self) -> bool {
        matches!(self.format, Format::Tty(_))
    }

    pub(super) fn redraw(&mut self, now: Duration) -> String {
        self.draw("Building", now)
    }

    pub(super) fn update(&mut self, message: &Message, now: Duration) -> String {
        match message {
            Message::Started { step, name } => {
                let (id, name, number) = (step.clone(), name.clone(), self.steps.len() + 1);
                self.steps.push(Step { id, number, name, started: now, ..Step::default() });
                self.update_step(step, now, |_| Vec::new())
            }
            Message::Log { step, data } => {
                self.update_step(step, now, |step| step.append(&BASE64_STANDARD.decode(data).unwrap_or_default()))
            }
            Message::Finished { step, cached, error } => self.update_step(step, now, |step| {
                (step.finished, step.is_cached, step.error) = (Some(now), *cached, error.clone());
                let lines = if step.partial.is_empty() { Vec::new() } else { step.append(b"\n") };
                if error.is_none() {
                    step.tail.clear();
                }
                lines
            }),
            Message::Warning { message } => {
                self.warnings += &format!("warning: {message}\n");
                if self.is_live() { String::new() } else { std::mem::take(&mut self.warnings) }
            }
            Message::Login { .. } | Message::Context(_) => String::new(),
            Message::Built { .. } | Message::Pushed(_) if matches!(self.format, Format::Quiet) => String::new(),
            Message::Built { id } => format!("{}{}Built {id}\n", self.draw("Finished", now), self.warnings),
            Message::Pushed(image) => {
                format!(
                    "{}{}Built {}\nPushed {}\n",
                    self.draw("Finished", now),
                    self.warnings,
                    image.id,
                    image.tags.join(", ")
                )
            }
            Message::Failed { .. } => format!("{}{}{}", self.draw("Failed", now), self.warnings, self.failed_output()),
        }
    }

    fn update_step(&mut self, id: &str, now: Duration, change: impl FnOnce(&mut Step) -> Vec<String>) -> String {
        let Some(step) = self.steps.iter_mut().rfind(|step| step.id == id) else { return String::new() };
        let lines = change(step);
        match &mut self.format {
            Format::Plain(plain) => plain.print(step, &lines, now),
            Format::Tty(_) | Format::Quiet => String::new(),
        }
    }

    fn draw(&mut self, title: &str, now: Duration) -> String {
        let Format::Tty(tty) = &mut self.format else { return String::new() };
        let size = corten_platform::terminal_size(stderr()).filter(|size| size.columns > 0 && size.rows > 0);
        let (columns, rows) = size.map_or((80, 24), |size| (size.columns.into(), size.rows.into()));
        tty.draw(title, &self.steps, now, columns, rows)
    }

    /// Returns the last output of the failed steps, unless it has been printed.
    fn failed_output(&self) -> String {
        let is_hidden = !matches!(self.format, Format::Plain(_));
        let failed = self.steps.iter().filter(|step| is_hidden && step.error.is_some() && !step.tail.is_empty());
        let lines = failed.flat_map(|step| [format!("Output of {}:", step.name)].into_iter().chain(step.tail.clone()));
        lines.map(|line| line + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn show(progress: Progress) -> String {
        let log = |step: &str, text: &str| Message::Log { step: step.into(), data: BASE64_STANDARD.encode(text) };
        let messages = [
            Message::Started { step: "a".into(), name: "[a 1/1] RUN make".into() },
            log("a", "one\ntw"),
            Message::Started { step: "b".into(), name: "[b 1/1] COPY . .".into() },
            Message::Finished { step: "b".into(), cached: true, error: None },
            log("a", "o\nthree"),
            Message::Finished { step: "a".into(), cached: false, error: Some("exit code: 2".into()) },
            Message::Failed { message: "exit code: 2".into(), location: None },
        ];
        let mut display = Display::new(progress);
        (0..).zip(&messages).map(|(second, message)| display.update(message, Duration::from_secs(second))).collect()
    }

    #[test]
    fn plain_progress_names_the_step_whenever_it_changes() {
        expect![[r"
            #1 [a 1/1] RUN make
            #1 1.000 one

            #2 [b 1/1] COPY . .
            #2 CACHED

            #1 [a 1/1] RUN make
            #1 4.000 two
            #1 5.000 three
            #1 ERROR: exit code: 2
        "]]
        .assert_eq(&show(Progress::Plain));
    }

    #[test]
    fn quiet_progress_shows_only_the_output_of_a_failed_step() {
        assert_eq!(show(Progress::Quiet), "Output of [a 1/1] RUN make:\none\ntwo\nthree\n");
    }

    #[test]
    fn kept_output_is_bounded() {
        let mut step = Step::default();
        assert_eq!(step.append(&vec![b'x'; 100 * MAX_LINE_BYTES + 1]).len(), 100);
        assert_eq!((step.tail.len(), step.partial.len()), (MAX_TAIL_LINES, 1));
    }
}
