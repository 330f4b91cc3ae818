//! The plan for an application's stored release, which needs no files, and builds and pulls nothing.
//!
//! Invariant: anyone who may deploy can write the record, so it makes this machine read, create and grant nothing.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use serde_json::json;

use super::credentials::Credentials;
use super::images::Image;
use super::plan::{self, Plan};
use super::revision::{self, Restarts};
use super::{binds, claims};
use crate::cluster::Cluster;
use crate::commands::application::{Application, Definition};
use crate::commands::{Connection, live, warn};
use crate::load::Project;
use crate::names;
use crate::object::{Kind, Object, pods};
use crate::translate::files::Content;
use crate::translate::{Manifests, Target, Workload, translate};

/// The operation to perform on a stored release.
#[derive(Clone, Copy)]
pub(in crate::commands) enum Purpose<'a> {
    /// Update the services on which the changes since these settings have an effect.
    Update(&'a Application),
    /// Run a one-off container of a service, with an override file.
    OneOff(&'a [String], &'a str),
}

impl Plan {
    pub(in crate::commands) async fn stored(
        application: &Application,
        purpose: Purpose<'_>,
        cluster: Cluster,
        connection: &Connection,
    ) -> anyhow::Result<Self> {
        application.definition()?;
        let (live, parts, ingresses, nodes) = tokio::try_join!(
            cluster.list(&Kind::WORKLOADS),
            cluster.list(&[Kind::Pod, Kind::ReplicaSet]),
            cluster.list(&[Kind::Ingress]),
            plan::nodes(&cluster, connection),
        )?;
        ensure!(!live.is_empty(), "{} is not running: run `corten deploy`", cluster.project);
        let application = &application.following(&live);
        let definition = application.definition()?;
        let translate = |application: &Application, project: &Project| {
            let mut target = target(&cluster.namespace, application)?;
            target.observe(&nodes, &live, &ingresses);
            let project = project.with_release_commands(matches!(purpose, Purpose::Update(_)))?;
            anyhow::Ok((translate(&project, &target)?, target))
        };
        let (mut one_off, mut outdated) = (None, Vec::new());
        // A service with `restart: "no"` may be a Job that never ends.
        let is_running = |job: &Workload| live.iter().any(|old| old.name() == job.id && !live::has_finished(old, []));
        let (mut manifests, target) = match purpose {
            Purpose::Update(previous) => {
                let (project, previous) = (application.restore(&[], None)?, &previous.following(&live));
                let (mut manifests, target) = translate(application, &project)?;
                let before = previous.restore(&[], None).and_then(|project| translate(previous, &project)).ok();
                let known = before.as_ref().map_or(&[][..], |(before, _)| &before.warnings);
                manifests.warnings.retain(|warning| !known.contains(warning));
                warn(&manifests.warnings);
                if application.is_complete() {
                    keep_changed(&mut manifests, before.as_ref().map(|(before, _)| before), application, &live)?;
                    // Their work belongs to the code, and is done.
                    for job in manifests.workloads.extract_if(.., |workload| workload.is_job() && !is_running(workload))
                    {
                        outdated.extend(live.iter().find(|old| old.name() == job.id).cloned());
                    }
                }
                (manifests, target)
            }
            Purpose::OneOff(services, overrides) => {
                let (mut manifests, target) = translate(application, &application.restore(services, Some(overrides))?)?;
                one_off = manifests.workloads.pop();
                manifests.workloads.retain(|dependency| !plan::is_present(&dependency.name, &live));
                (manifests, target)
            }
        };
        // The namespace is on its networks already.
        manifests.networks.clear();
        claims::align(&cluster, &mut manifests).await?;
        let image = |workload: &Workload| definition.images.get(&workload.name).cloned().unwrap_or_default();
        for workload in manifests.workloads.iter_mut().chain(&mut one_off) {
            image(workload).pin(workload)?;
            binds::keep_types(&mut workload.object, live.iter().find(|old| old.name() == workload.id))?;
        }
        let external = manifests.workloads.iter_mut().chain(&mut one_off).filter(|it| !image(it).is_internal);
        let credentials = Credentials::keep(&cluster, &*connection.registries, external).await?;
        let mut restarts = Restarts::new();
        revision::align(&mut manifests.workloads, &live, &parts, &mut restarts)?;
        let images = manifests.workloads.iter().map(|workload| (workload.name.clone(), image(workload))).collect();
        let mut plan = Self::with(cluster, target, manifests, credentials, images);
        (plan.one_off, plan.live, plan.parts, plan.restarts) = (one_off, live, parts, restarts);
        (plan.application, plan.is_stored, plan.outdated) = (Some(application.clone()), true, outdated);
        Ok(plan)
    }
}

