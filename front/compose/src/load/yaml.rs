//! Parses YAML into nodes, and resolves anchors and merge keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_saphyr::granit_parser::{self as parser, Event, Parser};

use super::node::{Location, Node, Source, Tag, Value};

const MAX_DEPTH: usize = 64;

/// Returns the documents of a file, without the empty ones.
pub(super) fn parse(source: &Arc<Source>) -> anyhow::Result<Vec<Node>> {
    let mut builder = Builder::default();
    for event in Parser::new_from_str(&source.text) {
        let at = |line| Location { source: Arc::clone(source), line };
        let (event, span) = event.map_err(|error| {
            let (line, message) = (error.marker().line(), error.info());
            // The parser places a tab at the start of the value before it.
            let mut rest = source.text.lines().skip(line.saturating_sub(1));
            let tab = rest
                .position(|text| text.trim_start_matches(' ').starts_with('\t'))
                .filter(|_| message.contains("found a tab"));
            at(line + tab.unwrap_or(0)).error(message)
        })?;
        builder.accept(event, at(span.start.line()))?;
    }
    builder.documents.retain(|document| document.get("").is_some());
    Ok(builder.documents)
}

#[derive(Default)]
struct Builder {
    documents: Vec<Node>,
    open: Vec<Collection>,
    anchors: BTreeMap<usize, Node>,
}

/// A list or mapping whose end has not been read yet.
struct Collection {
    node: Node,
    anchor: usize,
    key: Option<Node>,
    /// Values of `<<` keys.
    merged: Vec<Node>,
}

impl Builder {
    fn accept(&mut self, event: Event<'_>, location: Location) -> anyhow::Result<()> {
        match event {
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                location.charge(size_of::<Node>() + text.len())?;
                let is_key =
                    self.open.last().is_some_and(|open| matches!(open.node.value, Value::Map(_)) && open.key.is_none());
                let is_text = is_key || tag.as_ref().is_some_and(|tag| tag.is_yaml_core_schema_tag("str"));
                let value = if style.is_plain() && !is_text { plain(&text) } else { Value::Text(text.into_owned()) };
                self.add(Node { tag: merge_tag(tag.as_deref(), &location)?, ..Node::new(value, location) }, anchor)
            }
            Event::SequenceStart { anchor_id: anchor, tag, .. } => {
                self.start(Value::List(Vec::new()), anchor, tag.as_deref(), location)
            }
            Event::MappingStart { anchor_id: anchor, tag, .. } => {
                self.start(Value::Map(BTreeMap::new()), anchor, tag.as_deref(), location)
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end(),
            Event::Alias { anchor_id: anchor, .. } => {
                let node =
                    self.anchors.get(&anchor).ok_or_else(|| location.error("an alias refers to its own anchor"))?;
                let node = node.clone();
                self.charge(&node, &location)?;
                self.add(node, 0)
            }
            Event::UnresolvedAlias { name, .. } => Err(location.error(format!("unknown anchor `{name}`"))),
            _ => Ok(()),
        }
    }

    fn start(
        &mut self,
        value: Value,
        anchor: usize,
        tag: Option<&parser::Tag>,
        location: Location,
    ) -> anyhow::Result<()> {
        if self.open.len() >= MAX_DEPTH {
            return Err(location.error(format!("nested more than {MAX_DEPTH} levels deep")));
        }
        let node = Node { tag: merge_tag(tag, &location)?, ..Node::new(value, location) };
        node.charge()?;
        self.open.push(Collection { node, anchor, key: None, merged: Vec::new() });
        Ok(())
    }

    fn end(&mut self) -> anyhow::Result<()> {
        let Some(Collection { mut node, anchor, merged, .. }) = self.open.pop() else { return Ok(()) };
        for mut base in merged {
            let (Some(from), Some(to)) = (base.map_mut(), node.map_mut()) else {
                return Err(base.error("`<<` needs a mapping or a list of mappings"));
            };
            for (key, value) in std::mem::take(from) {
                to.entry(key).or_insert(value);
            }
        }
        self.add(node, anchor)
    }

    /// Counts a copy of `node` against the limits.
    fn charge(&self, node: &Node, location: &Location) -> anyhow::Result<()> {
        let (bytes, depth) = node.measure();
        if self.open.len() + depth > MAX_DEPTH {
            return Err(location.error(format!("nested more than {MAX_DEPTH} levels deep")));
        }
        location.charge(bytes)
    }

    fn add(&mut self, mut node: Node, anchor: usize) -> anyhow::Result<()> {
        if anchor != 0 {
            self.charge(&node, &node.location)?;
            self.anchors.insert(anchor, node.clone());
        }
        let Some(parent) = self.open.last_mut() else {
            self.documents.push(node);
            return Ok(());
        };
        match (&mut parent.node.value, parent.key.take()) {
            (Value::List(items), _) => items.push(node),
            (Value::Map(map), Some(key)) => {
                node.location = key.location.clone();
                match key.text("").ok_or_else(|| key.error("a key must be a string"))? {
                    "<<" => match node.value {
                        Value::List(items) => parent.merged.extend(items),
                        _ => parent.merged.push(node),
                    },
                    name => {
                        if let Some(first) = map.insert(name.to_owned(), node) {
                            return Err(
                                key.error(format!("`{name}` is already defined at line {}", first.location.line))
                            );
                        }
                    }
                }
            }
            _ => parent.key = Some(node),
        }
        Ok(())
    }
}

fn merge_tag(tag: Option<&parser::Tag>, location: &Location) -> anyhow::Result<Tag> {
    match tag.filter(|tag| !tag.is_yaml_core_schema()).map(parser::Tag::original).as_deref() {
        None => Ok(Tag::Merge),
        Some("!reset") => Ok(Tag::Reset),
        Some("!override") => Ok(Tag::Override),
        Some(other) => Err(location.error(format!("unknown tag `{other}`: quote a value that starts with `!`"))),
    }
}

/// Resolves an unquoted scalar as Docker Compose does: `010` is 8, and `1.10` is 1.1.
fn plain(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => Value::Literal(text.to_ascii_lowercase()),
        _ => number(text).map_or_else(|| Value::Text(text.to_owned()), Value::Literal),
    }
}

fn number(text: &str) -> Option<String> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let (sign, digits) = (if text.starts_with('-') { "-" } else { "" }, unsigned.replace('_', ""));
    let prefixed = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)].into_iter().find_map(|(prefix, radix)| {
        u64::from_str_radix(digits.strip_prefix(prefix).filter(|rest| !rest.starts_with('+'))?, radix).ok()
    });
    // Numbers that a float would round keep their text.
    let float = || digits.parse::<f64>().ok().filter(|float| *float < 1e15).map(|float| float.to_string());
    Some(format!("{sign}{}", prefixed.map(|integer| integer.to_string()).or_else(float)?))
}
