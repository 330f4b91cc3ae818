//! The compact form of a schema. Property names, patterns and plain leaves are shared within a schema.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use corten_cel::go_regex::{self, Regex};
use serde_json::{Map, Value, json};

use super::formats::Format;
use super::keywords::{Bounds, Keywords};
use super::rules::Rules;

/// The fields that every resource has, whatever its schema says.
pub(super) const META_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

pub(super) struct Node {
    pub(super) ty: Type,
    pub(super) list: ListType,
    pub(super) nullable: bool,
    pub(super) preserve_unknown: bool,
    pub(super) embedded: bool,
    pub(super) is_root: bool,
    /// `additionalProperties`, if it is a boolean.
    pub(super) allows_additional: Option<bool>,
    pub(super) contains: Contains,
    /// Sorted by name.
    pub(super) properties: Box<[(Arc<str>, Arc<Node>)]>,
    pub(super) required: Box<[Arc<str>]>,
    pub(super) additional: Option<Arc<Node>>,
    pub(super) items: Option<Arc<Node>>,
    /// Keywords that few nodes have.
    pub(super) extra: Option<Box<Extra>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Type {
    Any,
    IntOrString,
    String,
    Integer,
    Number,
    Boolean,
    Array,
    Object,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListType {
    Atomic,
    Set,
    Map,
}

/// The features of a node and its descendants, so that a pass can skip subtrees.
#[derive(Clone, Copy)]
pub(super) struct Contains {
    pub(super) defaults: bool,
    pub(super) rules: bool,
    pub(super) unique_lists: bool,
    pub(super) embedded: bool,
}

#[derive(Default)]
pub(super) struct Extra {
    /// The default and the length of its JSON text.
    pub(super) default: Option<Box<(Value, usize)>>,
    /// The format and its name as written.
    pub(super) format: Option<(Format, Arc<str>)>,
    pub(super) pattern: Option<Arc<Pattern>>,
    pub(super) values: Box<[Value]>,
    pub(super) bounds: Option<Box<Bounds>>,
    pub(super) list_keys: Box<[Arc<str>]>,
    pub(super) junctors: Option<Box<Junctors>>,
    pub(super) rules: Option<Box<Rules>>,
}

pub(super) struct Junctors {
    pub(super) all_of: Box<[Arc<Node>]>,
    pub(super) any_of: Box<[Arc<Node>]>,
    pub(super) one_of: Box<[Arc<Node>]>,
    pub(super) not: Option<Arc<Node>>,
}

pub(super) struct Pattern {
    pub(super) source: Box<str>,
    compiled: OnceLock<Result<Regex, String>>,
}

impl Pattern {
    pub(super) fn regex(&self) -> &Result<Regex, String> {
        self.compiled.get_or_init(|| go_regex::compile(&self.source))
    }
}

impl Type {
    /// Returns the value of the `type` keyword.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Any | Self::IntOrString => "",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::Array => "array",
            Self::Object => "object",
        }
    }

    fn of(keywords: &Keywords<'_>) -> Self {
        let named = [Self::String, Self::Object, Self::Array, Self::Integer, Self::Boolean, Self::Number];
        let declared = named.into_iter().find(|ty| ty.name() == keywords.ty).unwrap_or(Self::Any);
        if keywords.int_or_string { Self::IntOrString } else { declared }
    }
}

impl Node {
    pub(super) fn root(schema: &Value) -> Self {
        Self { is_root: true, ..Builder::default().node(schema) }
    }

    pub(super) fn is_resource(&self) -> bool {
        self.is_root || self.embedded
    }

    pub(super) fn property(&self, name: &str) -> Option<&Self> {
        let index = self.properties.binary_search_by(|(known, _)| (**known).cmp(name)).ok()?;
        Some(&self.properties[index].1)
    }

    /// Returns the schema of an object's field: a property, or else `additionalProperties`.
    pub(super) fn field(&self, name: &str) -> Option<&Self> {
        self.property(name).or(self.additional.as_deref())
    }

    pub(super) fn default(&self) -> Option<&(Value, usize)> {
        self.extra.as_ref()?.default.as_deref()
    }

    pub(super) fn bounds(&self) -> Option<&Bounds> {
        self.extra.as_ref()?.bounds.as_deref()
    }

    pub(super) fn rules(&self) -> Option<&Rules> {
        self.extra.as_ref()?.rules.as_deref()
    }

    pub(super) fn list_keys(&self) -> &[Arc<str>] {
        self.extra.as_ref().map_or(&[], |extra| &extra.list_keys)
    }

