//! The entries of `metadata.managedFields`.

use serde_json::{Map, Value, json};

use super::{FieldSet, fields_v1};

/// The operation through which a manager acquired its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Server-side apply.
    Apply,
    /// Any other write.
    Update,
}

impl Operation {
    fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// The field manager, operation and time of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Author {
    /// Name of the manager.
    pub manager: String,
    /// Apply or Update.
    pub operation: Operation,
    /// Version of the object in the request, such as `apps/v1`.
    pub api_version: String,
    /// The subresource being written; empty for the main resource.
    pub subresource: String,
    /// Time of the write, to the second, formatted as in metadata.
    pub time: String,
}

/// Maximum number of Update entries. Older ones are merged.
const MAX_UPDATE_MANAGERS: usize = 10;
/// Manager name of the merged entries.
const ANCIENT_CHANGES: &str = "ancient-changes";
/// Maximum number of entries that a client may send.
const MAX_CLIENT_ENTRIES: usize = 1000;
/// Maximum length of a manager name.
const MAX_MANAGER_LEN: usize = 128;
/// Maximum length of a subresource name.
const MAX_SUBRESOURCE_LEN: usize = 256;

/// One managedFields entry.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) manager: String,
    pub(super) operation: Operation,
    pub(super) api_version: String,
    pub(super) subresource: String,
    pub(super) time: Option<String>,
    pub(super) fields: Fields,
}

/// A field set, either decoded or in its stored form.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Fields {
    /// As written by [`fields_v1::encode`].
    Raw(Map<String, Value>),
    /// Decoded.
    Set(FieldSet),
}

impl Entry {
    /// Whether this entry belongs to `author`. An Apply entry is shared across API versions.
    pub(super) fn belongs_to(&self, author: &Author) -> bool {
        self.manager == author.manager
            && self.operation == author.operation
            && self.subresource == author.subresource
            && (self.operation == Operation::Apply || self.api_version == author.api_version)
    }

    fn has_same_manager(&self, other: &Self) -> bool {
        self.manager == other.manager
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    pub(super) fn new(author: &Author, set: FieldSet) -> Self {
        Self {
            manager: author.manager.clone(),
            operation: author.operation,
            api_version: author.api_version.clone(),
            subresource: author.subresource.clone(),
            time: Some(author.time.clone()),
            fields: Fields::Set(set),
        }
    }

    /// Returns the field set. Stored fields that cannot be decoded are treated as unowned.
    pub(super) fn set(&self) -> FieldSet {
        match &self.fields {
            Fields::Set(set) => set.clone(),
            Fields::Raw(map) => fields_v1::decode_map(map).unwrap_or_default(),
        }
    }

    /// Removes the fields in `set`. Returns whether any remain.
    pub(super) fn subtract(&mut self, set: &FieldSet) -> bool {
        match &mut self.fields {
            Fields::Set(owned) => {
                *owned = owned.difference(set);
                !owned.is_empty()
            }
            Fields::Raw(map) => fields_v1::subtract(map, set),
        }
    }

    /// Formats the manager for conflict messages: `"kubectl" with subresource "scale" using apps/v1`.
    pub(super) fn describe(&self) -> String {
        let mut text = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            text = format!("{text} with subresource {:?}", self.subresource);
        }
        if self.operation == Operation::Update {
            text = format!("{text} using {}", self.api_version);
        }
        text
    }

    fn seconds(&self) -> i64 {
        let time = self.time.as_deref().and_then(|time| time.parse::<jiff::Timestamp>().ok());
        time.map_or(0, jiff::Timestamp::as_second)
    }

    fn encode(self) -> Value {
        let mut map = Map::with_capacity(7);
        map.insert("manager".to_owned(), self.manager.into());
        map.insert("operation".to_owned(), self.operation.as_str().into());
        map.insert("apiVersion".to_owned(), self.api_version.into());
        if let Some(time) = self.time {
            map.insert("time".to_owned(), time.into());
        }
        map.insert("fieldsType".to_owned(), "FieldsV1".into());
        let fields = match self.fields {
            Fields::Raw(map) => Value::Object(map),
            Fields::Set(set) => fields_v1::encode(&set),
        };
        map.insert("fieldsV1".to_owned(), fields);
        if !self.subresource.is_empty() {
            map.insert("subresource".to_owned(), self.subresource.into());
        }
        Value::Object(map)
    }
}

/// All managedFields entries of an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Managers {
    pub(super) entries: Vec<Entry>,
}

impl Managers {
    /// Loads entries stored by this server, without decoding their field sets.
    #[must_use]
    pub fn from_stored(managed_fields: Option<Value>) -> Self {
        let Some(Value::Array(entries)) = managed_fields else { return Self::default() };
        let entries = entries.into_iter().filter_map(|mut entry| {
            let raw = match entry.get_mut("fieldsV1").map(Value::take) {
                Some(Value::Object(raw)) => raw,
                _ => Map::new(),
            };
            parse_entry(&entry, Fields::Raw(raw)).ok()
        });
        Self { entries: entries.collect() }
    }

