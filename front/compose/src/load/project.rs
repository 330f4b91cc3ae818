//! A loaded project: selects services by profile and name, checks references, and reads the files that they name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::Context;

use super::interpolate::{Uses, Variables};
use super::node::{Node, Value};
use super::{Memory, references, validate};

/// Limit for the services of a project. It also bounds the depth of the dependency search.
const MAX_SERVICES: usize = 1000;

#[derive(Clone)]
pub(crate) struct Project {
    pub(crate) name: String,
    /// The base of relative paths.
    pub(crate) directory: PathBuf,
    /// The merged document in the long syntax, with only the selected services and the resources that they use.
    pub(crate) root: Node,
    /// The selected services, each after its dependencies.
    pub(crate) order: Vec<String>,
    /// All services, selected or not.
    pub(crate) defined: BTreeMap<String, Node>,
    pub(crate) variables: Variables,
    pub(crate) warnings: Vec<String>,
    /// The Compose files, by their paths in the project.
    pub(crate) sources: Vec<String>,
    pub(crate) uses: Uses,
    /// What earlier deployments have read, updated with what this machine has.
    pub(crate) memory: Memory,
    /// The variables and files that this machine lacks, and that have their remembered values.
    pub(crate) kept: BTreeSet<String>,
    /// The remembered variables that this machine lacks, whether they are used or not.
    pub(super) absent: BTreeSet<String>,
    pub(super) profiles: Vec<String>,
    /// It comes from a model, so its paths are not those of this machine.
    pub(super) is_restored: bool,
    /// Contents of the secrets and configs, by section and name.
    pub(super) contents: BTreeMap<(String, String), Vec<u8>>,
}

impl Project {
    /// Returns a project in which no service is selected yet.
    pub(super) fn new(name: String, directory: PathBuf, root: Node, variables: Variables, memory: Memory) -> Self {
        Self {
            name,
            directory,
            root,
            order: Vec::new(),
            defined: BTreeMap::new(),
            variables,
            warnings: Vec::new(),
            sources: Vec::new(),
            uses: Uses::new(),
            memory,
            kept: BTreeSet::new(),
            absent: BTreeSet::new(),
            profiles: Vec::new(),
            is_restored: false,
            contents: BTreeMap::new(),
        }
    }

    /// Selects these services with their dependencies, or all of the enabled profiles if there are none.
    pub(super) fn select(mut self, selection: &[String]) -> anyhow::Result<Self> {
        let mut defined: BTreeMap<String, Node> =
            self.root.entries("services").into_iter().map(|(name, node)| (name.to_owned(), node.clone())).collect();
        anyhow::ensure!(!defined.is_empty(), "the Compose file has no services");
        anyhow::ensure!(defined.len() <= MAX_SERVICES, "the project has more than {MAX_SERVICES} services");
        defined.values_mut().for_each(add_defaults);
        references::add_dependencies(&mut defined)?;
        let order = select(&defined, &self.profiles, selection)?;
        let mut services = self.root.with_fields(&[]);
        let selected = Vec::from_iter(defined.iter_mut().filter(|(name, _)| order.contains(name)));
        let env_files: Vec<_> =
            selected.iter().map(|(_, definition)| self.read_env_files(definition)).collect::<anyhow::Result<_>>()?;
        for ((name, definition), lists) in selected.into_iter().zip(env_files) {
            if ["image", "build", "provider"].iter().all(|key| definition.get(key).is_none()) {
                return Err(definition.error(format!("service {name} has neither an image nor a build context")));
            }
            if !self.is_restored {
                self.read_labels(definition)?;
            }
            let mut service = definition.clone();
            if let Some(dependencies) = service.child_mut("depends_on").and_then(Node::map_mut) {
                dependencies.retain(|name, _| order.contains(name));
            }
            self.merge_environment(&mut service, lists)?;
            services.insert(name, service);
        }
        let root = &mut self.root;
        for section in ["networks", "volumes", "secrets", "configs"] {
            let used = used_resources(root, &services, section)?;
            root.insert(section, used);
        }
        root.insert("services", services);
        root.insert("name", root.with_text(&self.name));
        root.remove("version");
        Ok(Self { order, defined, ..self })
    }

    /// Orders the selected services again, after some have been added.
    pub(super) fn sort(&mut self) -> anyhow::Result<()> {
        let selected: BTreeMap<&str, &Node> = self.root.entries("services").into_iter().collect();
        let mut order = Vec::new();
        selected.keys().try_for_each(|name| visit(name, &selected, &mut Vec::new(), &mut order))?;
        self.order = order;
        Ok(())
    }

    /// Reports the keys that cannot be honoured, and reads the secrets and configs.
    pub(crate) fn prepare(mut self) -> anyhow::Result<Self> {
        if !self.is_restored {
            validate::support(&self.root, &mut self.warnings)?;
        }
        self.resolve_mounts()?;
        self.read_contents()?;
        Ok(self)
    }

