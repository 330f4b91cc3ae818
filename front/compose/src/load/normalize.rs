//! Rewrites short syntaxes as long ones and makes paths absolute, so that files can be merged key by key.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf, is_separator};

use super::node::{Node, Tag, Value};
use super::{MAP_BYTES, short_syntax, units};
use crate::paths::with_slashes;

/// The directories against which a file's paths are resolved.
#[derive(Clone, Copy)]
pub(super) struct Paths<'a> {
    pub(super) base: &'a Path,
    pub(super) home: Option<&'a str>,
}

impl Paths<'_> {
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        match (path.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with(is_separator)), self.home) {
            (Some(rest), Some(home)) => absolute(self.base, Path::new(&format!("{home}{rest}"))),
            // On Windows, a path such as /etc/localtime must not get the project's drive.
            _ if path.starts_with('/') => with_slashes(absolute(Path::new("/"), Path::new(path))).into(),
            _ => absolute(self.base, Path::new(path)),
        }
    }

    /// Returns the most bytes that [`Self::resolve`] adds to a path.
    pub(super) fn max_prefix(&self) -> usize {
        self.base.as_os_str().len() + self.home.map_or(0, str::len)
    }

    fn rewrite(&self, node: Option<&mut Node>) -> anyhow::Result<()> {
        if let Some(Node { value: Value::Text(path) | Value::Literal(path), location, .. }) = node {
            location.charge(self.max_prefix())?;
            *path = self.resolve(path).display().to_string();
        }
        Ok(())
    }

    /// Rewrites a build context, unless it is a URL or a service.
    fn rewrite_context(&self, node: Option<&mut Node>) -> anyhow::Result<()> {
        let is_remote = |text: &str| text.contains("://") || text.starts_with("git@") || text.starts_with("service:");
        self.rewrite(node.filter(|node| !node.text("").is_some_and(is_remote)))
    }
}

/// Joins two paths and removes `.` and `..`.
pub(super) fn absolute(base: &Path, path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in base.join(path).components() {
        match component {
            Component::ParentDir => drop(result.pop()),
            Component::CurDir => {}
            other => result.push(other),
        }
    }
    result
}

pub(super) fn document(root: &mut Node, paths: Paths<'_>) -> anyhow::Result<()> {
    for node in children(root, "services") {
        service(node, paths)?;
    }
    for section in ["networks", "volumes", "secrets", "configs"] {
        for resource in children(root, section) {
            labels(resource.child_mut("labels"))?;
            paths.rewrite(resource.child_mut("file"))?;
            if let Some(name) = resource.get("external.name").cloned() {
                resource.insert("external", name.with(Value::Literal("true".to_owned())));
                resource.insert("name", name);
            }
        }
    }
    for include in children(root, "include") {
        wrap(include, "path")?;
        list(include.child_mut("path"));
        list(include.child_mut("env_file"));
    }
    Ok(())
}

fn service(service: &mut Node, paths: Paths<'_>) -> anyhow::Result<()> {
    process(service)?;
    dictionary(service.child_mut("sysctls"))?;
    for key in ["labels", "annotations"] {
        labels(service.child_mut(key))?;
    }
    labels(service.child_mut("deploy").and_then(|deploy| deploy.child_mut("labels")))?;
    for key in ["dns", "dns_search", "tmpfs", "env_file", "label_file"] {
        list(service.child_mut(key));
    }
    for file in children(service, "env_file") {
        wrap(file, "path")?;
        paths.rewrite(file.child_mut("path"))?;
    }
    children(service, "label_file").into_iter().try_for_each(|file| paths.rewrite(Some(file)))?;
    for key in ["post_start", "pre_stop"] {
        children(service, key).into_iter().try_for_each(|hook| command(hook.child_mut("command")))?;
    }
    if let Some(extends) = service.child_mut("extends") {
        wrap(extends, "service")?;
        paths.rewrite(extends.child_mut("file"))?;
    }
    if let Some(node) = service.child_mut("build") {
        build(node, paths)?;
    }
    names(service.child_mut("depends_on"), |item| item.with_fields(&[("condition", "service_started")]))?;
    names(service.child_mut("networks"), |item| item.with(Value::Null))?;
    // Each link becomes an entry of `depends_on`.
    service.location.charge(service.items("links").len() * MAP_BYTES)?;
    hosts(service.child_mut("extra_hosts"))?;
    for key in ["secrets", "configs"] {
        children(service, key).into_iter().try_for_each(|item| wrap(item, "source"))?;
    }
    for volume in children(service, "volumes") {
        if volume.text("").is_some() {
            *volume = short_syntax::volume(volume)?;
            volume.charge()?;
        }
        if volume.text("type") == Some("bind") {
            paths.rewrite(volume.child_mut("source"))?;
        }
        if let Some(Node { value: Value::Text(target), .. }) = volume.child_mut("target")
            && target.starts_with('/')
        {
            *target = with_slashes(absolute(Path::new("/"), Path::new(target)));
        }
    }
    if let Some(Node { value: Value::List(ports), .. }) = service.child_mut("ports") {
        *ports = ports.iter().map(short_syntax::ports).collect::<anyhow::Result<Vec<_>>>()?.concat();
    }
    Ok(())
}