    /// Parses and validates entries sent by a client.
    pub fn parse(managed_fields: &Value) -> Result<Self, String> {
        let Value::Array(list) = managed_fields else { return Err("managedFields must be a list".to_owned()) };
        if list.len() > MAX_CLIENT_ENTRIES {
            return Err(format!("managedFields must not have more than {MAX_CLIENT_ENTRIES} entries"));
        }
        let mut managers = Self::default();
        for (index, entry) in list.iter().enumerate() {
            let set = match entry.get("fieldsV1") {
                None | Some(Value::Null) => FieldSet::default(),
                Some(fields) => fields_v1::decode(fields)?,
            };
            let entry =
                parse_entry(entry, Fields::Set(set)).map_err(|why| format!("managed fields entry #{index}: {why}"))?;
            // The last entry of a manager wins.
            managers.entries.retain(|other| !other.has_same_manager(&entry));
            managers.entries.push(entry);
        }
        Ok(managers)
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the value of `metadata.managedFields`, or `None` if there are no entries.
    #[must_use]
    pub fn encode(mut self) -> Option<Value> {
        if self.entries.is_empty() {
            return None;
        }
        self.entries.sort_by(|left, right| {
            (left.operation, left.seconds(), &left.manager, &left.api_version, &left.subresource).cmp(&(
                right.operation,
                right.seconds(),
                &right.manager,
                &right.api_version,
                &right.subresource,
            ))
        });
        Some(Value::Array(self.entries.into_iter().map(Entry::encode).collect()))
    }

    /// Returns the fields that a manager owns.
    #[must_use]
    pub fn owned_fields(&self, manager: &str, operation: Operation, subresource: &str) -> Option<FieldSet> {
        let matches = |entry: &&Entry| {
            entry.manager == manager && entry.operation == operation && entry.subresource == subresource
        };
        self.entries.iter().find(matches).map(Entry::set)
    }

    /// Merges the oldest Update entries of each API version until at most `MAX_UPDATE_MANAGERS` remain.
    pub(super) fn cap_updates(&mut self) {
        let mut updates: Vec<Entry> =
            self.entries.extract_if(.., |entry| entry.operation == Operation::Update).collect();
        if updates.len() <= MAX_UPDATE_MANAGERS {
            self.entries.append(&mut updates);
            return;
        }
        updates.sort_by(|left, right| {
            (left.seconds(), &left.manager, &left.api_version, &left.subresource).cmp(&(
                right.seconds(),
                &right.manager,
                &right.api_version,
                &right.subresource,
            ))
        });
        let mut at = 1;
        while updates.len() > MAX_UPDATE_MANAGERS && at < updates.len() {
            let version = updates[at].api_version.clone();
            let ancient = |entry: &Entry| entry.manager == ANCIENT_CHANGES && entry.api_version == version;
            let bucket = updates.iter().position(ancient).filter(|&bucket| bucket != at);
            let bucket = bucket.or_else(|| updates[..at].iter().position(|entry| entry.api_version == version));
            let Some(bucket) = bucket else {
                at += 1;
                continue;
            };
            let merged = updates.remove(at);
            let bucket = &mut updates[if bucket > at { bucket - 1 } else { bucket }];
            bucket.fields = Fields::Set(bucket.set().union(&merged.set()));
            ANCIENT_CHANGES.clone_into(&mut bucket.manager);
            bucket.subresource.clear();
            bucket.time = merged.time;
        }
        self.entries.append(&mut updates);
    }
}

/// Parses and validates everything in an entry except its field set.
fn parse_entry(entry: &Value, fields: Fields) -> Result<Entry, String> {
    let text = |name: &str| match entry.get(name) {
        None | Some(Value::Null) => Ok(String::new()),
        Some(Value::String(text)) => Ok(text.clone()),
        Some(_) => Err(format!("{name} must be a string")),
    };
    let operation = match text("operation")?.as_str() {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        other => return Err(format!("invalid operation: {other:?}")),
    };
    match text("fieldsType")?.as_str() {
        "FieldsV1" => {}
        "" => return Err("missing fieldsType".to_owned()),
        other => return Err(format!("invalid fieldsType: {other:?}")),
    }
    let (manager, subresource) = (text("manager")?, text("subresource")?);
    if manager.len() > MAX_MANAGER_LEN || manager.chars().any(char::is_control) {
        return Err("invalid manager".to_owned());
    }
    if subresource.len() > MAX_SUBRESOURCE_LEN {
        return Err("subresource is too long".to_owned());
    }
    let time = text("time")?;
    if !time.is_empty() && time.parse::<jiff::Timestamp>().is_err() {
        return Err(format!("invalid time: {time:?}"));
    }
    let time = Some(time).filter(|time| !time.is_empty());
    Ok(Entry { manager, operation, api_version: text("apiVersion")?, subresource, time, fields })
}

impl Managers {
    /// Whether two values of `metadata.managedFields` are equal, ignoring timestamps.
    #[must_use]
    pub fn equal_ignoring_time(left: Option<&Value>, right: Option<&Value>) -> bool {
        let [left, right] = [left, right].map(|list| list.and_then(Value::as_array).map_or(&[][..], Vec::as_slice));
        let fields = ["manager", "operation", "apiVersion", "subresource", "fieldsV1"];
        // The order depends on the timestamps. No two entries of a list are equal.
        let has_equal =
            |entry: &Value| right.iter().any(|other| fields.iter().all(|field| entry[field] == other[field]));
        left.len() == right.len() && left.iter().all(has_equal)
    }

    /// Whether a client asks to clear managedFields: an empty list, or a single empty entry.
    #[must_use]
    pub fn is_reset(managed_fields: &Value) -> bool {
        match managed_fields.as_array().map(Vec::as_slice) {
            Some([]) => true,
            Some([only]) => *only == json!({}),
            _ => false,
        }
    }
}
