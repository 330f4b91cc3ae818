//! The inputs of a project that version control usually ignores, so that another machine may lack them.
//!
//! Invariant: a variable or file that this machine has wins, and one that it lacks keeps its earlier value.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

use super::dotenv::{self, Entry};
use super::interpolate::{self, Variables};
use super::{Node, Project, files};
use crate::paths::with_slashes;

/// Size limit for a secret or config, which is that of a Kubernetes Secret.
const MAX_CONTENT_BYTES: usize = 1 << 20;

/// What earlier deployments have read on their machines. Files are named by their path in the project.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Memory {
    /// The variables that the files refer to.
    pub(crate) variables: Variables,
    /// The names and uninterpolated values in each `env_file`.
    pub(crate) env_files: BTreeMap<String, Vec<(String, Option<String>)>>,
    /// The files of secrets and configs, in base64.
    files: BTreeMap<String, String>,
}

impl Memory {
    /// Removes a variable, and returns whether there was one.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        let files = self.env_files.values_mut();
        let entries: usize = files.map(|entries| entries.extract_if(.., |(other, _)| other == name).count()).sum();
        self.variables.remove(name).is_some() || entries > 0
    }
}

impl Project {
    /// Returns the name of a file in the project's [`Memory`].
    pub(crate) fn relative(&self, path: &str) -> String {
        with_slashes(Path::new(path).strip_prefix(&self.directory).unwrap_or(Path::new(path)))
    }

    /// Returns the entries that this machine has for each `env_file` of a service, and forgets the variables that have
    /// left one of these files for another.
    pub(super) fn read_env_files(&mut self, service: &Node) -> anyhow::Result<Vec<Vec<Entry>>> {
        let mut lists = Vec::new();
        let (mut local, mut added) = (BTreeSet::new(), BTreeSet::new());
        for file in service.items("env_file") {
            let path = file.require("path")?;
            let name = self.relative(path);
            let earlier = self.memory.env_files.get(&name);
            let is_optional = file.boolean("required") == Some(false) || earlier.is_some();
            let is_read = !self.is_restored && (!is_optional || Path::new(path).exists());
            let read = || dotenv::entries(&files::open(Path::new(path), file)?, file.text("format") == Some("raw"));
            let entries = is_read.then(read).transpose()?;
            let known: BTreeSet<&String> = earlier.into_iter().flatten().map(|(name, _)| name).collect();
            let names = entries.iter().flatten().map(|entry| entry.name.clone());
            added.extend(names.clone().filter(|name| !known.contains(name)));
            local.extend(names);
            lists.push((name, entries));
        }
        for (name, entries) in &lists {
            let own: BTreeSet<&String> = entries.iter().flatten().map(|entry| &entry.name).collect();
            // For a file that this machine lacks, the only sign of a move is that the variable is new in another.
            let moved = if entries.is_some() { &local } else { &added };
            if let Some(earlier) = self.memory.env_files.get_mut(name) {
                earlier.retain(|(name, _)| own.contains(name) || !moved.contains(name));
            }
        }
        Ok(lists.into_iter().map(|(_, entries)| entries.unwrap_or_default()).collect())
    }

    /// Merges `env_file` into `environment`, and resolves the variables without a value. `lists` is the service's result
    /// of [`Self::read_env_files`], which must have run for all services, since they can share a file.
    pub(super) fn merge_environment(&mut self, service: &mut Node, lists: Vec<Vec<Entry>>) -> anyhow::Result<()> {
        for (path, key) in [("environment", "environment"), ("build.args", "build")] {
            let inherited = service.entries(path).into_iter().filter(|(_, value)| value.get("").is_none());
            self.uses.extend(inherited.map(|(name, _)| (name.to_owned(), key.to_owned())));
        }
        files::inherit(service.child_mut("environment"), &self.variables)?;
        files::inherit(service.child_mut("build").and_then(|build| build.child_mut("args")), &self.variables)?;
        let mut all = Vec::new();
        for (file, read) in service.items("env_file").iter().zip(lists) {
            let name = self.relative(file.require("path")?);
            let local: BTreeSet<&String> = read.iter().map(|entry| &entry.name).collect();
            let earlier = self.memory.env_files.remove(&name).unwrap_or_default();
            let kept = earlier.into_iter().filter(|(name, _)| !local.contains(name));
            let mut entries =
                Vec::from_iter(kept.map(|(name, template)| Entry { name, template, location: file.location.clone() }));
            self.kept.extend(entries.iter().map(|entry| entry.name.clone()));
            entries.extend(read);
            for Entry { name, template, .. } in &entries {
                let used = template.as_deref().map_or_else(|| vec![name.as_str()], interpolate::references);
                self.uses.extend(used.into_iter().map(|name| (name.to_owned(), "environment".to_owned())));
            }
            let remembered = entries.iter().map(|entry| (entry.name.clone(), entry.template.clone()));
            self.memory.env_files.insert(name, remembered.collect());
            all.extend(entries);
        }
        self.merge_entries(service, "env_file", "environment", &all)
    }

