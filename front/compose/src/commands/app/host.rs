//! `app host`.

use anyhow::{bail, ensure};
use clap::Subcommand;
use serde::Serialize;

use super::{App, Change, Format};
use crate::commands::application::Application;
use crate::commands::application::hosts::{Host, public_service};
use crate::commands::ps::print_table;
use crate::names;
use crate::object::{Kind, Object, pods};
use crate::translate::ingress::REDIRECT_ANNOTATION;
use crate::translate::routes::{self, Address};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Serve another host name or path, with its certificate
    Add {
        /// The name, with http:// for no certificate [default service: the one with the host name]
        #[arg(value_name = "[SERVICE=]HOST[:PORT][/PATH]", value_parser = Host::parse)]
        host: Host,
        /// Redirect its requests to this host name
        #[arg(long, value_name = "HOST")]
        redirect_to: Option<Address>,
        #[command(flatten)]
        change: Change,
    },
    /// Stop serving a host name or path
    #[command(alias = "rm")]
    Remove {
        /// The name, as `list` shows it
        #[arg(value_name = "HOST[/PATH]")]
        host: Address,
        #[command(flatten)]
        change: Change,
    },
    /// List the URLs that are served
    #[command(alias = "ls")]
    List(Format),
}

/// A URL that an Ingress serves.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Served {
    pub(super) url: String,
    service: String,
    pub(super) redirect_to: Option<String>,
}

pub(super) async fn run(command: &Command, app: &App) -> anyhow::Result<()> {
    match command {
        Command::Add { host, redirect_to, change } => {
            let host = Host { redirect: redirect_to.clone(), is_added: true, replaces_files: false, ..host.clone() };
            app.change(change, &format!("host add {}", host.address.name()), |application| add(application, host)).await
        }
        Command::Remove { host, change } => {
            app.change(change, &format!("host remove {}", host.name()), |application| remove(application, host)).await
        }
        Command::List(format) => {
            app.require_deployed()?;
            format.output.print(&served(&app.objects), |all| {
                let cells =
                    |it: &Served| [it.url.clone(), it.service.clone(), it.redirect_to.clone().unwrap_or_default()];
                print_table(["URL", "SERVICE", "REDIRECTS TO"], all.iter().map(cells).collect());
            })
        }
    }
}

fn add(application: &mut Application, mut host: Host) -> anyhow::Result<()> {
    let name = host.address.name();
    if let Ok(project) = application.restore(&[], None) {
        if host.service.is_empty() {
            // That of the same name, or of the one to which it redirects.
            let related = host.redirect.as_ref().unwrap_or(&host.address).name();
            let has_related = |service: &str| {
                let own = project.resource("services", service).and_then(|service| routes::of(service).ok());
                own.into_iter().flatten().any(|(address, _)| address.name() == related)
            };
            host.service = public_service(&project, has_related).or_else(|_| public_service(&project, |_| true))?;
        }
        ensure!(project.order.contains(&host.service), "no such service: {}", host.service);
        let is_replaced =
            |service: &str| application.settings.hosts.iter().any(|it| it.service == service && it.replaces_files);
        for (service, node) in project.defined.iter().filter(|(service, _)| !is_replaced(service)) {
            let is_taken = routes::of(node)?.iter().any(|(address, _)| address.name() == name);
            ensure!(!is_taken, "{name} is in `{}` of {service}: change it there, and deploy", routes::KEY);
        }
    }
    let hosts = &mut application.settings.hosts;
    match hosts.iter_mut().find(|old| old.address.name() == name) {
        Some(old) => {
            host.address.port = host.address.port.or(old.address.port.filter(|_| old.service == host.service));
            *old = Host { is_added: old.is_added, replaces_files: old.replaces_files, ..host };
        }
        None => hosts.push(host),
    }
    Ok(())
}

fn remove(application: &mut Application, address: &Address) -> anyhow::Result<()> {
    let (name, hosts) = (address.name(), &mut application.settings.hosts);
    let Some(index) = hosts.iter().position(|host| host.address.name() == name) else {
        bail!("no command has added {name}: `corten app host list` shows the names; edit others in the Compose file");
    };
    let removed = hosts.remove(index);
    if let Some(other) = hosts.iter().find(|other| other.redirect.as_ref().is_some_and(|to| to.name() == name)) {
        bail!("{} redirects to {name}: remove that first, or add it again without --redirect-to", other.address.name());
    }
    // Without it, the service would get the names in its files back, and those may be another application's.
    let mut own = hosts.iter_mut().filter(|other| other.service == removed.service && other.redirect.is_none());
    match own.next() {
        Some(next) => {
            next.address.port = next.address.port.or(removed.address.port);
            next.replaces_files |= removed.replaces_files;
        }
        None => {
            ensure!(!removed.replaces_files, "{name} is the last host name of {}: add another first", removed.service);
        }
    }
    Ok(())
}

/// Returns the URLs in the Ingresses among a project's objects, with the redirects last.
pub(super) fn served<'a>(objects: impl IntoIterator<Item = &'a Object> + Clone) -> Vec<Served> {
    let mut all = Vec::new();
    for ingress in objects.clone().into_iter().filter(|object| object.kind() == Kind::Ingress) {
        let id = ingress.label(names::SERVICE);
        let workload = objects.clone().into_iter().find(|object| object.is_workload() && object.name() == id);
        let target = ingress.annotation(REDIRECT_ANNOTATION).strip_suffix("$request_uri");
        all.extend(ingress.ingress_paths().map(|(host, path)| Served {
            url: format!("http{}://{host}{}", ingress.tls_secret(host).map_or("", |_| "s"), path.trim_end_matches('/')),
            service: workload.map_or(id, pods::service).to_owned(),
            redirect_to: target.map(str::to_owned),
        }));
    }
    all.sort_by_key(|served| served.redirect_to.is_some());
    all
}
