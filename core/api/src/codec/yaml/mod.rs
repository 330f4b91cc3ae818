//! YAML decoding as Kubernetes does it (`sigs.k8s.io/yaml`): YAML 1.1 scalars and merge keys.

mod scalar;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::fmt::Display;

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{self as parser, Event, Parser, ScalarStyle, StrInput, Tag};

use super::{DecodeError, MAX_STRICT_ERRORS, MAX_VALUES, StrictErrors};

/// The same limit as for JSON.
const MAX_DEPTH: usize = 127;
/// Limit for the memory of the copies that anchors and aliases make.
const MAX_COPIED_BYTES: usize = 32 << 20;

/// Parses the first document of a UTF-8 or UTF-16 stream. Of duplicate keys the last one wins; they are reported, and
/// so is a further document that has content. Aliases and nesting are bounded.
pub fn yaml(bytes: &[u8]) -> Result<(Value, StrictErrors), DecodeError> {
    // Most clients send JSON, which parses several times faster. Only floats and duplicate keys are read differently.
    if bytes.starts_with(b"{") {
        match super::json(bytes) {
            Ok((value, findings)) if findings.is_empty() && !has_floats(&value) => return Ok((value, findings)),
            Err(error) if error.is_too_large() => return Err(error),
            _ => {}
        }
    }
    let text = decode_text(bytes)?;
    let mut reader = Reader::new(&text, MAX_VALUES);
    let value = match reader.next_event()? {
        Event::StreamEnd { .. } => Value::Null,
        event => {
            let value = reader.value(event, 0)?;
            match reader.has_further_document() {
                Ok(false) => {}
                // A malformed first key makes the document a string; the syntax error after it is the useful one.
                Err(error) if value.is_string() => return Err(error),
                _ => reader.report(reader.line, "only the first YAML document is read"),
            }
            value
        }
    };
    Ok((value, StrictErrors { yaml: reader.findings, ..StrictErrors::default() }))
}

/// Parses all documents of a file, as kubectl does. Duplicate keys are reported.
pub fn yaml_documents(bytes: &[u8]) -> Result<(Vec<Value>, StrictErrors), DecodeError> {
    let text = decode_text(bytes)?;
    // Without aliases, which have their own limit, a text has fewer values than bytes.
    let (mut reader, mut documents) = (Reader::new(&text, text.len() + MAX_VALUES), Vec::new());
    loop {
        match reader.next_event()? {
            Event::StreamEnd { .. } => {
                return Ok((documents, StrictErrors { yaml: reader.findings, ..StrictErrors::default() }));
            }
            event => documents.push(reader.value(event, 0)?),
        }
    }
}

fn has_floats(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_floats),
        Value::Object(map) => map.values().any(has_floats),
        scalar => scalar.is_f64(),
    }
}

/// Decodes by the byte order mark. Without one, the text is UTF-8.
fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, odd) = rest.as_chunks();
        let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
        text.ok().filter(|_| odd.is_empty()).map(Cow::Owned).ok_or_else(|| DecodeError("yaml: invalid UTF-16".into()))
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => str::from_utf8(rest).map(Cow::Borrowed).map_err(|error| {
            let line = rest[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            error_at(line, "invalid UTF-8: save the file as UTF-8")
        }),
    }
}

fn error_at(line: usize, message: impl Display) -> DecodeError {
    DecodeError(format!("yaml: line {line}: {message}"))
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    /// Line of the last event.
    line: usize,
    anchors: HashMap<usize, Anchored>,
    copied_bytes: usize,
    values: usize,
    max_values: usize,
    findings: Vec<String>,
}

