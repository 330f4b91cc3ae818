//! Static types, and the rules for combining them.

pub(crate) mod schema;

use std::fmt;
use std::sync::Arc;

use self::schema::SchemaType;

pub(crate) const DURATION_NAME: &str = "google.protobuf.Duration";
pub(crate) const TIMESTAMP_NAME: &str = "google.protobuf.Timestamp";
/// The initializer of an apply configuration, and the prefix of the initializers of its fields.
pub(crate) const APPLY_CONFIGURATION_NAME: &str = "Object";
pub(crate) const JSON_PATCH_NAME: &str = "JSONPatch";

/// The static type of an expression. `Display` gives CEL's notation, such as `list(string)`.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Type {
    /// Known only at run time.
    Dyn,
    /// `null_type`
    Null,
    /// `bool`
    Bool,
    /// `int`
    Int,
    /// `uint`
    Uint,
    /// `double`
    Double,
    /// `string`
    String,
    /// `bytes`
    Bytes,
    /// `google.protobuf.Duration`
    Duration,
    /// `google.protobuf.Timestamp`
    Timestamp,
    /// `list(T)`
    List(Arc<Type>),
    /// `map(K, V)`
    Map(Arc<(Type, Type)>),
    /// `optional_type(T)`
    Optional(Arc<Type>),
    /// The type of a value that denotes a type, such as `int` or `type(x)`.
    Meta(Arc<Type>),
    /// An object of a schema.
    Object(Arc<ObjectType>),
    /// The result of an initializer: `Object`, `Object.spec` or `JSONPatch`.
    Initializer(Arc<String>),
    /// A type of a library.
    Opaque(Opaque),
    /// The element type of `[]`, which the context determines. It is never part of a program's output type.
    Unconstrained,
    /// The type of an expression that has an error. It is compatible with every type, so errors do not cascade.
    Error,
}

/// The types that libraries define.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`name` gives the CEL name of each variant")]
pub enum Opaque {
    Authorizer,
    Cidr,
    Decision,
    Format,
    GroupCheck,
    Ip,
    PathCheck,
    Quantity,
    ResourceCheck,
    Semver,
    Url,
    Variables,
}

impl Opaque {
    /// Returns the type's name in CEL.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Authorizer => "kubernetes.authorization.Authorizer",
            Self::Cidr => "net.CIDR",
            Self::Decision => "kubernetes.authorization.Decision",
            Self::Format => "kubernetes.NamedFormat",
            Self::GroupCheck => "kubernetes.authorization.GroupCheck",
            Self::Ip => "net.IP",
            Self::PathCheck => "kubernetes.authorization.PathCheck",
            Self::Quantity => "kubernetes.Quantity",
            Self::ResourceCheck => "kubernetes.authorization.ResourceCheck",
            Self::Semver => "kubernetes.Semver",
            Self::Url => "kubernetes.URL",
            Self::Variables => "kubernetes.variables",
        }
    }
}

/// An object with declared properties. Two object types are the same if they have the same path in their schema.
#[derive(Debug)]
pub struct ObjectType {
    name: Box<str>,
    /// Sorted by name.
    properties: Box<[(Box<str>, SchemaType)]>,
}

impl ObjectType {
    pub(crate) fn new(name: &str, mut properties: Vec<(Box<str>, SchemaType)>) -> Self {
        properties.sort_by(|left, right| left.0.cmp(&right.0));
        Self { name: name.into(), properties: properties.into() }
    }

    pub(crate) fn property(&self, name: &str) -> Option<&SchemaType> {
        let index = self.properties.binary_search_by(|(other, _)| (**other).cmp(name)).ok()?;
        Some(&self.properties[index].1)
    }
}

impl PartialEq for ObjectType {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Type {
    /// The type of `Object{...}`, which an apply configuration must have.
    #[must_use]
    pub fn apply_configuration() -> Self {
        Self::Initializer(Arc::new(APPLY_CONFIGURATION_NAME.to_owned()))
    }

    /// The type `list(JSONPatch)`, which a JSON patch must have.
    #[must_use]
    pub fn json_patches() -> Self {
        Self::list(Self::Initializer(Arc::new(JSON_PATCH_NAME.to_owned())))
    }

