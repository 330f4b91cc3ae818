//! Progress as a list of steps that is redrawn in place, for terminals.

use std::time::Duration;

use super::progress::Step;

/// Lines of output below each running step.
const OUTPUT_LINES: usize = 6;
/// Width of the column with a step's time.
const TIME_WIDTH: usize = 8;

#[derive(Default)]
pub(super) struct Tty {
    /// Height of the last frame.
    height: usize,
}

impl Tty {
    /// Returns the text that replaces the last frame. Line wrapping is off meanwhile, because wide characters would
    /// otherwise change the height.
    pub(super) fn draw(&mut self, title: &str, steps: &[Step], now: Duration, columns: usize, rows: usize) -> String {
        let lines = frame(title, steps, now, columns.saturating_sub(1), rows.saturating_sub(1).max(1));
        let up = if self.height > 0 { format!("\x1b[{}A", self.height) } else { String::new() };
        self.height = lines.len();
        format!("{up}\r\x1b[?7l\x1b[K{}\n\x1b[J\x1b[?7h", lines.join("\n\x1b[K"))
    }
}

/// Lays out a frame. If it is too high, the oldest finished steps are left out first.
fn frame(title: &str, steps: &[Step], now: Duration, width: usize, height: usize) -> Vec<String> {
    let blocks: Vec<Vec<String>> = steps.iter().map(|step| block(step, now, width)).collect();
    let finished = steps.iter().filter(|step| step.finished.is_some()).count();
    let mut excess = (1 + blocks.iter().map(Vec::len).sum::<usize>()).saturating_sub(height);
    let mut lines = vec![format!("{title} {:.1}s ({finished}/{})", now.as_secs_f64(), steps.len())];
    for (step, block) in steps.iter().zip(blocks) {
        if excess > 0 && step.finished.is_some() && step.error.is_none() {
            excess -= 1;
        } else {
            lines.extend(block);
        }
    }
    lines.truncate(height);
    lines
}

fn block(step: &Step, now: Duration, width: usize) -> Vec<String> {
    let state = match (&step.error, step.is_cached) {
        (Some(_), _) => "ERROR ",
        (None, true) => "CACHED ",
        (None, false) => "",
    };
    let (name, name_width) = (format!(" => {state}{}", printable(&step.name)), width.saturating_sub(TIME_WIDTH));
    let time = format!("{:.1}s", step.seconds(now));
    let mut lines = vec![format!("{name:name_width$.name_width$}{time:>TIME_WIDTH$}")];
    if step.finished.is_none() {
        let partial = Some(String::from_utf8_lossy(&step.partial)).filter(|partial| !partial.is_empty());
        let output: Vec<&str> = step.tail.iter().map(String::as_str).chain(partial.as_deref()).collect();
        let width = width.saturating_sub(4);
        let last = &output[output.len().saturating_sub(OUTPUT_LINES)..];
        lines.extend(last.iter().map(|line| format!("    {:.width$}", printable(line))));
    }
    lines
}

/// Removes escape sequences, control characters, and text that a carriage return overwrites.
fn printable(line: &str) -> String {
    let mut characters = line.trim_end_matches('\r').rsplit('\r').next().unwrap_or_default().chars();
    let mut text = String::new();
    while let Some(character) = characters.next() {
        match character {
            '\x1b' if characters.next() == Some('[') => {
                characters.find(|last| ('@'..='~').contains(last));
            }
            '\t' | '\n' => text.push(' '),
            _ if character.is_control() => {}
            _ => text.push(character),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_fits_the_terminal_and_keeps_the_running_steps() {
        let step = |name: &str, finished: Option<u64>, tail: &[&str]| {
            let mut step = Step::default();
            (step.name, step.finished) = (name.to_owned(), finished.map(Duration::from_secs));
            step.tail = tail.iter().map(|line| (*line).to_owned()).collect();
            step
        };
        let steps = [
            step("RUN a very long command line", None, &["10%\r\x1b[32m50%\x1b[0m\r"]),
            step("COPY a", Some(1), &[]),
            step("COPY b", Some(2), &[]),
        ];
        let expected = ["Building 3.0s (2/3)", " => RUN a very l    3.0s", "    50%", " => COPY b          2.0s"];
        assert_eq!(frame("Building", &steps, Duration::from_secs(3), 24, 4), expected);
        assert_eq!(frame("Building", &steps, Duration::from_secs(3), 0, 1).len(), 1);
    }
}
