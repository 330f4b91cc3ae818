//! Changes to a loaded project. New nodes have the location of their parent, for messages.

use serde_json::Value as Json;

use super::Project;
use super::node::{Node, Value};

impl Project {
    /// Changes a service, whether it is selected or not.
    pub(crate) fn edit_service(&mut self, name: &str, edit: impl Fn(&mut Node)) {
        let selected = self.root.child_mut("services").and_then(|all| all.child_mut(name));
        selected.into_iter().chain(self.defined.get_mut(name)).for_each(edit);
    }

    /// Changes a selected service, but not its definition, which is what the project's model has.
    pub(crate) fn edit_selected(&mut self, name: &str, edit: impl FnOnce(&mut Node)) {
        if let Some(service) = self.root.child_mut("services").and_then(|all| all.child_mut(name)) {
            edit(service);
        }
    }

    /// Turns the entries of a service's `ports` that match into entries of `expose`. Returns their container ports.
    pub(crate) fn unpublish(&mut self, name: &str, matches: impl Fn(&Node) -> bool) -> Vec<String> {
        let describe = |port: &Node| Some(format!("{}/{}", port.text("target")?, port.text("protocol")?));
        let matching = self.defined[name].items("ports").iter().filter(|port| matches(port));
        let ports: Vec<String> = matching.filter_map(describe).collect();
        self.edit_service(name, |service| {
            let exposed = ports.iter().map(String::as_str).chain(service.texts("expose")).collect();
            service.set(&["expose"], &exposed);
            service.retain("ports", |port| !matches(port));
        });
        ports
    }
}

impl Node {
    /// Sets the value at a path of keys.
    pub(crate) fn set(&mut self, path: &[&str], value: &Json) {
        let Some((key, rest)) = path.split_first() else { return *self = self.with_json(value) };
        let mut child = self.remove(key).unwrap_or_else(|| self.location_only());
        child.set(rest, value);
        self.insert(key, child);
    }

    /// Returns whether the value comes from the options of a one-off container.
    pub(crate) fn is_override(&self) -> bool {
        self.location.source.name == super::OVERRIDES
    }

    /// Changes the elements of a list, and removes those for which `keep` returns false.
    pub(crate) fn retain(&mut self, key: &str, keep: impl FnMut(&mut Self) -> bool) {
        if let Some(Self { value: Value::List(items), .. }) = self.child_mut(key) {
            items.retain_mut(keep);
        }
    }

    pub(super) fn with_json(&self, value: &Json) -> Self {
        self.with(match value {
            Json::Null => Value::Null,
            Json::String(text) => Value::Text(text.clone()),
            Json::Bool(_) | Json::Number(_) => Value::Literal(value.to_string()),
            Json::Array(items) => Value::List(items.iter().map(|item| self.with_json(item)).collect()),
            Json::Object(map) => {
                Value::Map(map.iter().map(|(key, item)| (key.clone(), self.with_json(item))).collect())
            }
        })
    }
}
