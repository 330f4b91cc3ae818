//! `app remove`.

use std::collections::BTreeSet;

use anyhow::ensure;
use clap::Args;
use corten_api::well_known::ACME_DIRECTORY_ANNOTATION;
use kube::api::ListParams;

use super::App;
use crate::cluster::Cluster;
use crate::commands::application::Application;
use crate::commands::down;
use crate::names;
use crate::object::{Kind, Object};

#[derive(Args)]
pub(super) struct Arguments {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(arguments: &Arguments, app: &App) -> anyhow::Result<()> {
    let cluster = &app.cluster;
    let claims = down::own_claims(cluster, &[]).await?;
    if Application::read(cluster).await?.is_none() && claims.is_empty() {
        app.require_deployed()?;
    }
    eprintln!("This removes {} from namespace {}, with its settings and images.", cluster.project, cluster.namespace);
    super::host::served(&app.objects).iter().for_each(|served| eprintln!("{} is no longer served.", served.url));
    if !claims.is_empty() {
        let names = Vec::from_iter(claims.iter().map(Object::name)).join(", ");
        eprintln!("The data in the volumes {names} is deleted; `corten compose down` would keep it.");
    }
    ensure!(arguments.yes || corten_cli::confirm("use --yes")?, "nothing was removed");

    let certificates = own_certificates(cluster).await?;
    down::remove_project(
        cluster,
        &down::Removal { claims, certificates, is_final: true, frees_images: true, timeout: None },
    )
    .await
}

/// Returns the certificates that the cluster has ordered for the project's Ingresses, and that no other Ingress names.
async fn own_certificates(cluster: &Cluster) -> anyhow::Result<Vec<Object>> {
    let ingresses = cluster.select(Kind::Ingress, &ListParams::default()).await?;
    let named = |is_own: bool| {
        let chosen = ingresses.iter().filter(|ingress| (ingress.label(names::PROJECT) == cluster.project) == is_own);
        let entries = chosen.flat_map(|ingress| ingress.ingress_spec().tls.iter().flatten());
        BTreeSet::from_iter(entries.filter_map(|tls| tls.secret_name.as_deref()))
    };
    let mut certificates = Vec::new();
    for name in &named(true) - &named(false) {
        let secret = cluster.get(Kind::Secret, name).await?;
        certificates.extend(secret.filter(|secret| !secret.annotation(ACME_DIRECTORY_ANNOTATION).is_empty()));
    }
    Ok(certificates)
}
