//! Adapts a project to a machine that is not a node: bind mounts become copies of their files or volumes, and ports on
//! localhost stay inside the cluster.

mod content;
mod decide;
mod mount;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::binds;
use crate::cluster::Cluster;
use crate::commands::{Connection, bind_record};
use crate::load::{Node, Project};
use crate::names;
use crate::object::{Kind, Object};
use crate::translate::files::{self, Content, Contents};
use content::Source;
use decide::{Decision, KEY, Local, decide};
use mount::Mount;

pub(super) struct Shipment {
    /// The project without its references to this machine.
    pub(super) project: Project,
    pub(super) files: Contents,
    pub(super) uploads: Vec<Upload>,
}

/// An entry of [`Shipment::files`] whose image is still to be built.
pub(super) struct Upload {
    key: (String, String),
    tag: String,
    source: Source,
}

/// Decides about each bind mount, and prints the decisions. On a node, only those change that have a volume or [`KEY`].
pub(super) async fn plan(
    project: &Project,
    cluster: &Cluster,
    is_on_node: bool,
    live: &[Object],
) -> anyhow::Result<Shipment> {
    let mut shipment = Shipment { project: project.clone(), files: Contents::new(), uploads: Vec::new() };
    if !is_on_node {
        unpublish_localhost(&mut shipment.project, cluster, live).await?;
    }
    let mut mounts = mount::all(project, &cluster.scope, is_on_node, live);
    if mounts.is_empty() {
        return Ok(shipment);
    }
    let (claims, mut locations) = tokio::try_join!(cluster.list(&[Kind::Claim]), bind_record::read(cluster))?;
    locations.retain(|id, _| live.iter().all(|workload| workload.name() != id));
    locations.extend(live.iter().filter_map(|workload| Some((workload.name().to_owned(), binds::location(workload)?))));
    let exists = |volume: &str| claims.iter().any(|claim| claim.name() == cluster.scope.name(volume));
    mount::share_volumes(&mut mounts, exists);
    let ids: BTreeSet<String> = project.defined.keys().map(|service| cluster.scope.name(service)).collect();

    for mount in mounts.iter().filter(|mount| project.order.iter().any(|selected| selected == mount.service)) {
        let Mount { service, shown, volume, facts, .. } = mount;
        let decision = decide(facts);
        // An orphan may be this service under its former name.
        let mut former = locations.iter().filter(|(id, _)| **id == cluster.scope.name(service) || !ids.contains(*id));
        if let Some((node, path)) = former.find_map(|(_, old)| Some((&old.node, old.sources.get(facts.target)?)))
            && decision != Decision::Bind
            && facts.choice.is_none()
            && facts.local != Local::File
        {
            return Err(mount.refuse(&format!("would take the place of the data in {path} on {node}: run `up` there")));
        }
        check_unchosen(mount, &decision)?;
        let outcome = match decision {
            Decision::Bind => continue,
            Decision::Refuse(reason) => return Err(mount.refuse(reason)),
            Decision::Omit(reason) => {
                shipment.replace(mount, &Value::Null);
                format!("is not mounted, because {reason}")
            }
            Decision::Files => {
                shipment.add_files(mount, cluster)?;
                let hint = (facts.is_writable && facts.choice.is_none() && facts.local == Local::Directory)
                    .then(|| format!("; set `{KEY}: volume` if the service writes there"));
                format!("is copied to {}, read-only{}", facts.target, hint.unwrap_or_default())
            }
            Decision::Volume => {
                shipment.add_volume(mount, cluster)?;
                let state = match facts.local {
                    _ if exists(volume) => "",
                    Local::Directory => ", which starts without this machine's files; `compose cp` copies them",
                    _ => ", which is new",
                };
                format!("is kept in the volume {}{state}", cluster.scope.name(volume))
            }
        };
        eprintln!("{service}: {shown} {outcome}");
    }
    Ok(shipment)
}

/// Refuses a default that would hide the service's data, or publish local secrets.
fn check_unchosen(mount: &Mount<'_>, decision: &Decision) -> anyhow::Result<()> {
    let facts = &mount.facts;
    let is_copy = *decision == Decision::Files;
    let is_empty_bind = *decision == Decision::Bind && matches!(facts.local, Local::Missing | Local::EmptyDirectory);
    let claim = mount.live_claim();
    if facts.choice.is_some() {
        Ok(())
    } else if !claim.is_empty() && (is_copy || is_empty_bind && mount::is_generated(claim)) {
        Err(mount.refuse(&format!("would take the place of the volume {claim}")))
    } else if is_copy && mount.live.is_some_and(|volume| volume.host_path.is_some()) {
        Err(mount.refuse("would take the place of the files on its node: run `up` there"))
    } else if is_copy && [".env", ".git"].iter().any(|name| facts.source.join(name).exists()) {
        Err(mount.refuse("contains .env or .git, so a copy may publish secrets"))
    } else {
        Ok(())
    }
}

