//! `build`.

use std::collections::BTreeMap;

use anyhow::ensure;
use clap::Args;

use super::up::build;
use super::up::images::built;
use super::{Invocation, Opened, warn};
use crate::object::Kind;

#[derive(Args)]
pub(super) struct Arguments {
    /// Set a build argument; repeatable
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Pull base images even if they are present
    #[arg(long)]
    pull: bool,
    /// Also build the services' dependencies
    #[arg(long)]
    with_dependencies: bool,
    /// Services to build [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let Opened { project, cluster, connection, application } = invocation.open(&arguments.services, None).await?;
    let project = project.prepare()?;
    warn(&project.warnings);
    let mut args = Vec::new();
    for argument in &arguments.build_arg {
        let (name, value) = argument.split_once('=').map_or((&**argument, None), |(name, value)| (name, Some(value)));
        ensure!(!name.is_empty(), "invalid build argument `{argument}`: expected NAME=VALUE");
        let value = value.or_else(|| project.variables.get(name).map(String::as_str));
        args.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }
    let is_all = arguments.with_dependencies || arguments.services.is_empty();
    let mut services = build::order(&project, if is_all { &project.order } else { &arguments.services })?;
    services.retain(|name| project.defined[*name].get("build").is_some());
    if services.is_empty() {
        eprintln!("warning: no service has a `build` section");
        return Ok(());
    }
    let live = if connection.images.is_some() { Vec::new() } else { cluster.list(&Kind::WORKLOADS).await? };
    let mut references = BTreeMap::new();
    for name in services {
        let mut request = build::request(&project, name, &live)?;
        request.build_args.extend(args.iter().cloned());
        request.no_cache |= arguments.no_cache;
        request.pull |= arguments.pull;
        let image = match (build::run(&cluster, &connection, name, &request).await?, &connection.images) {
            (None, Some(images)) => images.find(&project.image(name)).await?,
            (remote, _) => remote,
        };
        references.extend(image.and_then(|image| Some((project.image(name), image.pinned?))));
    }
    if (application.is_some() || !live.is_empty())
        && let Err(error) = built::add(&cluster, &project, references).await
    {
        eprintln!("warning: `run` and `up` may need --build to use the new images: {error:#}");
    }
    Ok(())
}
