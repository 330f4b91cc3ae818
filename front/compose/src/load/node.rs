//! A YAML tree in which every node knows its file and line.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::json;

use super::budget::Budget;
use super::units;

/// Size limit for a Compose file or an environment file.
const MAX_FILE_BYTES: usize = 4 << 20;
/// Length limit for the source line in a message.
const MAX_EXCERPT_CHARS: usize = 160;

/// The text of an input file.
#[derive(Debug)]
pub(crate) struct Source {
    pub(super) name: String,
    pub(super) text: String,
    pub(super) budget: Budget,
}

impl Source {
    pub(super) fn open(path: &Path, budget: &Budget) -> anyhow::Result<Arc<Self>> {
        let file = std::fs::File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        Self::read(&path.display().to_string(), file, budget)
    }

    /// Reads standard input, which may be needed once for the project's name and again for its services.
    pub(super) fn stdin(budget: &Budget) -> anyhow::Result<Arc<Self>> {
        static TEXT: OnceLock<String> = OnceLock::new();
        let source = match TEXT.get() {
            Some(text) => Self::read("<stdin>", text.as_bytes(), budget)?,
            None => Self::read("<stdin>", std::io::stdin(), budget)?,
        };
        TEXT.get_or_init(|| source.text.clone());
        Ok(source)
    }

    /// Reads UTF-8, or UTF-16 with a byte order mark, and converts line ends to LF.
    pub(super) fn read(name: &str, reader: impl Read, budget: &Budget) -> anyhow::Result<Arc<Self>> {
        let mut bytes = Vec::new();
        reader
            .take(MAX_FILE_BYTES as u64 + 1)
            .read_to_end(&mut bytes)
            .with_context(|| format!("cannot read {name}"))?;
        ensure!(bytes.len() <= MAX_FILE_BYTES, "{name} is larger than {} MiB", MAX_FILE_BYTES >> 20);
        let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
            let units: Vec<u16> = bytes.as_chunks().0.iter().map(|pair| unit(*pair)).collect();
            String::from_utf16(&units).with_context(|| format!("{name} is not valid UTF-16"))
        };
        let text = match bytes.as_slice() {
            [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
            [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
            bytes => match std::str::from_utf8(bytes) {
                Ok(text) => text.to_owned(),
                Err(error) => {
                    let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
                    bail!("{name}:{line}: invalid UTF-8: save the file as UTF-8")
                }
            },
        };
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        let source = Arc::new(Self { name: name.to_owned(), text, budget: budget.clone() });
        Location { source: Arc::clone(&source), line: 1 }.charge(source.text.len())?;
        Ok(source)
    }
}

/// A line of a file, counted from 1. A stored project has no lines, and so has 0.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub(super) source: Arc<Source>,
    pub(super) line: usize,
}

impl Location {
    /// Prefixes a message with file and line.
    pub(crate) fn describe(&self, message: impl Display) -> String {
        match self.line {
            0 => format!("{}: {message}", self.source.name),
            line => format!("{}:{line}: {message}", self.source.name),
        }
    }

    /// Returns an error with file, line and the line's text.
    pub(crate) fn error(&self, message: impl Display) -> anyhow::Error {
        let line = self.source.text.lines().nth(self.line.saturating_sub(1)).unwrap_or_default().trim();
        let excerpt: String = line.chars().filter(|c| !c.is_control()).take(MAX_EXCERPT_CHARS).collect();
        let separator = if excerpt.is_empty() { "" } else { "\n    " };
        anyhow!("{}{separator}{excerpt}", self.describe(message))
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    Null,
    Text(String),
    /// An unquoted number in decimal form, or a boolean.
    Literal(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

/// How a node combines with the same node of an earlier file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tag {
    Merge,
    Reset,
    Override,
}

/// A value and its location. The location of a mapping's value is that of its key.
///
/// The accessors take a dotted path, or `""` for the node itself. They treat a null or mistyped value as absent:
/// `validate` has checked the types.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) value: Value,
    pub(crate) location: Location,
    pub(super) tag: Tag,
    /// The string from which the value was interpolated, if it refers to a variable.
    pub(super) template: Option<Arc<str>>,
}

impl Node {
    pub(super) fn new(value: Value, location: Location) -> Self {
        Self { value, location, tag: Tag::Merge, template: None }
    }

    /// Returns a new node at the same location.
    pub(super) fn with(&self, value: Value) -> Self {
        Self::new(value, self.location.clone())
    }

    /// Returns a null node at the same location.
    pub(crate) fn location_only(&self) -> Self {
        self.with(Value::Null)
    }

    pub(super) fn with_text(&self, text: impl Into<String>) -> Self {
        self.with(Value::Text(text.into()))
    }