/// Builds the images of the copies that no Secret can hold.
pub(super) async fn upload(
    cluster: &Cluster,
    connection: &Connection,
    uploads: &[Upload],
    files: &mut Contents,
) -> anyhow::Result<()> {
    for Upload { key, tag, source } in uploads {
        let build = async {
            cluster.ensure_namespace().await?;
            let scratch = tempfile::tempdir()?;
            let is_preview = cluster.expiry().await?.is_some();
            let tag = if is_preview { &format!("{}/{tag}", names::PREVIEW_IMAGES) } else { tag };
            let request = source.build_request(tag, scratch.path())?;
            corten_cli::build::remote::build(&connection.builder, &cluster.namespace, &request).await
        };
        let image = build.await.with_context(|| format!("cannot copy {} to the cluster", source.path.display()))?;
        files.insert(key.clone(), Content::Image(image.reference));
    }
    Ok(())
}

impl Shipment {
    /// Sets fields of a mount, or removes it if they are null.
    fn replace(&mut self, mount: &Mount<'_>, fields: &Value) {
        let edit = |entry: &mut Node| {
            let is_match = entry.text("target") == Some(mount.facts.target);
            for (key, value) in fields.as_object().into_iter().flatten().filter(|_| is_match) {
                entry.set(&[key], value);
            }
            !is_match || !fields.is_null()
        };
        self.project.edit_service(mount.service, |service| service.retain("volumes", edit));
    }

    fn add_volume(&mut self, mount: &Mount<'_>, cluster: &Cluster) -> anyhow::Result<()> {
        let previous = mount.live_claim();
        if !previous.is_empty() && previous != cluster.scope.name(&mount.volume) && mount.facts.choice.is_none() {
            return Err(
                mount.refuse(&format!("would take the place of the volume {previous}: restore the former source"))
            );
        }
        self.project.root.set(&["volumes", &mount.volume], &json!({}));
        self.replace(mount, &json!({"type": "volume", "source": mount.volume, "volume": {"subpath": mount.subpath}}));
        Ok(())
    }

    fn add_files(&mut self, mount: &Mount<'_>, cluster: &Cluster) -> anyhow::Result<()> {
        let target = mount.facts.target;
        let key = (mount.service.to_owned(), target.to_owned());
        let source = Source { path: mount.facts.source.to_owned(), mount_points: mount.mount_points.clone() };
        let content = match source.read().map_err(|error| mount.refuse(&format!("cannot be copied: {error:#}")))? {
            Some(files) => {
                mount.entry.location.charge(files.iter().map(|file| file.bytes.len()).sum())?;
                Content::Inline(files)
            }
            None => {
                let tag = format!("{}-files-{}", cluster.scope.name(mount.service), names::hash(target.as_bytes()));
                // A dry run keeps this name.
                let live = mount.live.and_then(|volume| volume.image.as_ref()?.reference.clone());
                let image = live.unwrap_or_else(|| tag.clone());
                self.uploads.push(Upload { key: key.clone(), tag, source });
                Content::Image(image)
            }
        };
        self.files.insert(key, content);
        self.replace(mount, &json!({"type": files::TYPE}));
        Ok(())
    }
}

/// Keeps the ports on localhost inside the cluster, unless a node has them, where a proxy may depend on them.
async fn unpublish_localhost(project: &mut Project, cluster: &Cluster, live: &[Object]) -> anyhow::Result<()> {
    let is_loopback =
        |address: Option<&str>| address.and_then(|it| it.parse().ok()).is_some_and(|it: Ipv4Addr| it.is_loopback());
    for service in project.order.clone() {
        let id = cluster.scope.name(&service);
        let ports = project.unpublish(&service, |port| is_loopback(port.text("host_ip")));
        let node = live.iter().find(|workload| workload.name() == id).map_or("", binds::node);
        let is_local = |it: &Object| it.label(names::SERVICE) == id && is_loopback(it.published_address());
        ensure!(
            ports.is_empty() || node.is_empty() || !cluster.list(&[Kind::Service]).await?.iter().any(is_local),
            "{service} would lose its ports on the localhost of {node}: run `up` there, or move them to `expose`"
        );
        for port in &ports {
            let port = port.trim_end_matches("/tcp");
            eprintln!(
                "{service}: port {port} is not published on localhost; use `kubectl port-forward -n {} service/{id} {port}`",
                cluster.namespace
            );
        }
    }
    Ok(())
}

/// Returns a path below a directory with `/` as the separator, as containers and other machines have it.
fn below(path: &Path, directory: &Path) -> Option<String> {
    let parts: Vec<_> = path.strip_prefix(directory).ok()?.iter().map(|part| part.to_string_lossy()).collect();
    Some(parts.join("/"))
}
