//! Everything that `up` and `run` decide before they change a service.

use std::collections::BTreeMap;

use anyhow::ensure;
use corten_api::node_network::internal_ip;
use corten_api::well_known::HOSTNAME_LABEL;
use futures::future::LocalBoxFuture;
use kube::api::ListParams;

use super::credentials::Credentials;
use super::images::{self, Image, Resolver};
use super::pulled::{self, Pulled};
use super::revision::{self, Restarts};
use super::rollout::Rollout;
use super::{binds, docker_volumes, preflight, probe, prune, ship};
use crate::cluster::{Cluster, Watcher, concurrently};
use crate::commands::application::{Application, Definition};
use crate::commands::deploy::review;
use crate::commands::{Connection, bind_record, live, release, warn};
use crate::json::contains;
use crate::load::{Project, is_enabled, release_command};
use crate::object::{Kind, Object, pods};
use crate::translate::files::Content;
use crate::translate::{DockerSocket, Manifests, Target, Workload, translate};

/// The options of an `up` or `run` command.
#[derive(Default)]
pub(in crate::commands) struct Request<'a> {
    /// The services on the command line. None stands for all.
    pub(in crate::commands) services: &'a [String],
    pub(in crate::commands) images: images::Options,
    pub(in crate::commands) volumes: docker_volumes::Options,
    pub(in crate::commands) scale: &'a [(String, u64)],
    pub(in crate::commands) no_deps: bool,
    pub(in crate::commands) remove_orphans: bool,
    pub(in crate::commands) force_recreate: bool,
    /// The named service is for a one-off container, and its workload is left alone.
    pub(in crate::commands) is_one_off: bool,
    pub(in crate::commands) is_dry_run: bool,
    /// The application whose settings the project has.
    pub(in crate::commands) application: Option<&'a Application>,
}

/// A check of a draft, which may ask the user.
pub(in crate::commands) type Reviewer<'a> = dyn Fn(Project, Manifests) -> LocalBoxFuture<'a, anyhow::Result<()>> + 'a;

pub(in crate::commands) struct Plan {
    pub(in crate::commands) cluster: Cluster,
    pub(in crate::commands) target: Target,
    pub(in crate::commands) manifests: Manifests,
    /// The service of a one-off container, which is not in the manifests.
    pub(in crate::commands) one_off: Option<Workload>,
    /// The application's record for after the rollout.
    pub(in crate::commands) application: Option<Application>,
    /// It is made from that record, and not from files on this machine.
    pub(in crate::commands) is_stored: bool,
    /// The workloads, and their pods and ReplicaSets.
    pub(super) live: Vec<Object>,
    pub(super) parts: Vec<Object>,
    /// The Jobs that have earlier settings, and are not run again for the new ones.
    pub(super) outdated: Vec<Object>,
    /// The orphans to remove.
    pub(super) removed: Vec<Object>,
    pub(super) restarts: Restarts,
    pub(super) images: BTreeMap<String, Image>,
    pub(super) credentials: Credentials,
    pub(super) copies: Vec<docker_volumes::Copy>,
    pulled: Option<Pulled>,
}

impl Plan {
    /// Returns a plan for a project of which nothing exists yet.
    pub(super) fn with(
        cluster: Cluster,
        target: Target,
        manifests: Manifests,
        credentials: Credentials,
        images: BTreeMap<String, Image>,
    ) -> Self {
        Self {
            cluster,
            target,
            manifests,
            one_off: None,
            application: None,
            is_stored: false,
            live: Vec::new(),
            parts: Vec::new(),
            outdated: Vec::new(),
            removed: Vec::new(),
            restarts: Restarts::new(),
            images,
            credentials,
            copies: Vec::new(),
            pulled: None,
        }
    }

    /// Checks the project against the cluster, and builds and pulls its images.
    pub(in crate::commands) async fn new(
        project: &Project,
        cluster: Cluster,
        connection: &Connection,
        request: &Request<'_>,
    ) -> anyhow::Result<Self> {
        Self::reviewed(project, cluster, connection, request, &|_, _| Box::pin(async { Ok(()) })).await
    }