    pub(crate) fn list(element: Self) -> Self {
        Self::List(Arc::new(element))
    }

    pub(crate) fn map(key: Self, value: Self) -> Self {
        Self::Map(Arc::new((key, value)))
    }

    pub(crate) fn optional(value: Self) -> Self {
        Self::Optional(Arc::new(value))
    }

    /// Whether a value of this type is accepted wherever a value is expected.
    pub(crate) fn is_wildcard(&self) -> bool {
        matches!(self, Self::Dyn | Self::Unconstrained | Self::Error)
    }

    /// Returns the more general of two compatible types.
    pub(crate) fn join(&self, other: &Self) -> Option<Self> {
        Some(match (self, other) {
            (Self::Unconstrained, known) | (known, Self::Unconstrained) => known.clone(),
            (Self::Dyn | Self::Error, _) | (_, Self::Dyn | Self::Error) => Self::Dyn,
            (Self::Null, nullable) | (nullable, Self::Null) if nullable.is_nullable() => nullable.clone(),
            (Self::List(left), Self::List(right)) => Self::list(left.join(right)?),
            (Self::Map(left), Self::Map(right)) => Self::map(left.0.join(&right.0)?, left.1.join(&right.1)?),
            (Self::Optional(left), Self::Optional(right)) => Self::optional(left.join(right)?),
            (Self::Meta(_), Self::Meta(_)) => self.clone(),
            _ if self == other => self.clone(),
            _ => return None,
        })
    }

    /// Whether both types may be in one list or map literal. Here, `dyn` matches only itself.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Unconstrained, _) | (_, Self::Unconstrained) | (Self::Meta(_), Self::Meta(_)) => true,
            (Self::List(left), Self::List(right)) | (Self::Optional(left), Self::Optional(right)) => {
                left.is_equivalent(right)
            }
            (Self::Map(left), Self::Map(right)) => left.0.is_equivalent(&right.0) && left.1.is_equivalent(&right.1),
            _ => self == other,
        }
    }

    pub(crate) fn is_nullable(&self) -> bool {
        matches!(
            self,
            Self::Duration
                | Self::Timestamp
                | Self::Optional(_)
                | Self::Object(_)
                | Self::Initializer(_)
                | Self::Opaque(_)
        )
    }

    /// Whether all values of the type have the same size.
    pub(crate) fn is_scalar(&self) -> bool {
        match self {
            Self::Optional(value) => value.is_scalar(),
            _ => matches!(self, Self::Bool | Self::Int | Self::Uint | Self::Double | Self::Duration | Self::Timestamp),
        }
    }

    /// Counts the type and its parameters.
    pub(crate) fn complexity(&self) -> usize {
        1 + match self {
            Self::List(inner) | Self::Optional(inner) | Self::Meta(inner) => inner.complexity(),
            Self::Map(entry) => entry.0.complexity() + entry.1.complexity(),
            _ => 0,
        }
    }

    /// Replaces with `dyn` each part for which `erase` is true.
    pub(crate) fn erased(&self, erase: fn(&Self) -> bool) -> Self {
        match self {
            _ if erase(self) => Self::Dyn,
            Self::List(element) => Self::list(element.erased(erase)),
            Self::Map(entry) => Self::map(entry.0.erased(erase), entry.1.erased(erase)),
            Self::Optional(value) => Self::optional(value.erased(erase)),
            _ => self.clone(),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Dyn | Self::Unconstrained => "dyn",
            Self::Null => "null",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Duration => "duration",
            Self::Timestamp => "timestamp",
            Self::List(element) => return write!(formatter, "list({element})"),
            Self::Map(entry) => return write!(formatter, "map({}, {})", entry.0, entry.1),
            Self::Optional(value) => return write!(formatter, "optional_type({value})"),
            Self::Meta(denoted) => return write!(formatter, "type({denoted})"),
            Self::Object(object) => &object.name,
            Self::Initializer(name) => name,
            Self::Opaque(opaque) => opaque.name(),
            Self::Error => "!error!",
        })
    }
}
