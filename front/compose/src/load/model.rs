//! A project in a form that can be stored, and loaded again without its files.
//!
//! It has the merged services in the long syntax. The keys in which a variable can change without a build keep their
//! references to variables, and all others have their values.
//!
//! Invariant: restoring a project reads no file of this machine.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::budget::Budget;
use super::interpolate::{self, Uses};
use super::node::{Location, Node, Source, Value};
use super::release_command::OWNER;
use super::{Memory, Project, Variables, files, merge, normalize};

/// The paths, below each entry of a section, whose references to variables are kept.
const TEMPLATES: [(&str, &[&str]); 6] = [
    ("services", &["environment"]),
    ("services", &["command"]),
    ("services", &["entrypoint"]),
    ("services", &["healthcheck", "test"]),
    ("services", &[super::release_command::KEY]),
    ("configs", &["content"]),
];

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Model {
    pub(crate) name: String,
    document: Json,
    profiles: Vec<String>,
    /// The Compose files, by their paths in the project.
    pub(crate) sources: Vec<String>,
    uses: Uses,
}

impl Project {
    /// Returns the project without the changes of [`Self::edit_selected`].
    pub(crate) fn model(&self) -> Model {
        let mut root = self.root.clone();
        let services = self.defined.iter().filter(|(_, service)| service.get(OWNER).is_none());
        root.insert("services", root.with(Value::Map(services.map(|(name, it)| (name.clone(), it.clone())).collect())));
        let make_relative = |node: &mut Node, key: &str| {
            if let Some(path) = node.text(key).map(|path| self.relative(path)) {
                node.set(&[key], &json!(path));
            }
        };
        for service in normalize::children(&mut root, "services") {
            normalize::children(service, "env_file").into_iter().for_each(|file| make_relative(file, "path"));
        }
        for section in ["secrets", "configs"] {
            normalize::children(&mut root, section).into_iter().for_each(|resource| make_relative(resource, "file"));
        }
        for (section, path) in TEMPLATES {
            at(&mut root, section, path).for_each(unexpand);
        }
        Model {
            name: self.name.clone(),
            document: to_json(&root),
            profiles: self.profiles.clone(),
            sources: self.sources.clone(),
            uses: self.uses.clone(),
        }
    }
}

impl Model {
    /// Loads the project with these variables, which override the remembered ones. `overrides` is a last override file
    /// for the services in `selection`.
    pub(crate) fn restore(
        &self,
        variables: &Variables,
        memory: &Memory,
        selection: &[String],
        overrides: Option<&str>,
    ) -> anyhow::Result<Project> {
        let mut all = memory.variables.clone();
        all.extend(variables.clone());
        all.insert("COMPOSE_PROJECT_NAME".to_owned(), self.name.clone());
        let (mut root, mut loader) = (self.root()?, files::Loader::default());
        for (section, path) in TEMPLATES {
            at(&mut root, section, path).try_for_each(|node| interpolate::tree(node, &all, &mut loader.warnings))?;
        }
        normalize::children(&mut root, "services").into_iter().try_for_each(normalize::process)?;
        if let Some(text) = overrides {
            let source = Source::read(super::OVERRIDES, text.as_bytes(), &root.location.source.budget)?;
            for document in loader.documents(&source, &PathBuf::new(), &all)? {
                merge::merge(&mut root, document);
            }
            merge::finish(&mut root, "");
        }
        let mut project = Project::new(self.name.clone(), PathBuf::new(), root, all, memory.clone());
        (project.is_restored, project.warnings) = (true, loader.warnings);
        (project.profiles, project.uses) = (self.profiles.clone(), self.uses.clone());
        project.sources.clone_from(&self.sources);
        project.select(selection)?.prepare()
    }

    /// Returns the keys in which a new value of a variable takes effect only with the files.
    pub(crate) fn fixed_uses<'a>(&'a self, variable: &'a str) -> impl Iterator<Item = &'a str> {
        let is_kept = |key: &str| matches!(key, "configs" | "secrets") || TEMPLATES.iter().any(|(_, it)| it[0] == key);
        self.uses.iter().filter(move |(name, key)| name == variable && !is_kept(key)).map(|(_, key)| key.as_str())
    }

    fn root(&self) -> anyhow::Result<Node> {
        let source = Source::read(&self.sources.join(", "), &b""[..], &Budget::default())?;
        let root = Node::new(Value::Null, Location { source, line: 0 }).with_json(&self.document);
        root.charge().map(|()| root)
    }
}

/// Returns the nodes at a path below each entry of a section.
fn at<'a>(root: &'a mut Node, section: &str, path: &'a [&str]) -> impl Iterator<Item = &'a mut Node> + use<'a> {
    let find = |entry: &'a mut Node| path.iter().try_fold(entry, |node, key| node.child_mut(key));
    normalize::children(root, section).into_iter().filter_map(find)
}

/// Gives a tree the form that it had before interpolation.
fn unexpand(node: &mut Node) {
    match (node.template.take(), &mut node.value) {
        (Some(template), value) => *value = Value::Text(template.to_string()),
        (None, Value::Text(text)) => *text = text.replace('$', "$$"),
        (None, _) => node.children_mut().into_iter().for_each(unexpand),
    }
}

/// Like [`Node::to_json`], but a number keeps its spelling.
fn to_json(node: &Node) -> Json {
    match &node.value {
        Value::Literal(text) => Some(node.to_json()).filter(|it| text.eq(&it.to_string())).unwrap_or(json!(text)),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(map) => map.iter().map(|(key, child)| (key.clone(), to_json(child))).collect(),
        Value::Null | Value::Text(_) => node.to_json(),
    }
}