    /// Like [`Self::new`]. Before any build, `review` gets the project and its manifests without the images' settings.
    pub(in crate::commands) async fn reviewed(
        project: &Project,
        cluster: Cluster,
        connection: &Connection,
        request: &Request<'_>,
        review: &Reviewer<'_>,
    ) -> anyhow::Result<Self> {
        let project = &project.with_release_commands(!request.is_one_off)?;
        for (service, _) in request.scale {
            ensure!(project.order.contains(service), "--scale: no such service: {service}");
        }
        let (live, ingresses, nodes, mut resolver) = tokio::try_join!(
            cluster.list(&Kind::WORKLOADS),
            cluster.list(&[Kind::Ingress]),
            nodes(&cluster, connection),
            Resolver::new(project, &cluster, connection, request.is_dry_run),
        )?;
        let current = request.application.map(|application| application.following(&live));
        let definition = current.as_ref().and_then(|application| application.definition.as_ref());
        (resolver.released, resolver.is_one_off) = (definition.map(|it| &it.images), request.is_one_off);
        let mut target = target(&cluster, connection, request, &nodes);
        target.observe(&nodes, &live, &ingresses);
        let shipment = Box::pin(ship::plan(project, &cluster, target.node.is_some(), &live)).await?;
        let project = &shipment.project;
        target.files = shipment.files;
        target.docker_socket = docker_socket(project, connection);
        let is_named = |service: &String| {
            let owner = project.defined[service].text(release_command::OWNER).unwrap_or(service);
            request.services.is_empty() || request.services.iter().any(|named| named == owner)
        };
        // A one-off container changes nothing that an application runs, and repeats none of its migrations.
        let keeps_release = request.is_one_off && request.application.is_some() && !request.images.renews();
        let is_kept = |service: &str| request.no_deps || (keeps_release && is_present(service, &live));
        let mut selected = project.order.clone();
        selected.retain(|service| is_named(service) || !is_kept(service));
        let translate_selected = |target: &Target| {
            let mut manifests = translate(project, target)?;
            manifests.workloads.retain(|workload| selected.contains(&workload.name));
            anyhow::Ok(manifests)
        };
        let draft = translate_selected(&target)?;
        warn(&draft.warnings);

        let (removed, kept) = orphans(project, &cluster, &live, request.remove_orphans);
        preflight::check_mounts(project, &draft, &kept)?;
        warn(&binds::check(&draft, &live, &removed)?);
        review(project.clone(), draft.clone()).await?;
        let checks = Box::pin(async {
            if target.has_other_nodes {
                let record = cluster.scope.record(bind_record::NAME);
                warn(&binds::check_recorded(&draft, &live, &bind_record::read(&cluster).await?, &record)?);
                preflight::check_volume_nodes(&cluster, &draft, connection.node.as_deref()).await?;
            }
            preflight::check_ports(&cluster, &draft, &removed, target.node.is_some()).await?;
            let may_ask = !request.is_dry_run && !request.is_one_off;
            docker_volumes::choose(&cluster, project, &request.volumes, &connection.docker_dirs, may_ask).await
        });
        let images = Box::pin(resolver.prepare(&selected, &request.images, &live, target.has_other_nodes));
        let parts = cluster.list(&[Kind::Pod, Kind::ReplicaSet]);
        // On a node, requests are quick, and the checks may ask a question.
        let (copies, mut images, parts) = if connection.docker_dirs.is_empty() {
            tokio::try_join!(checks, images, parts)?
        } else {
            (checks.await?, images.await?, parts.await?)
        };
        if !request.is_dry_run {
            Box::pin(ship::upload(&cluster, connection, &shipment.uploads, &mut target.files)).await?;
        }
        if request.application.is_some() && connection.images.is_none() {
            let copied = if request.is_one_off { &[] } else { &selected[..] };
            Box::pin(resolver.copy(&mut images, copied, &live)).await?;
        }
        images.iter().for_each(|(service, image)| image.add_to(service, &mut target));
        target.images_pending = false;
        if images.values().any(|image| image.local.is_none()) {
            let recorded = translate_selected(&target).ok();
            let gets_new_pods = |service: &str| {
                let workload = recorded.as_ref()?.workloads.iter().find(|workload| workload.name == service)?;
                let running = revision::hash(live::workload_of(&live, service).map_or("", live::revision));
                Some(running != workload.revision || (request.force_recreate && is_named(&workload.name)))
            };
            Box::pin(resolver.read_settings(&mut images, &selected, gets_new_pods)).await;
            images.iter().for_each(|(service, image)| image.add_to(service, &mut target));
        }
        let pulled = resolver.finish();
        let is_incomplete = connection.images.is_some() && images.values().any(|image| image.local.is_none());
        let mut manifests = match translate_selected(&target) {
            Err(error) if request.is_dry_run && is_incomplete => {
                eprintln!("warning: users are shown as root, because some images are not here yet: {error:#}");
                target.images_pending = true;
                translate_selected(&target)?
            }
            result => result?,
        };
        copies.iter().for_each(|copy| copy.provide(&mut manifests));
        if let Some(conflict) = super::claims::align(&cluster, &mut manifests).await?.pop() {
            anyhow::bail!(conflict);
        }
        manifests.warnings.retain(|warning| !draft.warnings.contains(warning));
        warn(&manifests.warnings);
        manifests.workloads.iter_mut().try_for_each(|workload| images[&workload.name].pin(workload))?;
        let external = manifests.workloads.iter_mut().filter(|workload| !images[&workload.name].is_internal);
        let credentials = Credentials::collect(&cluster, &*connection.registries, external).await?;
        let one_off = manifests.workloads.pop_if(|_| request.is_one_off);

        let forced = manifests.workloads.iter().filter(|workload| request.force_recreate && is_named(&workload.name));
        let restarts = forced.map(|workload| (workload.id.clone(), "of --force-recreate")).collect();
        let removed = removed.into_iter().cloned().collect();
        let mut plan = Self::with(cluster, target, manifests, credentials, images);
        plan = Self { one_off, live, parts, removed, restarts, copies, pulled, ..plan };
        // A definition has all services, so an update of some keeps the earlier one.
        if let Some(application) = request.application.filter(|_| request.services.is_empty()) {
            plan.application = Some(plan.define(application, project, request).await);
        }
        Box::pin(plan.find_restarts(request.is_dry_run)).await?;
        Ok(plan)
    }

