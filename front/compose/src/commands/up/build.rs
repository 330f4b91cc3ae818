//! Builds or pulls the image of each service, so that a failure changes nothing and a moved tag is noticed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, bail};

use super::Arguments;
use crate::images::{BuildRequest, Images, LocalImage};
use crate::load::{Node, Project};

/// Returns the local images by service. With `has_other_nodes`, one of those may have an image that is missing here.
pub(super) async fn prepare(
    project: &Project,
    images: Option<&dyn Images>,
    arguments: &Arguments,
    has_other_nodes: bool,
) -> anyhow::Result<BTreeMap<String, LocalImage>> {
    let wants_build = |service: &Node| arguments.build || service.text("pull_policy") == Some("build");
    let can_build = |service: &Node| service.get("build").is_some() && !arguments.no_build;
    let Some(images) = images else {
        let needs_build =
            |service: &Node| can_build(service) && (wants_build(service) || service.get("image").is_none());
        return match project.services().find(|(_, service)| needs_build(service)) {
            Some((name, _)) => bail!("cannot build {name}: run this command as root on a node, or use --no-build"),
            None => Ok(BTreeMap::new()),
        };
    };
    let mut built = BTreeSet::new();
    for name in build_order(project)? {
        let (service, image) = (&project.defined[name], project.image(name));
        if !can_build(service) {
            continue;
        }
        let is_missing = images.find(&image).await.map_err(|error| service.error(format!("{error:#}")))?.is_none();
        // As in Compose, a named image is pulled if possible, and built otherwise.
        let may_pull = service.get("image").is_some() && service.text("pull_policy") != Some("never");
        if wants_build(service) || (is_missing && !(may_pull && images.pull(&image).await.is_ok())) {
            eprintln!("{name}: building {image}");
            images.build(&request(project, name)?).await.with_context(|| format!("cannot build {name}"))?;
            built.insert(image);
        }
    }
    let mut found = BTreeMap::new();
    for (name, service) in project.services() {
        let (image, policy) = (project.image(name), service.text("pull_policy"));
        let location = service.get("image").unwrap_or(service);
        let mut local = images.find(&image).await.map_err(|error| location.error(format!("{error:#}")))?;
        let may_pull = service.get("image").is_some() && policy != Some("never") && !built.contains(&image);
        if may_pull && (local.is_none() || policy == Some("always")) {
            eprintln!("{name}: pulling {image}");
            match images.pull(&image).await {
                Ok(()) => local = images.find(&image).await?,
                Err(error) if has_other_nodes => eprintln!("warning: {error:#}; the nodes will look for the image"),
                Err(error) => return Err(location.error(format!("{error:#}"))),
            }
        }
        if local.is_none() && !has_other_nodes {
            return Err(location.error(format!("no such image: {image}")));
        }
        found.extend(local.map(|local| (name.to_owned(), local)));
    }
    Ok(found)
}

/// Returns the services, each after those whose images are its additional contexts.
fn build_order(project: &Project) -> anyhow::Result<Vec<&str>> {
    fn visit<'a>(project: &'a Project, name: &'a str, depth: usize, order: &mut Vec<&'a str>) -> anyhow::Result<()> {
        for (_, context) in project.defined[name].entries("build.additional_contexts") {
            let Some(base) = context.text("").and_then(|text| text.strip_prefix("service:")) else { continue };
            if !project.defined.contains_key(base) {
                return Err(context.error(format!("no such service: {base}")));
            }
            if depth > project.defined.len() {
                return Err(context.error("the additional contexts have a cycle"));
            }
            if !order.contains(&base) {
                visit(project, base, depth + 1, order)?;
            }
        }
        order.extend((!order.contains(&name)).then_some(name));
        Ok(())
    }
    let mut order = Vec::new();
    project.order.iter().try_for_each(|name| visit(project, name, 0, &mut order))?;
    Ok(order)
}

fn request(project: &Project, name: &str) -> anyhow::Result<BuildRequest> {
    let service = project.resource("services", name).unwrap_or(&project.defined[name]);
    let build = service.get("build").unwrap_or(service);
    let owned = |key: &str| build.text(key).map(str::to_owned);
    let list = |key: &str| build.texts(key).into_iter().map(str::to_owned);
    let context = build.require("context")?;
    if build.get("dockerfile").is_some() && build.get("dockerfile_inline").is_some() {
        return Err(build.error("`dockerfile` and `dockerfile_inline` exclude each other"));
    }
    let mut secrets = BTreeMap::new();
    for entry in build.items("secrets") {
        let source = entry.require("source")?;
        let content = project
            .content("secrets", source)
            .ok_or_else(|| entry.error(format!("a build cannot read the secret {source}")))?;
        secrets.insert(entry.text("target").unwrap_or(source).to_owned(), content.to_vec());
    }
    let mut additional_contexts = build.pairs("additional_contexts");
    for context in additional_contexts.values_mut() {
        if let Some(base) = context.strip_prefix("service:") {
            *context = format!("docker-image://{}", project.image(base));
        }
    }
    Ok(BuildRequest {
        context: context.to_owned(),
        dockerfile: build.text("dockerfile").map(|file| Path::new(context).join(file)),
        dockerfile_inline: owned("dockerfile_inline"),
        args: build.pairs("args"),
        target: owned("target"),
        labels: build.pairs("labels"),
        secrets,
        additional_contexts,
        extra_hosts: list("extra_hosts").collect(),
        network: owned("network"),
        no_cache: build.flag("no_cache"),
        pull: build.flag("pull"),
        tags: [project.image(name)].into_iter().chain(list("tags")).collect(),
    })
}
