//! The JSON messages of `POST /build`.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_build::{Error, ErrorKind, Event, Outcome};
use prost::Message;
use serde_json::{Value, json};

use crate::build::buildkit::Trace;
use crate::build::progress::{Update, error_text, warning_text};
use crate::ids::short_digest;

/// Turns progress into messages.
pub(super) enum Format {
    Text(Text),
    BuildKit(Trace),
}

/// The classic builder's text. Its steps run one at a time.
#[derive(Default)]
pub(super) struct Text {
    /// ID of the running instruction's step, and whether it is the last.
    current: Option<(String, bool)>,
    /// The start of a UTF-8 sequence at the end of standard output and of standard error.
    incomplete: [Vec<u8>; 2],
}

impl Format {
    pub(super) fn update(&mut self, update: Update) -> Vec<Value> {
        match (self, update) {
            (Self::Text(_), Update::Event(Event::StageStored { id })) => vec![json!({"aux": {"ID": id}})],
            (Self::Text(text), Update::Event(event)) => text.event(event).iter().map(|text| stream(text)).collect(),
            (Self::Text(_), _) => Vec::new(),
            (Self::BuildKit(trace), update) => {
                let encoded = trace.update(update).map(|status| BASE64_STANDARD.encode(status.encode_to_vec()));
                encoded.map(|status| json!({"id": "moby.buildkit.trace", "aux": status})).into_iter().collect()
            }
        }
    }

    pub(super) fn success(&self, id: &str, names: &[String]) -> Vec<Value> {
        if matches!(self, Self::BuildKit(_)) {
            return vec![json!({"id": "moby.image.id", "aux": {"ID": id}})];
        }
        let built = [
            stream(&format!(" ---> {}\n", short_digest(id))),
            json!({"aux": {"ID": id}}),
            stream(&format!("Successfully built {}\n", short_digest(id))),
        ];
        built.into_iter().chain(names.iter().map(|name| stream(&format!("Successfully tagged {name}\n")))).collect()
    }

    pub(super) fn failure(&self, error: &Error) -> Value {
        let detail = match (self, &error.kind) {
            (Self::Text(_), ErrorKind::Exit { command, code }) => {
                json!({"code": code, "message": format!("The command '{command}' returned a non-zero code: {code}")})
            }
            (Self::Text(_), ErrorKind::NotInContext(path)) => {
                let keyword =
                    error.location.as_ref().and_then(|at| at.text.split_whitespace().next()).unwrap_or("COPY");
                let why = "file not found in build context or excluded by .dockerignore";
                let message = format!("{} failed: {why}: stat {path}: file does not exist", keyword.to_uppercase());
                json!({"message": describe(&Error { message, ..error.clone() })})
            }
            _ => json!({"message": describe(error)}),
        };
        json!({"errorDetail": detail, "error": detail["message"]})
    }
}

impl Text {
    fn event(&mut self, event: Event) -> Vec<String> {
        match event {
            Event::Started(step) => {
                let Some(instruction) = step.instruction else { return Vec::new() };
                self.current = Some((step.id, instruction.number == instruction.total));
                let title = format!("Step {}/{} : {}", instruction.number, instruction.total, instruction.text);
                let triggers = match instruction.triggers {
                    0 => None,
                    1 => Some("# Executing 1 build trigger\n".to_owned()),
                    count => Some(format!("# Executing {count} build triggers\n")),
                };
                [title, "\n".into()].into_iter().chain(triggers).collect()
            }
            Event::Log { is_stderr, data, .. } => match decode(&mut self.incomplete[usize::from(is_stderr)], &data) {
                text if text.is_empty() => Vec::new(),
                text if is_stderr => vec![format!("\x1b[91m{text}\x1b[0m")],
                text => vec![text],
            },
            Event::Finished { outcome: Outcome::Failed(_), .. } | Event::StageStored { .. } => Vec::new(),
            Event::Finished { step, outcome } => {
                let Some((id, is_last)) = self.current.take_if(|(id, _)| *id == step) else { return Vec::new() };
                self.incomplete = Default::default();
                let cached = (outcome == Outcome::Cached).then(|| " ---> Using cache\n".to_owned());
                // The last step's result is the image, whose ID is not known yet.
                cached.into_iter().chain((!is_last).then(|| format!(" ---> {}\n", short_digest(&id)))).collect()
            }
            Event::Warning { message, location } => {
                vec![format!("[Warning] {}\n", warning_text(&message, location.as_ref()))]
            }
        }
    }
}

pub(super) fn stream(text: &str) -> Value {
    json!({"stream": text})
}

/// Returns an error's message, then its position and instruction.
pub(super) fn describe(error: &Error) -> String {
    match &error.location {
        Some(at) => format!("{}\n{}:{}: {:.500}", error_text(error), at.file, at.line, at.text),
        None => error.message.clone(),
    }
}

/// Decodes output that may end within a character, whose bytes then stay in `pending`.
fn decode(pending: &mut Vec<u8>, data: &[u8]) -> String {
    pending.extend_from_slice(data);
    let tail = pending.utf8_chunks().last().map(|chunk| chunk.invalid()).unwrap_or_default();
    let is_incomplete = std::str::from_utf8(tail).is_err_and(|error| error.error_len().is_none());
    let end = pending.len() - if is_incomplete { tail.len() } else { 0 };
    String::from_utf8_lossy(pending.drain(..end).as_slice()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_survive_being_split() {
        let mut pending = Vec::new();
        let chunks: [&[u8]; 4] = [b"a\xe2", b"\x82", b"\xacb\xff", b"c"];
        assert_eq!(chunks.map(|chunk| decode(&mut pending, chunk)), ["a", "", "€b\u{fffd}", "c"]);
    }
}
