//! Combines files into one document: overrides, `extends` and `include`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::interpolate::{self, Uses, Variables};
use super::node::{Node, Source};
use super::normalize::{self, Paths};
use super::{dotenv, merge, validate, yaml};

/// Limit for a chain of `extends` or `include`.
const MAX_CHAIN: usize = 32;
/// Limit for the number of times that files are parsed.
const MAX_READS: usize = 5000;

#[derive(Default)]
pub(super) struct Loader {
    pub(super) warnings: Vec<String>,
    pub(super) uses: Uses,
    /// The files that are being included.
    including: Vec<PathBuf>,
    /// The files that `extends` has read with the current variables.
    extended: BTreeMap<PathBuf, Option<Arc<Node>>>,
    reads: usize,
}

impl Loader {
    /// Merges the files of a project. Relative paths start at `directory`.
    pub(super) fn project(
        &mut self,
        sources: &[Arc<Source>],
        directory: &Path,
        variables: &Variables,
    ) -> anyhow::Result<Node> {
        let mut project: Option<Node> = None;
        for source in sources {
            for mut document in self.documents(source, directory, variables)? {
                self.include(&mut document, directory, variables)?;
                let original = document.clone();
                for (name, service) in document.child_mut("services").and_then(Node::map_mut).into_iter().flatten() {
                    *service = self.extend(&original, service, variables, &mut vec![name.clone()])?;
                }
                match &mut project {
                    Some(project) => merge::merge(project, document),
                    None => project = Some(document),
                }
                project.iter_mut().for_each(|project| merge::finish(project, ""));
            }
        }
        let mut project = project.ok_or_else(|| anyhow::anyhow!("the Compose file is empty"))?;
        for service in project.child_mut("services").map(Node::children_mut).unwrap_or_default() {
            if let Some(build) =
                service.child_mut("build").filter(|build| build.get("").is_some() && build.get("context").is_none())
            {
                build.insert("context", build.with_text(directory.display().to_string()));
            }
        }
        Ok(project)
    }

    pub(super) fn documents(
        &mut self,
        source: &Arc<Source>,
        base: &Path,
        variables: &Variables,
    ) -> anyhow::Result<Vec<Node>> {
        self.reads += 1;
        anyhow::ensure!(self.reads <= MAX_READS, "`include` and `extends` read more than {MAX_READS} files");
        let mut documents = yaml::parse(source)?;
        for document in &mut documents {
            interpolate::tree(document, variables, &mut self.warnings)?;
            interpolate::add_uses(document, &mut self.uses);
            normalize::document(document, paths(base, variables))?;
            validate::types(document)?;
        }
        Ok(documents)
    }

    /// Returns a service of `document`, merged over the one that it extends.
    fn extend(
        &mut self,
        document: &Node,
        service: &Node,
        variables: &Variables,
        chain: &mut Vec<String>,
    ) -> anyhow::Result<Node> {
        let mut service = service.clone();
        let Some(extends) = service.remove("extends").filter(|extends| extends.get("").is_some()) else {
            return Ok(service);
        };
        let (name, file) = (extends.require("service")?, extends.text("file"));
        let link = file.map_or_else(|| name.to_owned(), |file| format!("{name} in {file}"));
        let repeats = chain.contains(&link) && (file.is_some() || chain.iter().all(|link| !link.contains(' ')));
        chain.push(link.clone());
        if repeats || chain.len() > MAX_CHAIN {
            return Err(extends.error(format!("`extends` has a cycle: {}", chain.join(" -> "))));
        }
        let other = match file.map(Path::new) {
            Some(file) => self.extended(file, &extends, variables)?,
            None => None,
        };
        let document = if file.is_some() { other.as_deref() } else { Some(document) };
        let base = document.and_then(|document| Some((document, document.get("services")?.child(name)?)));
        let (document, base) = base.ok_or_else(|| extends.error(format!("cannot extend {link}: no such service")))?;
        extends.location.charge(base.measure().0)?;
        let mut base = self.extend(document, base, variables, chain)?;
        (base.location, base.tag) = (service.location.clone(), service.tag);
        let tag = std::mem::replace(&mut service.tag, super::node::Tag::Merge);
        merge::merge(&mut base, service);
        base.tag = tag;
        Ok(base)
    }

