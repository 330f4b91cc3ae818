//! Run-time values. Strings, lists and maps of the input are borrowed, and converted one level at a time.

mod collections;
mod compare;
pub(crate) mod duration;
pub(crate) mod json;
mod meter;
mod opaque;
mod text;
mod timestamp;

use std::cmp::Ordering;
use std::net::IpAddr;
use std::ops::Deref;
use std::rc::Rc;

pub(crate) use collections::{Key, List, Map, integer};
pub(crate) use compare::{concatenate, contains, equal, order};
pub use meter::Budget;
pub(crate) use meter::Meter;
pub(crate) use opaque::{Access, Cidr, NamedFormat, Quantity, Url};
pub(crate) use text::to_text;
pub(crate) use timestamp::Timestamp;

use crate::authorizer::Decision;
use crate::types::{DURATION_NAME, Opaque, TIMESTAMP_NAME};

/// The limit on the nesting of the values that an expression builds, which are compared and dropped recursively.
const MAX_NESTING: u8 = 64;

pub(crate) type Outcome<'a> = Result<Value<'a>, Fault>;

#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// An error that `&&`, `||`, `all` and `exists` ignore if another operand decides the result.
    Error(String),
    /// Like `Error`: the arguments of a call have the wrong types.
    NoOverload,
    /// Ends the evaluation.
    Limit,
}

impl From<String> for Fault {
    fn from(message: String) -> Self {
        Self::Error(message)
    }
}

impl From<&str> for Fault {
    fn from(message: &str) -> Self {
        Self::Error(message.to_owned())
    }
}

#[derive(Clone)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Rc<[u8]>),
    /// In nanoseconds.
    Duration(i64),
    Timestamp(Timestamp),
    List(List<'a>),
    /// A map, an object of a schema, or the result of an initializer.
    Map(Map<'a>),
    Optional(Option<Rc<Value<'a>>>),
    /// A type, by its name.
    Type(&'a str),
    Quantity(Rc<Quantity>),
    Ip(IpAddr),
    Cidr(Cidr),
    Url(Rc<Url>),
    Semver(Rc<semver::Version>),
    Format(&'static NamedFormat),
    Access(Rc<Access<'a>>),
    Decision(Rc<Decision>),
    /// The name `variables`.
    LazyVariables,
}

impl<'a> Value<'a> {
    pub(crate) fn borrowed(text: &'a str) -> Self {
        Self::String(Text::Borrowed(text))
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::Int(i64::try_from(count).unwrap_or(i64::MAX))
    }

    pub(crate) fn optional(value: Option<Self>, meter: &mut Meter) -> Outcome<'a> {
        let Some(value) = value else { return Ok(Self::Optional(None)) };
        enclosing_depth([&value])?;
        meter.allocate_values(2)?;
        Ok(Self::Optional(Some(Rc::new(value))))
    }

    pub(crate) fn type_name(&self) -> &'a str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => DURATION_NAME,
            Self::Timestamp(_) => TIMESTAMP_NAME,
            Self::List(_) => "list",
            Self::Map(map) => map.initializer().unwrap_or("map"),
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Quantity(_) => Opaque::Quantity.name(),
            Self::Ip(_) => Opaque::Ip.name(),
            Self::Cidr(_) => Opaque::Cidr.name(),
            Self::Url(_) => Opaque::Url.name(),
            Self::Semver(_) => Opaque::Semver.name(),
            Self::Format(_) => Opaque::Format.name(),
            Self::Access(access) => access.stage.name(),
            Self::Decision(_) => Opaque::Decision.name(),
            Self::LazyVariables => Opaque::Variables.name(),
        }
    }

    /// Returns the result of `size()`.
    pub(crate) fn size(&self) -> Option<usize> {
        match self {
            Self::String(text) => Some(text.chars().count()),
            Self::Bytes(bytes) => Some(bytes.len()),
            Self::List(list) => Some(list.len()),
            Self::Map(map) => Some(map.len()),
            _ => None,
        }
    }

    /// Returns the number of bytes that a function may have to read, not counting elements.
    pub(crate) fn text_length(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::Optional(Some(value)) => value.text_length(),
            Self::Url(url) => url.text.len(),
            Self::Semver(version) => version.pre.len(),
            _ => 0,
        }
    }

    fn depth(&self) -> u8 {
        match self {
            Self::List(list) => list.depth(),
            Self::Map(map) => map.depth(),
            Self::Optional(Some(value)) => 1 + value.depth(),
            _ => 0,
        }
    }
}

/// Returns the nesting depth of a new container with the given elements.
fn enclosing_depth<'v, 'a: 'v>(elements: impl IntoIterator<Item = &'v Value<'a>>) -> Result<u8, Fault> {
    match elements.into_iter().map(Value::depth).max().unwrap_or(0) {
        MAX_NESTING.. => Err(format!("value is nested more than {MAX_NESTING} levels deep").into()),
        depth => Ok(depth + 1),
    }
}

#[derive(Clone)]
pub(crate) enum Text<'a> {
    Borrowed(&'a str),
    Shared(Rc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

impl PartialEq for Text<'_> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Text<'_> {}

impl PartialOrd for Text<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(other)
    }
}
