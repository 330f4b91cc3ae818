//! The marker table: list types, merge strategies, Go type names and defaults of fields.
//!
//! Source: field markers and struct tags of Kubernetes v1.36, in the compact form that `markers.txt` explains.

use std::borrow::Cow;
use std::collections::HashMap;

const TABLE: &str = include_str!("markers.txt");

/// The markers and struct tags of a field, such as `+listType` and `patchStrategy`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Markers {
    /// The list type for server-side apply.
    pub list: ListKind,
    /// The map or struct type for server-side apply.
    pub map: MapKind,
    /// Strategic merge merges the list instead of replacing it.
    pub merge: bool,
    /// The key by which strategic merge matches list items.
    pub merge_key: Option<Cow<'static, str>>,
    /// Strategic merge may drop the keys that a `$retainKeys` directive does not name.
    pub retain_keys: bool,
    /// Strategic merge replaces the object as a whole.
    pub replace: bool,
    /// Go's name of the type, where it does not follow from the schema: `v1.RestartPolicy`.
    pub go: Option<&'static str>,
    /// The OpenAPI default, as JSON.
    pub default: Option<Cow<'static, str>>,
}

/// The server-side apply topology of a list (`x-kubernetes-list-type`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListKind {
    /// Nothing is declared: atomic in effect.
    #[default]
    Undeclared,
    /// One value, owned as a whole.
    Atomic,
    /// Unique scalars.
    Set,
    /// Objects identified by these key fields.
    Map(Box<[Cow<'static, str>]>),
}

/// The server-side apply topology of a map or struct (`x-kubernetes-map-type`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MapKind {
    /// Nothing is declared: granular in effect.
    #[default]
    Undeclared,
    /// Each entry is owned separately.
    Granular,
    /// One value, owned as a whole.
    Atomic,
}

/// Markers by definition name (`io.k8s.api.core.v1.PodSpec`), then by field; an empty field name stands for the type
/// itself.
pub(crate) struct Table(HashMap<(&'static str, &'static str), HashMap<&'static str, Markers>>);

impl Table {
    pub(crate) fn read() -> Self {
        let mut table: HashMap<_, HashMap<_, _>> = HashMap::with_capacity(512);
        let mut package = "";
        for line in TABLE.lines().filter(|line| !line.starts_with('#')) {
            if let Some(name) = line.strip_prefix('@') {
                package = name;
                continue;
            }
            let mut words = line.split(' ');
            let (name, field) = words.next().map_or(("", ""), |path| path.split_once('.').unwrap_or((path, "")));
            let markers = words.fold(Markers::default(), |mut markers, word| {
                markers.add(word, field.is_empty());
                markers
            });
            table.entry((package, name)).or_default().insert(field, markers);
        }
        Self(table)
    }

    /// Returns the markers of one definition's fields.
    pub(crate) fn get<'a>(&'a self, definition: &'a str) -> Option<&'a HashMap<&'static str, Markers>> {
        let (package, name) = definition.rsplit_once('.')?;
        self.0.get(&(package, name))
    }
}

impl Markers {
    fn add(&mut self, word: &'static str, of_type: bool) {
        let (word, value) = word.split_once('=').map_or((word, None), |(word, value)| (word, Some(value)));
        match (word, value) {
            ("atomic", _) if of_type => self.map = MapKind::Atomic,
            ("granular", _) => self.map = MapKind::Granular,
            // The builder resolves whether the field is a list or a map.
            ("atomic", _) => self.list = ListKind::Atomic,
            ("set", _) => self.list = ListKind::Set,
            ("map", Some(keys)) => self.list = ListKind::Map(keys.split(',').map(Cow::Borrowed).collect()),
            ("merge", key) => {
                self.merge = true;
                self.merge_key = key.map(Cow::Borrowed);
            }
            ("retainKeys", _) => self.retain_keys = true,
            ("replace", _) => self.replace = true,
            ("go", go) => self.go = go,
            ("default", default) => self.default = default.map(Cow::Borrowed),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_well_formed() {
        for line in TABLE.lines().filter(|line| !line.starts_with(['#', '@'])) {
            let mut words = line.split(' ');
            assert!(words.next().is_some_and(|path| path.chars().next().is_some_and(char::is_uppercase)), "{line}");
            for word in words {
                let mut markers = Markers::default();
                markers.add(word, false);
                assert_ne!(markers, Markers::default(), "{line}");
            }
        }
    }

    #[test]
    fn apply_keys_and_merge_keys_may_differ() {
        let table = Table::read();
        let ports = &table.get("io.k8s.api.core.v1.ServiceSpec").unwrap()["ports"];
        assert_eq!(ports.merge_key.as_deref(), Some("port"));
        assert_eq!(ports.list, ListKind::Map(["port".into(), "protocol".into()].into()));
    }
}