    /// Returns the schema with the keywords that determine its CEL type.
    pub(super) fn type_schema(&self) -> Value {
        let names = |names: &[Arc<str>]| (!names.is_empty()).then(|| json!(names));
        let flag = |is_set: bool| is_set.then_some(Value::Bool(true));
        let bounds = self.bounds().cloned().unwrap_or_default();
        let extra = self.extra.as_deref();
        let properties = self.properties.iter().map(|(name, node)| (name.to_string(), node.type_schema()));
        let additional = self.additional.as_deref().map(Self::type_schema);
        let list_type = match self.list {
            ListType::Atomic => None,
            ListType::Set => Some("set".into()),
            ListType::Map => Some("map".into()),
        };
        let keywords = [
            ("type", Some(self.ty.name()).filter(|name| !name.is_empty()).map(Value::from)),
            ("format", extra.and_then(|extra| extra.format.as_ref()).map(|(_, name)| json!(name))),
            ("enum", extra.filter(|extra| !extra.values.is_empty()).map(|extra| json!(extra.values))),
            ("default", self.default().map(|(value, _)| value.clone())),
            ("nullable", flag(self.nullable)),
            ("required", names(&self.required)),
            ("maxLength", bounds.length.max.map(Value::from)),
            ("maxItems", bounds.items.max.map(Value::from)),
            ("maxProperties", bounds.properties.max.map(Value::from)),
            ("properties", (!self.properties.is_empty()).then(|| Value::Object(properties.collect()))),
            ("additionalProperties", additional.or(self.allows_additional.map(Value::Bool))),
            ("items", self.items.as_deref().map(Self::type_schema)),
            ("x-kubernetes-int-or-string", flag(self.ty == Type::IntOrString)),
            ("x-kubernetes-preserve-unknown-fields", flag(self.preserve_unknown)),
            ("x-kubernetes-embedded-resource", flag(self.embedded)),
            ("x-kubernetes-list-type", list_type),
            ("x-kubernetes-list-map-keys", names(self.list_keys())),
        ];
        keywords.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect::<Map<_, _>>().into()
    }
}

#[derive(Default)]
struct Builder<'a> {
    names: HashSet<Arc<str>>,
    patterns: HashMap<&'a str, Arc<Pattern>>,
    /// Nodes that have only a type.
    leaves: [Option<Arc<Node>>; 8],
}

impl<'a> Builder<'a> {
    fn shared(&mut self, schema: &'a Value) -> Arc<Node> {
        let node = self.node(schema);
        let has_children = !node.properties.is_empty() || node.items.is_some() || node.additional.is_some();
        let has_flags = node.nullable || node.preserve_unknown || node.embedded || node.allows_additional.is_some();
        if has_children || has_flags || node.extra.is_some() || !node.required.is_empty() {
            return Arc::new(node);
        }
        self.leaves[node.ty as usize].get_or_insert_with(|| Arc::new(node)).clone()
    }

    fn node(&mut self, schema: &'a Value) -> Node {
        let keywords = Keywords::of(schema);
        let mut properties: Box<[_]> =
            keywords.each_property().map(|(name, schema)| (self.name(name), self.shared(schema))).collect();
        properties.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        let additional = keywords.additional_schema().map(|schema| self.shared(schema));
        let items = keywords.items.map(|schema| self.shared(schema));
        let list = match keywords.list_type.filter(|_| items.is_some()) {
            Some("set") => ListType::Set,
            Some("map") => ListType::Map,
            _ => ListType::Atomic,
        };
        let mut contains = Contains {
            defaults: keywords.default.is_some(),
            rules: !keywords.rules.is_empty(),
            unique_lists: list != ListType::Atomic,
            embedded: keywords.embedded,
        };
        for child in properties.iter().map(|(_, child)| child).chain(&additional).chain(&items) {
            contains.defaults |= child.contains.defaults;
            contains.rules |= child.contains.rules;
            contains.unique_lists |= child.contains.unique_lists;
            contains.embedded |= child.contains.embedded;
        }
        Node {
            ty: Type::of(&keywords),
            list,
            nullable: keywords.nullable,
            preserve_unknown: keywords.preserve_unknown == Some(true),
            embedded: keywords.embedded,
            is_root: false,
            allows_additional: keywords.additional.and_then(Value::as_bool),
            contains,
            properties,
            required: self.names(keywords.required),
            additional,
            items,
            extra: self.extra(&keywords),
        }
    }

    fn extra(&mut self, keywords: &Keywords<'a>) -> Option<Box<Extra>> {
        let format = matches!(keywords.ty, "" | "string").then_some(keywords.format).and_then(Format::named);
        let has_junctors = keywords.not.is_some() || keywords.alternatives().next().is_some();
        let extra = Extra {
            default: keywords.default.map(|value| Box::new((value.clone(), value.to_string().len()))),
            format: format.map(|format| (format, self.name(keywords.format))),
            pattern: (!keywords.pattern.is_empty()).then(|| {
                let new = || Arc::new(Pattern { source: keywords.pattern.into(), compiled: OnceLock::new() });
                self.patterns.entry(keywords.pattern).or_insert_with(new).clone()
            }),
            values: keywords.values.into(),
            bounds: (keywords.bounds != Bounds::default()).then(|| Box::new(keywords.bounds.clone())),
            list_keys: self.names(keywords.list_keys),
            junctors: has_junctors.then(|| {
                let mut all = |schemas: &'a [Value]| schemas.iter().map(|schema| self.shared(schema)).collect();
                let (all_of, any_of, one_of) = (all(keywords.all_of), all(keywords.any_of), all(keywords.one_of));
                Box::new(Junctors { all_of, any_of, one_of, not: keywords.not.map(|schema| self.shared(schema)) })
            }),
            rules: (!keywords.rules.is_empty()).then(|| Box::new(Rules::new(keywords.rules))),
        };
        let constrains = extra.format.is_some() || extra.pattern.is_some() || extra.bounds.is_some() || has_junctors;
        let has_lists = !extra.values.is_empty() || !extra.list_keys.is_empty();
        (constrains || has_lists || extra.default.is_some() || extra.rules.is_some()).then(|| Box::new(extra))
    }

    fn name(&mut self, name: &str) -> Arc<str> {
        self.names.get(name).cloned().unwrap_or_else(|| {
            let name = Arc::<str>::from(name);
            self.names.insert(name.clone());
            name
        })
    }

    fn names(&mut self, names: &[Value]) -> Box<[Arc<str>]> {
        names.iter().filter_map(Value::as_str).map(|name| self.name(name)).collect()
    }
}