    /// Returns an application with this plan as its release.
    async fn define(&self, application: &Application, project: &Project, request: &Request<'_>) -> Application {
        let mut application = application.clone();
        application.settings.memory = project.memory.clone();
        let earlier = application.definition.take();
        application.definition = Some(Definition {
            model: project.model(),
            files: self.target.files.clone().into_iter().collect(),
            images: Definition::storable(project, &self.images),
            node: self.target.node.clone(),
            address: self.target.address.clone(),
            docker_sockets: self.target.docker_socket.sources.clone(),
            scale: request.scale.iter().cloned().collect(),
            revisions: BTreeMap::new(),
            repository: review::repository(&project.directory).or(earlier.and_then(|it| it.repository)),
            author: self.cluster.user().await.to_owned(),
        });
        application
    }

    /// Finds the services that need new pods for another reason than their settings, and sets all revisions.
    async fn find_restarts(&mut self, is_dry_run: bool) -> anyhow::Result<()> {
        let mut warnings = Vec::new();
        for workload in &self.manifests.workloads {
            let Some(old) = self.live.iter().find(|old| old.name() == workload.id) else { continue };
            let image = &self.images[&workload.name];

            // Pods that name their image by tag run what their node had.
            let is_newly_pinned = pods::image(&workload.object).contains('@') && !pods::image(old).contains('@');
            let id = if image.is_unresolved && !is_dry_run {
                self.credentials.store(&self.cluster).await?;
                Some(probe::image_id(&self.cluster, workload).await?)
            } else {
                image.local.as_ref().filter(|_| is_newly_pinned).map(|local| local.id.clone())
            };
            let own = self.parts.iter().filter(|pod| pods::belongs_to(pod, &workload.id) && !pod.is_terminating());
            let running: Vec<&str> = own.map(pods::image_id).filter(|id| !id.is_empty()).collect();
            if id.is_some_and(|id| running.is_empty() || running.iter().any(|other| *other != id)) {
                self.restarts.insert(workload.id.clone(), "its pods do not run the current image");
            }
            if old.pod_spec().image_pull_secrets.is_none() && workload.object.pod_spec().image_pull_secrets.is_some() {
                if (running.len() as u64) < workload.replicas || old.replicas().unwrap_or(0) < workload.replicas {
                    self.restarts.insert(workload.id.clone(), "its new pods need the registry's credentials");
                } else if self.target.has_other_nodes || self.target.node.is_none() {
                    warnings.push(workload.id.clone());
                }
            }
        }
        revision::add_dependents(&self.manifests.workloads, &mut self.restarts);
        revision::align(&mut self.manifests.workloads, &self.live, &self.parts, &mut self.restarts)?;
        for workload in self.manifests.workloads.iter().filter(|workload| warnings.contains(&workload.id)) {
            if self.live.iter().any(|old| live::revision(old) == workload.revision) {
                let service = &workload.name;
                eprintln!(
                    "warning: {service} started without the registry's credentials, so other nodes may fail to pull its \
                     image; `up --force-recreate {service}` adds them"
                );
            }
        }
        Ok(())
    }