    /// Returns a mapping of strings at the same location. Empty strings are left out.
    pub(super) fn with_fields(&self, fields: &[(&str, &str)]) -> Self {
        let fields = fields.iter().filter(|(_, text)| !text.is_empty());
        self.with(Value::Map(fields.map(|(key, text)| ((*key).to_owned(), self.with_text(*text))).collect()))
    }

    pub(crate) fn error(&self, message: impl Display) -> anyhow::Error {
        self.location.error(message)
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Self> {
        let mut node = self;
        for key in path.split('.').filter(|key| !key.is_empty()) {
            node = node.child(key)?;
        }
        (!matches!(node.value, Value::Null)).then_some(node)
    }

    /// Returns the value of a key, even if it is null or the key has dots.
    pub(crate) fn child(&self, key: &str) -> Option<&Self> {
        if let Value::Map(map) = &self.value { map.get(key) } else { None }
    }

    pub(super) fn map_mut(&mut self) -> Option<&mut BTreeMap<String, Self>> {
        if let Value::Map(map) = &mut self.value { Some(map) } else { None }
    }

    pub(super) fn child_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.map_mut()?.get_mut(key)
    }

    /// Returns the elements of a list or the values of a mapping.
    pub(super) fn children_mut(&mut self) -> Vec<&mut Self> {
        match &mut self.value {
            Value::List(items) => items.iter_mut().collect(),
            Value::Map(map) => map.values_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// Sets a key. A null node becomes a mapping.
    pub(super) fn insert(&mut self, key: &str, node: Self) {
        if matches!(self.value, Value::Null) {
            self.value = Value::Map(BTreeMap::new());
        }
        if let Some(map) = self.map_mut() {
            map.insert(key.to_owned(), node);
        }
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Self> {
        self.map_mut()?.remove(key)
    }

    pub(crate) fn text(&self, path: &str) -> Option<&str> {
        match &self.get(path)?.value {
            Value::Text(text) | Value::Literal(text) => Some(text),
            _ => None,
        }
    }

    /// Returns a required string.
    pub(crate) fn require(&self, key: &str) -> anyhow::Result<&str> {
        self.text(key).filter(|text| !text.is_empty()).ok_or_else(|| self.error(format!("`{key}` is required")))
    }

    pub(crate) fn boolean(&self, path: &str) -> Option<bool> {
        units::boolean(self.text(path)?)
    }

    pub(crate) fn flag(&self, path: &str) -> bool {
        self.boolean(path) == Some(true)
    }

    pub(crate) fn count(&self, path: &str) -> Option<u64> {
        self.text(path)?.parse().ok()
    }

    pub(crate) fn bytes(&self, path: &str) -> Option<u64> {
        units::bytes(self.text(path)?)
    }

    /// Returns a duration, rounded up to seconds.
    pub(crate) fn seconds(&self, path: &str) -> Option<u64> {
        units::seconds(self.text(path)?)
    }

    /// Returns file permissions: a number, or a string of octal digits.
    pub(crate) fn mode(&self, path: &str) -> Option<u32> {
        match &self.get(path)?.value {
            Value::Literal(text) => text.parse().ok(),
            Value::Text(text) => u32::from_str_radix(text.trim_start_matches("0o"), 8).ok(),
            _ => None,
        }
    }

    pub(crate) fn items(&self, path: &str) -> &[Self] {
        match self.get(path).map(|node| &node.value) {
            Some(Value::List(items)) => items,
            _ => &[],
        }
    }

    pub(crate) fn texts(&self, path: &str) -> Vec<&str> {
        self.items(path).iter().filter_map(|item| item.text("")).collect()
    }

    pub(crate) fn entries(&self, path: &str) -> Vec<(&str, &Self)> {
        match self.get(path).map(|node| &node.value) {
            Some(Value::Map(map)) => map.iter().map(|(key, node)| (key.as_str(), node)).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the entries of a mapping of strings, without the null ones.
    pub(crate) fn pairs(&self, path: &str) -> BTreeMap<String, String> {
        let pair = |(key, node): (&str, &Self)| Some((key.to_owned(), node.text("")?.to_owned()));
        self.entries(path).into_iter().filter_map(pair).collect()
    }

    pub(crate) fn to_json(&self) -> serde_json::Value {
        match &self.value {
            Value::Null => serde_json::Value::Null,
            Value::Text(text) => json!(text),
            Value::Literal(text) => serde_json::from_str(text).unwrap_or_else(|_| json!(text)),
            Value::List(items) => items.iter().map(Self::to_json).collect(),
            Value::Map(map) => map.iter().map(|(key, node)| (key.clone(), node.to_json())).collect(),
        }
    }
}