/// Rewrites the variables and commands of a service.
pub(super) fn process(service: &mut Node) -> anyhow::Result<()> {
    dictionary(service.child_mut("environment"))?;
    for key in ["command", "entrypoint", super::release_command::KEY] {
        command(service.child_mut(key))?;
    }
    if let Some(test) = service.child_mut("healthcheck").and_then(|check| check.child_mut("test"))
        && let Some(script) = test.text("")
    {
        test.value = Value::List(vec![test.with_text("CMD-SHELL"), test.with_text(script)]);
    }
    Ok(())
}

fn build(build: &mut Node, paths: Paths<'_>) -> anyhow::Result<()> {
    wrap(build, "context")?;
    paths.rewrite_context(build.child_mut("context"))?;
    labels(build.child_mut("labels"))?;
    for key in ["args", "additional_contexts"] {
        dictionary(build.child_mut(key))?;
    }
    children(build, "additional_contexts").into_iter().try_for_each(|context| paths.rewrite_context(Some(context)))?;
    children(build, "secrets").into_iter().try_for_each(|secret| wrap(secret, "source"))?;
    hosts(build.child_mut("extra_hosts"))?;
    Ok(())
}

pub(super) fn children<'a>(node: &'a mut Node, key: &str) -> Vec<&'a mut Node> {
    node.child_mut(key).map(Node::children_mut).unwrap_or_default()
}

/// Turns a string into a mapping with one key.
fn wrap(node: &mut Node, key: &str) -> anyhow::Result<()> {
    if let Some(text) = node.text("") {
        node.value = node.with_fields(&[(key, text)]).value;
        node.charge()?;
    }
    Ok(())
}

/// Turns a string into a list of one.
fn list(node: Option<&mut Node>) {
    if let Some(node) = node.filter(|node| node.text("").is_some()) {
        node.value = Value::List(vec![Node { tag: Tag::Merge, ..node.clone() }]);
    }
}

fn command(node: Option<&mut Node>) -> anyhow::Result<()> {
    if let Some(node) = node
        && let Some(text) = node.text("")
    {
        let words = units::words(text).map_err(|message| node.error(message))?;
        node.location.charge(words.len() * size_of::<Node>())?;
        node.value = Value::List(words.into_iter().map(|word| node.with_text(word)).collect());
    }
    Ok(())
}

/// Turns a list of `KEY=VALUE` into a mapping, and numbers and booleans into strings.
fn dictionary(node: Option<&mut Node>) -> anyhow::Result<()> {
    let Some(node) = node else { return Ok(()) };
    to_map(node, |item, text| match text.split_once('=') {
        Some((key, value)) => {
            let template = item.template.as_ref().and_then(|whole| whole.strip_prefix(key)?.strip_prefix('='));
            (key.to_owned(), Node { template: template.map(Into::into), ..item.with_text(value) })
        }
        None => (text.to_owned(), item.with(Value::Null)),
    })?;
    for child in node.children_mut() {
        if let Value::Literal(text) = &child.value {
            child.value = Value::Text(text.clone());
        }
    }
    Ok(())
}

/// Like `dictionary`, but a key without a value has the empty one.
fn labels(node: Option<&mut Node>) -> anyhow::Result<()> {
    let Some(node) = node else { return Ok(()) };
    dictionary(Some(&mut *node))?;
    for child in node.children_mut().into_iter().filter(|child| child.get("").is_none()) {
        child.value = Value::Text(String::new());
    }
    Ok(())
}

/// Turns a list of names into a mapping.
fn names(node: Option<&mut Node>, value: impl Fn(&Node) -> Node) -> anyhow::Result<()> {
    node.map_or(Ok(()), |node| to_map(node, |item, name| (name.to_owned(), value(item))))
}

fn to_map(node: &mut Node, entry: impl Fn(&Node, &str) -> (String, Node)) -> anyhow::Result<()> {
    if let Value::List(items) = &node.value {
        let convert = |item: &Node| {
            let text =
                item.text("").ok_or_else(|| item.error("expected a string: quote an entry that contains `: `"))?;
            let (key, value) = entry(item, text);
            value.charge().map(|()| (key, value))
        };
        node.value = Value::Map(items.iter().map(convert).collect::<anyhow::Result<BTreeMap<_, _>>>()?);
    }
    Ok(())
}

/// Turns `extra_hosts` into a list of `HOST=ADDRESS`.
fn hosts(node: Option<&mut Node>) -> anyhow::Result<()> {
    let Some(node) = node else { return Ok(()) };
    if let Value::Map(map) = &node.value {
        let mut entries = Vec::new();
        for (host, value) in map {
            let addresses = value.text("").map_or_else(|| value.texts(""), |address| vec![address]);
            value.location.charge(host.len() * addresses.len())?;
            entries.extend(addresses.into_iter().map(|address| value.with_text(format!("{host}={address}"))));
        }
        node.value = Value::List(entries);
    }
    for entry in node.children_mut() {
        if let Value::Text(text) = &mut entry.value {
            let separated = if text.contains('=') { text.clone() } else { text.replacen(':', "=", 1) };
            *text = separated.replace(['[', ']'], "");
        }
    }
    Ok(())
}
