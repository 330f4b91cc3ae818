//! `app remove`.

use anyhow::ensure;
use clap::Args;

use super::App;
use crate::commands::application::Application;
use crate::commands::down;
use crate::object::{Kind, Object};

/// Annotation of a Secret with a certificate that the cluster has ordered.
const ORDERED_ANNOTATION: &str = "ingress.corten.dev/acme-directory";

#[derive(Args)]
pub(super) struct Arguments {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(arguments: &Arguments, app: &App) -> anyhow::Result<()> {
    let cluster = &app.cluster;
    let application = Application::read(cluster).await?;
    let definition = application.as_ref().and_then(|application| application.definition.as_ref());
    let external = definition.map(|definition| definition.model.external_volumes()).transpose()?;
    let claims = down::own_claims(cluster, &external.unwrap_or_default()).await?;
    if application.is_none() && claims.is_empty() {
        app.require_deployed()?;
    }
    eprintln!("This removes {} from namespace {}, with its settings and images.", cluster.project, cluster.namespace);
    super::host::served(&app.objects).iter().for_each(|served| eprintln!("{} is no longer served.", served.url));
    if !claims.is_empty() {
        let names = Vec::from_iter(claims.iter().map(Object::name)).join(", ");
        eprintln!("The data in the volumes {names} is deleted; `corten compose down` would keep it.");
    }
    ensure!(arguments.yes || corten_cli::confirm("use --yes")?, "nothing was removed");

    let entries = app.objects.iter().flat_map(|object| object.ingress_spec().tls.iter().flatten());
    let mut certificates = Vec::new();
    for name in entries.filter_map(|tls| tls.secret_name.as_deref()) {
        let secret = cluster.get(Kind::Secret, name).await?;
        certificates.extend(secret.filter(|secret| !secret.annotation(ORDERED_ANNOTATION).is_empty()));
    }
    down::remove_project(
        cluster,
        &down::Removal { claims, certificates, is_final: true, frees_images: true, timeout: None },
    )
    .await
}
