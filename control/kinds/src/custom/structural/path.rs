//! Field paths that are built on the stack and formatted only for errors.

use std::fmt;

/// Longer keys are cut short, because many errors can repeat the same key.
const MAX_KEY_CHARS: usize = 512;

#[derive(Clone, Copy)]
pub(crate) enum Path<'a> {
    /// A formatted prefix, which may be empty.
    Root(&'a str),
    /// `parent.name`
    Field(&'a Path<'a>, &'a str),
    /// `parent[key]`
    Key(&'a Path<'a>, &'a str),
    /// `parent[0]`
    Index(&'a Path<'a>, usize),
    /// `parent.properties[name]`, in a schema.
    Property(&'a Path<'a>, &'a str),
}

impl<'a> Path<'a> {
    pub(crate) const ROOT: Path<'static> = Path::Root("");

    pub(crate) fn field(&'a self, name: &'a str) -> Self {
        Self::Field(self, name)
    }

    pub(crate) fn key(&'a self, key: &'a str) -> Self {
        Self::Key(self, key)
    }

    pub(crate) fn index(&'a self, index: usize) -> Self {
        Self::Index(self, index)
    }

    pub(crate) fn property(&'a self, name: &'a str) -> Self {
        Self::Property(self, name)
    }

    pub(crate) fn is_root(&self) -> bool {
        matches!(self, Self::Root(""))
    }

    /// Returns the path as the field of an error, where upstream calls the root `<nil>`.
    pub(crate) fn field_name(&self) -> String {
        if self.is_root() { "<nil>".to_owned() } else { self.to_string() }
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(text) => f.write_str(text),
            Self::Field(parent, name) if parent.is_root() => write!(f, "{name:.MAX_KEY_CHARS$}"),
            Self::Field(parent, name) => write!(f, "{parent}.{name:.MAX_KEY_CHARS$}"),
            Self::Key(parent, key) => write!(f, "{parent}[{key:.MAX_KEY_CHARS$}]"),
            Self::Index(parent, index) => write!(f, "{parent}[{index}]"),
            Self::Property(parent, name) => write!(f, "{parent}.properties[{name:.MAX_KEY_CHARS$}]"),
        }
    }
}

impl From<Path<'_>> for String {
    fn from(path: Path<'_>) -> Self {
        path.field_name()
    }
}
