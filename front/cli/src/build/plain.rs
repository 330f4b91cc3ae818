//! Progress as lines that start with the number of their step, for logs.

use std::time::Duration;

use super::progress::Step;

#[derive(Default)]
pub(super) struct Plain {
    /// Number of the step that printed last.
    current: Option<usize>,
}

impl Plain {
    /// Returns the text for a step that has started, has written `lines`, or has finished.
    pub(super) fn print(&mut self, step: &Step, lines: &[String], now: Duration) -> String {
        let (number, seconds) = (step.number, step.seconds(now));
        let mut text = match self.current.replace(number) {
            Some(current) if current == number => String::new(),
            Some(_) => format!("\n#{number} {}\n", step.name),
            None => format!("#{number} {}\n", step.name),
        };
        text.extend(lines.iter().map(|line| format!("#{number} {seconds:.3} {line}\n")));
        text.extend(step.finished.map(|_| match &step.error {
            Some(error) => format!("#{number} ERROR: {error}\n"),
            None if step.is_cached => format!("#{number} CACHED\n"),
            None => format!("#{number} DONE {seconds:.1}s\n"),
        }));
        text
    }
}
