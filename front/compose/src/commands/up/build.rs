//! The build of a service's image.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use corten_cli::build::{Dockerfile, Options, remote};

use crate::cluster::Cluster;
use crate::commands::Connection;
use crate::commands::live::workload_of;
use crate::images::LocalImage;
use crate::load::Project;
use crate::names;
use crate::object::Object;
use crate::translate::required_architecture;

/// Builds on this node, or else remotely. Returns the image of a remote build.
pub(in crate::commands) async fn run(
    cluster: &Cluster,
    connection: &Connection,
    service: &str,
    request: &Options,
) -> anyhow::Result<Option<LocalImage>> {
    eprintln!("{service}: building {}", request.tags[0]);
    let result = match &connection.images {
        // A node builds for its own architecture.
        Some(images) => images.build(&Options { platform: None, ..request.clone() }).await.map(|_| None),
        None => {
            cluster.ensure_namespace().await?;
            remote::build(&connection.builder, &cluster.namespace, request).await.map(|image| Some(image.into()))
        }
    };
    result.with_context(|| format!("cannot build {service}"))
}

/// Returns the services, each after those whose images are its additional contexts.
pub(in crate::commands) fn order<'a>(project: &'a Project, services: &'a [String]) -> anyhow::Result<Vec<&'a str>> {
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
    services.iter().try_for_each(|name| visit(project, name, 0, &mut order))?;
    Ok(order)
}

/// Returns the build of a service. It keeps the architecture of its `live` workload, whose volumes cannot move.
pub(in crate::commands) fn request(project: &Project, name: &str, live: &[Object]) -> anyhow::Result<Options> {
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
    let running = workload_of(live, name).and_then(architecture);
    let inline = build.text("dockerfile_inline").map(|text| Dockerfile::Inline(text.into()));
    let file = build.text("dockerfile").map(|file| Dockerfile::Path(Path::new(context).join(file)));
    Ok(Options {
        context: context.into(),
        dockerfile: inline.or(file).unwrap_or_default(),
        build_args: build.pairs("args"),
        target: owned("target"),
        labels: build.pairs("labels"),
        secrets,
        contexts: additional_contexts,
        extra_hosts: list("extra_hosts").collect(),
        network: owned("network"),
        platform: required_architecture(name, service)?.or(running).map(platform),
        no_cache: build.flag("no_cache"),
        pull: build.flag("pull"),
        tags: [project.image(name)].into_iter().chain(list("tags")).collect(),
        ..Options::default()
    })
}

/// Returns the only architecture on which a workload runs, if there is one.
pub(in crate::commands) fn architecture(workload: &Object) -> Option<&str> {
    workload.pod_spec().node_selector.as_ref()?.get(names::ARCHITECTURE).map(String::as_str)
}

pub(super) fn platform(architecture: &str) -> String {
    format!("linux/{architecture}")
}