    /// Has the server validate the objects, removes the orphans, and applies what the services share.
    pub(in crate::commands) async fn admit(&mut self) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        preflight::admit(cluster, &self.manifests, &self.removed.iter().collect::<Vec<_>>()).await?;
        self.credentials.store(cluster).await?;
        if let Some(pulled) = &self.pulled {
            pulled::write(cluster, pulled).await?;
        }
        for copy in &self.copies {
            copy.run(cluster, &self.manifests, &self.target).await?;
        }
        self.apply_shared().await
    }

    pub(in crate::commands) async fn apply_shared(&self) -> anyhow::Result<()> {
        concurrently(self.manifests.shared.iter().map(|object| self.cluster.apply(object))).await.map(drop)
    }

    /// Returns whether the workloads exist, and all that they need but Secrets is among the `existing` objects.
    pub(in crate::commands) fn changes_only_workloads(&self, existing: &[Object]) -> bool {
        let is_present = |wanted: &Object| match find(existing, wanted) {
            // A new one has a new name, so it affects no running pod.
            None => wanted.kind() == Kind::Secret,
            Some(live) => {
                live.is_workload()
                    || (contains(live.json(), wanted.json()) && !preflight::needs_recreation(live, wanted))
            }
        };
        self.removed.is_empty()
            && self.copies.is_empty()
            && self.pulled.is_none()
            && self.credentials.added().next().is_none()
            && self.manifests.external.is_empty()
            && self.manifests.objects().filter(|object| object.kind() != Kind::Namespace).all(is_present)
    }

    /// Takes the place of [`Self::admit`] if the plan [changes only workloads](Self::changes_only_workloads).
    pub(in crate::commands) async fn admit_workloads(&self, existing: &[Object]) -> anyhow::Result<()> {
        let added = self.manifests.shared.iter().filter(|wanted| find(existing, wanted).is_none());
        let create = async |secret: &Object| {
            self.cluster.get_own(secret.kind(), secret.name()).await?;
            self.cluster.apply(secret).await
        };
        tokio::try_join!(concurrently(added.map(create)), self.validate_workloads()).map(drop)
    }

    async fn validate_workloads(&self) -> anyhow::Result<()> {
        let is_changed = |workload: &&Workload| self.live.iter().all(|old| live::revision(old) != workload.revision);
        let changed: Vec<&Workload> = self.manifests.workloads.iter().filter(is_changed).collect();
        // The refusal of a single rolling update leaves everything as it is.
        if matches!(changed[..], [workload] if workload.is_stateless) {
            return Ok(());
        }
        let validate = async |workload: &Workload| {
            let object = preflight::validate_object(&self.cluster, &workload.object);
            tokio::try_join!(object, preflight::validate_pod(&self.cluster, workload))
        };
        concurrently(changed.into_iter().map(validate)).await.map(drop)
    }

    /// Deletes what the project no longer needs, and completes the release, which the history calls `change`.
    pub(in crate::commands) async fn finish(&self, connection: &Connection, change: &str) -> anyhow::Result<()> {
        let mut application = self.application.clone();
        if let Some(definition) = application.as_mut().and_then(|application| application.definition.as_mut()) {
            let workloads = self.manifests.workloads.iter();
            definition.revisions.extend(workloads.map(|it| (it.id.clone(), revision::hash(&it.revision).to_owned())));
        }
        concurrently(self.outdated.iter().map(|job| live::exclude(&self.cluster, job))).await?;
        // The release is recorded even if this fails.
        let pruned = prune::prune(&self.cluster, &*connection.registries, &self.manifests).await;
        if release::commit(&self.cluster, application, change).await.and_then(|it| pruned.map(|()| it))? {
            // The oldest release may have been the last to use a secret or config.
            prune::prune(&self.cluster, &*connection.registries, &self.manifests).await?;
        }
        Ok(())
    }

    pub(in crate::commands) async fn rollout(&self) -> anyhow::Result<Rollout<'_>> {
        Ok(self.rollout_with(Rollout::watch(&self.cluster).await?))
    }

    pub(in crate::commands) fn rollout_with(&self, watcher: Watcher) -> Rollout<'_> {
        let mut rollout = Rollout::new(&self.cluster, &self.manifests, watcher);
        (rollout.target, rollout.prepares_binds) = (Some(&self.target), !self.is_stored);
        let unchecked = self.manifests.workloads.iter().filter(|workload| self.is_unchecked(workload));
        rollout.unchecked = unchecked.map(|workload| workload.name.clone()).collect();
        rollout
    }

    /// Returns the names by digest of the remote builds.
    pub(in crate::commands) fn remote_builds(&self) -> impl Iterator<Item = &str> {
        let services = self.target.images.values().filter(|image| image.architecture.is_some());
        let copies = self.target.files.values().filter_map(|content| match content {
            Content::Image(name) => Some(name.as_str()),
            Content::Inline(_) => None,
        });
        services.filter_map(|image| image.pinned.as_deref()).chain(copies)
    }

    /// Returns whether a service names its image by a tag, of which the command knows nothing.
    pub(super) fn is_unchecked(&self, workload: &Workload) -> bool {
        !self.is_stored && self.images[&workload.name].is_unchecked() && !pods::image(&workload.object).contains('@')
    }
}

