//! `pull`.

use anyhow::bail;
use clap::Args;

use super::up::images::Resolver;
use super::up::pulled;
use super::{Invocation, Opened, warn};

#[derive(Args)]
pub(super) struct Arguments {
    /// Also pull the images of the services' dependencies
    #[arg(long)]
    include_deps: bool,
    /// Skip the images that can be built
    #[arg(long)]
    ignore_buildable: bool,
    /// Succeed even if an image cannot be pulled
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Do not print the results
    #[arg(short, long)]
    quiet: bool,
    /// Services whose images to pull [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let Opened { project, cluster, connection, .. } = invocation.open(&arguments.services, None).await?;
    warn(&project.warnings);
    let mut resolver = Resolver::new(&project, &cluster, &connection, false).await?;
    resolver.is_quiet = arguments.quiet;
    let mut failed = Vec::new();
    for (name, service) in project.services() {
        if !arguments.include_deps
            && !arguments.services.is_empty()
            && !arguments.services.iter().any(|named| named == name)
        {
            continue;
        }
        let is_buildable = service.get("build").is_some();
        let is_skipped = service.get("image").is_none()
            || matches!(service.text("pull_policy"), Some("never" | "build"))
            || (is_buildable && arguments.ignore_buildable);
        let result = if is_skipped { Ok("skipped") } else { Box::pin(resolver.pull(name)).await.map(|_| "pulled") };
        match result {
            Ok(_) if arguments.quiet => {}
            Ok(outcome) => eprintln!("{name}: {outcome}"),
            Err(error) if is_buildable || arguments.ignore_pull_failures => eprintln!("warning: {name}: {error:#}"),
            Err(error) => failed.push(format!("{name}: {error:#}")),
        }
    }
    if let Some(record) = resolver.finish() {
        cluster.ensure_namespace().await?;
        pulled::write(&cluster, &record).await?;
    }
    if !failed.is_empty() {
        bail!("{}", failed.join("\n"));
    }
    Ok(())
}