/// Returns the inputs of the translation that deployed a release, with the application's present replicas.
pub(in crate::commands) fn target(namespace: &str, application: &Application) -> anyhow::Result<Target> {
    let definition = application.definition()?;
    let mut target = Target {
        namespace: Some(namespace.to_owned()),
        files: definition.files.iter().cloned().collect(),
        node: definition.node.clone(),
        address: definition.address.clone(),
        has_extensions: true,
        scale: application.settings.scale.clone().into_iter().chain(definition.scale.clone()).collect(),
        salt: Some(application.salt.clone()),
        ..Target::default()
    };
    target.docker_socket.sources.clone_from(&definition.docker_sockets);
    definition.images.iter().for_each(|(service, image)| image.add_to(service, &mut target));
    Ok(target)
}

impl Application {
    /// Returns a copy whose definition has the node and the names of images that the `live` workloads have. A restore
    /// changes these in the workloads.
    pub(super) fn following(&self, live: &[Object]) -> Self {
        let mut application = self.clone();
        let Some(definition) = &mut application.definition else { return application };
        let named = Vec::from_iter(live.iter().flat_map(pods::images));
        let follow = |reference: &mut String| {
            let digest = |name: &str| name.split_once('@').map(|(_, digest)| digest.to_owned());
            // Two services may have built the same image.
            let base = |name: &str| names::repository(name).rsplit('/').next().map(str::to_owned);
            let is_same = |name: &&&str| {
                digest(name).is_some() && (digest(name), base(name)) == (digest(reference), base(reference))
            };
            if let Some(name) = named.iter().find(is_same).filter(|_| !named.contains(&reference.as_str())) {
                *reference = (*name).to_owned();
            }
        };
        definition.images.values_mut().filter_map(|image| image.local.as_mut()?.pinned.as_mut()).for_each(follow);
        for (_, content) in &mut definition.files {
            if let Content::Image(reference) = content {
                follow(reference);
            }
        }
        let nodes = Vec::from_iter(live.iter().map(binds::node).filter(|node| !node.is_empty()));
        if let Some((node, first)) =
            definition.node.as_mut().zip(nodes.first()).filter(|(it, _)| !nodes.contains(&it.as_str()))
        {
            *node = (*first).to_owned();
        }
        application
    }
}

impl Definition {
    /// Returns the images of a plan in the form in which they are stored.
    pub(super) fn storable(project: &Project, images: &BTreeMap<String, Image>) -> BTreeMap<String, Image> {
        let mut images = images.clone();
        for (name, service) in project.services() {
            let has_names = service.get("user").is_some() || service.get("group_add").is_some();
            if let Some(local) = images.get_mut(name).and_then(|image| image.local.as_mut()).filter(|_| has_names) {
                local.keep_accounts();
            }
        }
        images
    }
}

/// Keeps the services that differ from their translation with the earlier settings. Fails if something else has changed
/// one of them, which the update would undo.
fn keep_changed(
    manifests: &mut Manifests,
    before: Option<&Manifests>,
    application: &Application,
    live: &[Object],
) -> anyhow::Result<()> {
    let (definition, scale) = (application.definition()?, &application.settings.scale);
    let summary = |workload: &Workload| json!([workload.object, workload.network]);
    manifests.workloads.retain(|workload| {
        let old = before.and_then(|before| before.workloads.iter().find(|old| old.id == workload.id));
        // `kubectl scale` may have changed the replicas that `app scale` has set.
        let mut running = live.iter().filter(|running| running.name() == workload.id);
        let is_rescaled = scale.contains_key(&workload.name) && running.any(|it| it.scale() != workload.replicas);
        is_rescaled || old.is_none_or(|old| summary(old) != summary(workload))
    });
    for workload in manifests.workloads.iter().filter(|workload| !workload.is_job()) {
        let running = live.iter().find(|running| running.name() == workload.id);
        let running = running.map(|running| revision::hash(live::revision(running)));
        // An interrupted attempt may have applied the new one.
        let expected = [definition.revisions.get(&workload.id), Some(&workload.revision)];
        if running.is_none_or(|running| !expected.into_iter().flatten().any(|revision| revision == running)) {
            bail!(
                "{} has changed since its release, as after `compose up {0}` or an interrupted deployment: run \
                 `corten deploy`, or add --stage to keep this change for the next deployment",
                workload.name
            );
        }
    }
    Ok(())
}