/// Returns the object that has the kind and name of a wanted one, unless it is being deleted.
fn find<'a>(existing: &'a [Object], wanted: &Object) -> Option<&'a Object> {
    existing.iter().find(|live| live.kind() == wanted.kind() && live.name() == wanted.name() && !live.is_terminating())
}

/// Returns whether a service exists and has not been stopped.
pub(super) fn is_present(service: &str, live: &[Object]) -> bool {
    live::workload_of(live, service).is_some_and(|workload| !workload.is_stopped())
}

pub(super) async fn nodes(cluster: &Cluster, connection: &Connection) -> anyhow::Result<Vec<Object>> {
    match cluster.search(Kind::Node, None, &ListParams::default()).await {
        // A user who is confined to a namespace may not list nodes.
        Err(_) if connection.node.is_none() => Ok(Vec::new()),
        result => Ok(result?.0),
    }
}

fn target(cluster: &Cluster, connection: &Connection, request: &Request<'_>, nodes: &[Object]) -> Target {
    let stored_scale = request.application.into_iter().flat_map(|application| application.settings.scale.clone());
    let node = nodes.iter().find(|node| Some(node.name()) == connection.node.as_deref());
    Target {
        namespace: Some(cluster.namespace.clone()),
        node: node.map(|node| node.label(HOSTNAME_LABEL).to_owned()),
        address: node.and_then(|node| internal_ip(node.typed()?)).map(|address| address.to_string()),
        scale: stored_scale.chain(request.scale.iter().cloned()).collect(),
        salt: request.application.map(|application| application.salt.clone()),
        has_other_nodes: nodes.len() > 1,
        has_extensions: true,
        images_pending: true,
        ..Target::default()
    }
}

fn docker_socket(project: &Project, connection: &Connection) -> DockerSocket {
    let Some(api) = &connection.docker_api else { return DockerSocket::default() };
    let mounts = project.defined.values().flat_map(|service| service.items("volumes"));
    let sources = mounts.filter(|mount| mount.text("type") == Some("bind")).filter_map(|mount| mount.text("source"));
    DockerSocket {
        path: Some(api.socket().display().to_string()),
        sources: sources.filter(|source| api.is_at(source.as_ref())).map(str::to_owned).collect(),
    }
}

/// Returns the workloads of services that are no longer defined: those to remove, and those that stay.
fn orphans<'a>(
    project: &Project,
    cluster: &Cluster,
    live: &'a [Object],
    remove: bool,
) -> (Vec<&'a Object>, Vec<&'a Object>) {
    let is_defined =
        |workload: &&Object| project.defined.keys().any(|service| cluster.scope.name(service) == workload.name());
    let orphans: Vec<&Object> = live.iter().filter(|workload| !is_defined(workload)).collect();
    if remove || is_enabled(&project.variables, "COMPOSE_REMOVE_ORPHANS") {
        return (orphans, Vec::new());
    }
    if !orphans.is_empty() && !is_enabled(&project.variables, "COMPOSE_IGNORE_ORPHANS") {
        let list: Vec<&str> = orphans.iter().map(|workload| workload.name()).collect();
        eprintln!("warning: found orphan services ({}): remove them with --remove-orphans", list.join(", "));
    }
    (Vec::new(), orphans)
}