    /// Gives each service the mounts that it takes from other services and from the options of volumes.
    fn resolve_mounts(&mut self) -> anyhow::Result<()> {
        let volumes = self.root.get("volumes").cloned().unwrap_or_else(|| self.root.with_fields(&[]));
        self.defined.values_mut().for_each(|service| references::bind_volumes(service, &volumes));
        for name in &self.order {
            let Some(service) = self.root.child_mut("services").and_then(|all| all.child_mut(name)) else { continue };
            references::bind_volumes(service, &volumes);
            references::inherit_volumes(service, &self.defined)?;
            if let Some((defined, mounts)) = self.defined.get_mut(name).zip(service.get("volumes")) {
                defined.insert("volumes", mounts.clone());
            }
        }
        Ok(())
    }

    /// Returns the selected services, each after its dependencies.
    pub(crate) fn services(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.order.iter().filter_map(|name| Some((name.as_str(), self.resource("services", name)?)))
    }

    pub(crate) fn resource(&self, section: &str, name: &str) -> Option<&Node> {
        self.root.get(section)?.child(name)
    }

    /// Returns the content of a secret or config, unless it is external.
    pub(crate) fn content(&self, section: &str, name: &str) -> Option<&[u8]> {
        self.contents.get(&(section.to_owned(), name.to_owned())).map(Vec::as_slice)
    }

    /// Returns the name of a service's image.
    pub(crate) fn image(&self, service: &str) -> String {
        let image = self.defined.get(service).and_then(|service| service.text("image"));
        image.map_or_else(|| format!("{}-{service}", self.name).to_lowercase(), str::to_owned)
    }
}

/// Adds the default network.
fn add_defaults(service: &mut Node) {
    if service.text("network_mode") == Some("") {
        service.remove("network_mode");
    }
    if service.entries("networks").is_empty() && service.get("network_mode").is_none() {
        let mut networks = service.with_fields(&[]);
        networks.insert("default", service.with(Value::Null));
        service.insert("networks", networks);
    }
}

fn select(defined: &BTreeMap<String, Node>, profiles: &[String], selection: &[String]) -> anyhow::Result<Vec<String>> {
    let mut profiles: BTreeSet<&str> = profiles.iter().map(String::as_str).collect();
    for name in selection {
        profiles.extend(defined.get(name).with_context(|| format!("no such service: {name}"))?.texts("profiles"));
    }
    let is_enabled = |service: &Node| {
        let listed = service.texts("profiles");
        listed.is_empty() || profiles.contains("*") || listed.iter().any(|profile| profiles.contains(profile))
    };
    let enabled: BTreeMap<&str, &Node> = defined
        .iter()
        .filter(|(_, service)| is_enabled(service))
        .map(|(name, service)| (name.as_str(), service))
        .collect();
    let mut order = Vec::new();
    for name in enabled.keys().filter(|name| selection.is_empty() || selection.iter().any(|named| named == *name)) {
        visit(name, &enabled, &mut Vec::new(), &mut order)?;
    }
    anyhow::ensure!(!order.is_empty(), "no service selected: enable a profile with --profile");
    Ok(order)
}

fn visit<'a>(
    name: &'a str,
    enabled: &BTreeMap<&'a str, &'a Node>,
    path: &mut Vec<&'a str>,
    order: &mut Vec<String>,
) -> anyhow::Result<()> {
    let Some(service) = enabled.get(name).filter(|_| !order.iter().any(|done| done == name)) else { return Ok(()) };
    path.push(name);
    for (dependency, node) in service.entries("depends_on") {
        if let Some(start) = path.iter().position(|step| *step == dependency) {
            return Err(
                node.error(format!("dependency cycle detected: {} -> {dependency}", path[start..].join(" -> ")))
            );
        }
        if !enabled.contains_key(dependency) && node.boolean("required") != Some(false) {
            return Err(node.error(format!(
                "service {name} depends on undefined service {dependency}, or on one whose profile is not enabled"
            )));
        }
        visit(dependency, enabled, path, order)?;
    }
    path.pop();
    order.push(name.to_owned());
    Ok(())
}

/// Returns the part of a top-level section that the services refer to.
fn used_resources(root: &Node, services: &Node, section: &str) -> anyhow::Result<Node> {
    let mut used = root.with_fields(&[]);
    for (service_name, service) in services.entries("") {
        let mut references = service.entries(section);
        for item in service.items(section).iter().chain(service.items(&format!("build.{section}"))) {
            if section != "volumes" || (item.require("type")? == "volume" && item.get("source").is_some()) {
                references.push((item.require("source")?, item));
            }
        }
        for (name, reference) in references {
            match root.get(section).and_then(|section| section.child(name)) {
                _ if used.child(name).is_some() => {}
                Some(resource) => used.insert(name, resource.clone()),
                None if (section, name) == ("networks", "default") => used.insert(name, reference.with(Value::Null)),
                None => {
                    let kind = section.trim_end_matches('s');
                    return Err(reference.error(format!(
                        "service {service_name} refers to undefined {kind} {name}: add it to `{section}`"
                    )));
                }
            }
        }
    }
    Ok(used)
}