    /// Merges `label_file` into `labels`.
    pub(super) fn read_labels(&mut self, service: &mut Node) -> anyhow::Result<()> {
        let mut entries = Vec::new();
        for file in service.items("label_file") {
            entries.extend(dotenv::entries(&files::open(Path::new(file.require("")?), file)?, false)?);
        }
        self.merge_entries(service, "label_file", "labels", &entries)
    }

    /// Replaces the key `from` of a service with the entries of its files, which the mapping `to` overrides.
    fn merge_entries(&mut self, service: &mut Node, from: &str, to: &str, entries: &[Entry]) -> anyhow::Result<()> {
        let Some(list) = service.remove(from) else { return Ok(()) };
        let (mut found, mut outer) = (Variables::new(), service.pairs(to));
        outer.extend(self.variables.clone());
        dotenv::evaluate(entries, &outer, &mut found, &mut self.warnings)?;
        let mut merged = list.with_fields(&[]);
        found.into_iter().for_each(|(name, value)| merged.insert(&name, list.with_text(value)));
        service.entries(to).into_iter().for_each(|(name, node)| merged.insert(name, node.clone()));
        service.insert(to, merged);
        Ok(())
    }

    /// Reads the secrets and configs, and completes the [`Memory`].
    pub(super) fn read_contents(&mut self) -> anyhow::Result<()> {
        let earlier = std::mem::take(&mut self.memory.files);
        for section in ["secrets", "configs"] {
            let resources = self.root.get(section).cloned();
            let resources = resources.iter().flat_map(|all| all.entries(""));
            for (name, resource) in resources.filter(|(_, resource)| !resource.flag("external")) {
                self.uses.extend(resource.text("environment").map(|name| (name.to_owned(), section.to_owned())));
                let content = self.read_content(resource, &earlier)?;
                if content.len() > MAX_CONTENT_BYTES {
                    return Err(resource.error("the content is larger than 1 MiB: use a bind mount"));
                }
                resource.location.charge(content.len())?;
                self.contents.insert((section.to_owned(), name.to_owned()), content);
            }
        }
        for (name, _) in self.uses.iter().filter(|(name, _)| !name.starts_with("COMPOSE_")) {
            self.memory.variables.extend(self.variables.get(name).map(|value| (name.clone(), value.clone())));
            self.kept.extend(self.absent.get(name).cloned());
        }
        Ok(())
    }

    fn read_content(&mut self, resource: &Node, earlier: &BTreeMap<String, String>) -> anyhow::Result<Vec<u8>> {
        let path = match ["file", "environment", "content"].map(|key| resource.text(key)) {
            [Some(path), None, None] => path,
            [None, Some(name), None] => {
                let value = self.variables.get(name).map(|value| value.clone().into_bytes());
                return value.ok_or_else(|| resource.error(format!("variable {name} is not set")));
            }
            [None, None, Some(text)] => return Ok(text.as_bytes().to_vec()),
            _ => {
                return Err(
                    resource.error("exactly one of `file`, `environment`, `content` and `external` must be set")
                );
            }
        };
        let (name, location) = (self.relative(path), resource.get("file").unwrap_or(resource));
        let mut bytes = Vec::new();
        match earlier.get(&name) {
            Some(text) if self.is_restored || !Path::new(path).exists() => {
                bytes = BASE64_STANDARD.decode(text)?;
                self.kept.insert(name.clone());
            }
            None if self.is_restored => return Err(location.error(format!("the release lacks {name}: deploy again"))),
            _ => {
                let file = std::fs::File::open(path);
                let read = file.and_then(|file| file.take(MAX_CONTENT_BYTES as u64 + 1).read_to_end(&mut bytes));
                read.map_err(|error| location.error(format!("cannot read {path}: {error}")))?;
            }
        }
        self.memory.files.insert(name, BASE64_STANDARD.encode(&bytes));
        Ok(bytes)
    }
}