    /// Returns the first document of a file that `extends` names.
    fn extended(&mut self, file: &Path, extends: &Node, variables: &Variables) -> anyhow::Result<Option<Arc<Node>>> {
        if let Some(document) = self.extended.get(file) {
            return Ok(document.clone());
        }
        let document = self.documents(&open(file, extends)?, parent(file), variables)?.into_iter().next().map(Arc::new);
        self.extended.insert(file.to_owned(), document.clone());
        Ok(document)
    }

    /// Adds the resources of the included projects to `document`.
    fn include(&mut self, document: &mut Node, directory: &Path, variables: &Variables) -> anyhow::Result<()> {
        let Some(includes) = document.remove("include") else { return Ok(()) };
        for include in includes.items("") {
            let included = self.included(include, paths(directory, variables), variables)?;
            for section in ["services", "networks", "volumes", "secrets", "configs"] {
                let mut merged = document
                    .remove(section)
                    .filter(|node| node.get("").is_some())
                    .unwrap_or_else(|| document.with_fields(&[]));
                for (name, resource) in included.entries(section) {
                    if let Some(existing) =
                        merged.child(name).filter(|existing| existing.to_json() != resource.to_json())
                    {
                        let other = resource.location.describe("the included definition");
                        return Err(existing.error(format!("{section}.{name} conflicts with {other}")));
                    }
                    merged.insert(name, resource.clone());
                }
                document.insert(section, merged);
            }
        }
        Ok(())
    }

    fn included(&mut self, include: &Node, paths: Paths<'_>, outer: &Variables) -> anyhow::Result<Node> {
        include
            .location
            .charge(paths.max_prefix() * (include.items("path").len() + include.items("env_file").len()))?;
        let resolve = |key: &str| include.texts(key).into_iter().map(|path| paths.resolve(path)).collect::<Vec<_>>();
        let files = resolve("path");
        let first = files.first().ok_or_else(|| include.error("`path` is required"))?;
        if self.including.contains(first) || self.including.len() > MAX_CHAIN {
            return Err(include.error(format!("`include` has a cycle through {}", first.display())));
        }
        let directory =
            include.text("project_directory").map_or_else(|| parent(first).to_owned(), |path| paths.resolve(path));
        let mut env_files = resolve("env_file");
        if env_files.is_empty() {
            env_files.extend(Some(directory.join(".env")).filter(|file| file.is_file()));
        }
        let mut variables = Variables::new();
        for file in &env_files {
            dotenv::parse(&open(file, include)?, outer, &mut variables, &mut self.warnings)?;
        }
        include.location.charge(outer.iter().map(|(name, value)| name.len() + value.len()).sum())?;
        variables.retain(|name, _| !outer.contains_key(name));
        let own = variables.clone();
        variables.extend(outer.clone());
        let sources = files.iter().map(|file| open(file, include)).collect::<anyhow::Result<Vec<_>>>()?;
        self.including.push(first.clone());
        let extended = std::mem::take(&mut self.extended);
        let mut project = self.project(&sources, &directory, &variables)?;
        self.extended = extended;
        self.including.pop();
        // A stored project has only the outer variables.
        project.fix(&own);
        // A variable without a value comes from the included project's environment.
        for service in project.child_mut("services").map(Node::children_mut).unwrap_or_default() {
            inherit(service.child_mut("environment"), &variables)?;
        }
        Ok(project)
    }
}

/// Gives the null entries of a mapping the values of the variables with the same names.
pub(super) fn inherit(mapping: Option<&mut Node>, variables: &Variables) -> anyhow::Result<()> {
    for (name, node) in mapping.and_then(Node::map_mut).into_iter().flatten() {
        if let (None, Some(value)) = (node.get(""), variables.get(name)) {
            *node = node.with_text(value);
            node.charge()?;
        }
    }
    Ok(())
}

/// Reads the file that `reference` names.
pub(super) fn open(file: &Path, reference: &Node) -> anyhow::Result<Arc<Source>> {
    Source::open(file, &reference.location.source.budget).map_err(|error| reference.error(format!("{error:#}")))
}

pub(super) fn parent(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

fn paths<'a>(base: &'a Path, variables: &'a Variables) -> Paths<'a> {
    Paths { base, home: variables.get("HOME").map(String::as_str) }
}