struct Anchored {
    value: Value,
    size: Size,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, max_values: usize) -> Self {
        let options = parser::options! { block_scalar_eof_without_line_feed: true, emit_comments: false };
        let events = Parser::new_from_str_with_options(text, options);
        Self { events, line: 1, anchors: HashMap::new(), copied_bytes: 0, values: 0, max_values, findings: Vec::new() }
    }

    /// Returns the next event that starts or ends a node, or ends the stream.
    fn next_event(&mut self) -> Result<Event<'a>, DecodeError> {
        while let Some(event) = self.events.next_event() {
            let (event, span) = event.map_err(|error| error_at(error.marker().line(), error.info()))?;
            self.line = span.start.line();
            if event.is_node() || matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. }) {
                return Ok(event);
            }
        }
        Ok(Event::stream_end())
    }

    fn error(&self, message: impl Display) -> DecodeError {
        error_at(self.line, message)
    }

    fn report(&mut self, line: usize, message: impl Display) {
        if self.findings.len() < MAX_STRICT_ERRORS {
            self.findings.push(format!("line {line}: {message}"));
        }
    }

    /// Reads the node that starts with `event`, inside `depth` collections.
    fn value(&mut self, event: Event<'a>, depth: usize) -> Result<Value, DecodeError> {
        let (value, anchor) = match event {
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                (scalar::resolve(&text, style, tag.as_deref()).map_err(|why| self.error(why))?, anchor)
            }
            Event::SequenceStart { .. } | Event::MappingStart { .. } if depth == MAX_DEPTH => {
                return Err(self.too_deep());
            }
            Event::SequenceStart { anchor_id: anchor, .. } => (self.sequence(depth + 1)?, anchor),
            Event::MappingStart { anchor_id: anchor, .. } => (self.mapping(depth + 1)?, anchor),
            Event::Alias { anchor_id: anchor, .. } => return self.alias(anchor, depth),
            _ => return Err(self.error("did not find expected node content")),
        };
        if anchor != 0 {
            let size = Size::of(&value);
            self.charge(size)?;
            self.anchors.insert(anchor, Anchored { value: value.clone(), size });
        }
        Ok(value)
    }

    /// Reads and counts a value of a collection.
    fn member(&mut self, event: Event<'a>, depth: usize) -> Result<Value, DecodeError> {
        self.values += 1;
        if self.values >= self.max_values { Err(DecodeError::too_many_values()) } else { self.value(event, depth) }
    }

    fn too_deep(&self) -> DecodeError {
        self.error(format_args!("exceeded max depth of {MAX_DEPTH}"))
    }

    fn alias(&mut self, anchor: usize, depth: usize) -> Result<Value, DecodeError> {
        // The parser rejects unknown anchors, so a missing one is still being read.
        let size = self.anchors.get(&anchor).ok_or_else(|| self.error("anchor value contains itself"))?.size;
        if depth + size.depth > MAX_DEPTH {
            return Err(self.too_deep());
        }
        self.charge(size)?;
        Ok(self.anchors[&anchor].value.clone())
    }

    fn charge(&mut self, copy: Size) -> Result<(), DecodeError> {
        self.copied_bytes += copy.bytes;
        if self.copied_bytes > MAX_COPIED_BYTES {
            let limit = MAX_COPIED_BYTES >> 20;
            return Err(self.error(format_args!("document contains excessive aliasing: it expands beyond {limit} MiB")));
        }
        Ok(())
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, DecodeError> {
        let mut items = Vec::new();
        loop {
            match self.next_event()? {
                Event::SequenceEnd { .. } => return Ok(Value::Array(items)),
                event => items.push(self.member(event, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, DecodeError> {
        let mut map = Map::new();
        // Overriding a merged key is the purpose of merging, so it is not reported as a duplicate.
        let mut merged = HashSet::new();
        loop {
            let key = match self.next_event()? {
                Event::MappingEnd { .. } => return Ok(Value::Object(map)),
                Event::Scalar { value: text, style, tag, .. } if is_merge_key(&text, style, tag.as_deref()) => {
                    self.merge(&mut map, &mut merged, depth)?;
                    continue;
                }
                event => self.value(event, depth)?,
            };
            let is_string = key.is_string();
            let key = scalar::key(key).map_err(|why| self.error(why))?;
            let event = self.next_event()?;
            if map.contains_key(&key) && !merged.remove(&key) {
                self.report_duplicate(&key, is_string);
            }
            map.insert(key, self.member(event, depth)?);
        }
    }

    /// Reads the value of a `<<` key. Unlike in the YAML specification, it overrides the keys before it.
    fn merge(
        &mut self,
        map: &mut Map<String, Value>,
        merged: &mut HashSet<String>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        let event = self.next_event()?;
        let sources = match self.value(event, depth)? {
            Value::Array(sources) => sources,
            source => vec![source],
        };
        // The first source has precedence.
        for source in sources.into_iter().rev() {
            let Value::Object(source) = source else {
                return Err(self.error("map merge requires map or sequence of maps as the value"));
            };
            for (key, value) in source {
                if merged.insert(key.clone()) && map.contains_key(&key) {
                    self.report_duplicate(&key, true);
                }
                map.insert(key, value);
            }
        }
        Ok(())
    }

    fn report_duplicate(&mut self, key: &str, is_string: bool) {
        let key = if is_string { format!("{key:?}") } else { key.to_owned() };
        self.report(self.line, format_args!("key {key} already set in map"));
    }

    fn has_further_document(&mut self) -> Result<bool, DecodeError> {
        loop {
            match self.next_event()? {
                Event::StreamEnd { .. } => return Ok(false),
                // An empty document, such as after a trailing `---`.
                Event::Scalar { value: text, style: ScalarStyle::Plain { .. }, .. } if scalar::is_null(&text) => {}
                _ => return Ok(true),
            }
        }
    }
}

fn is_merge_key(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> bool {
    text == "<<" && tag.map_or(style.is_plain(), |tag| scalar::standard_tag(tag).as_deref() == Some("merge"))
}

/// The approximate memory of a value, and its levels of collections.
#[derive(Clone, Copy)]
struct Size {
    bytes: usize,
    depth: usize,
}

impl Size {
    fn of(value: &Value) -> Self {
        let add = |total: Self, (key_bytes, child): (usize, &Value)| {
            let child = Self::of(child);
            Self { bytes: total.bytes + key_bytes + child.bytes, depth: total.depth.max(child.depth + 1) }
        };
        let bytes = size_of::<Value>();
        match value {
            Value::Array(items) => items.iter().map(|item| (0, item)).fold(Self { bytes, depth: 1 }, add),
            Value::Object(map) => {
                let entries = map.iter().map(|(key, value)| (size_of::<String>() + key.len(), value));
                entries.fold(Self { bytes, depth: 1 }, add)
            }
            scalar => Self { bytes: bytes + scalar.as_str().map_or(0, str::len), depth: 0 },
        }
    }
}
