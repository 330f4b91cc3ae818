//! Gathers the evidence of a rotation's progress from the store.

use std::collections::BTreeMap;

use corten_admin_api::ca_rotation::{Dependent, Progress, Stage};
use corten_api::api::certificates::v1::CertificateSigningRequest;
use corten_api::api::core::v1::{ConfigMap, Namespace, Node, Pod, Secret};
use corten_api::meta::ObjectMeta;
use corten_api::status::Status;
use corten_apiserver::{KeyUser, Server};
use corten_config::Configuration;
use corten_pki::ClusterCa;
use corten_server::{Membership, NODES_PREFIX, SECRETS_PREFIX, ServerContext, object, objects, unavailable};
use corten_store::Snapshot;

use crate::clients::{CLIENTS, Use};
use crate::dependents;
use crate::record::Record;

/// The limit of each list. The servers come first, so it hides nothing that cannot be forced.
const MAX_LISTED: usize = 1000;

pub(crate) fn assess(cx: &ServerContext, state: &Membership, record: Option<&Record>) -> Result<Progress, Status> {
    let newest = record.map_or(cx.pki.ca_pem(), |record| &record.new_ca);
    let lagging = |member| dependents::server(member, state.restarting.as_deref(), record);
    let mut progress = Progress {
        position: record.map(|record| record.position).unwrap_or_default(),
        started: record.map(|record| record.started),
        fingerprint: ClusterCa::parse(newest.to_owned()).map(|ca| ca.fingerprint()).unwrap_or_default(),
        servers: state.members.iter().map(|member| member.name.clone()).collect(),
        dependents: state.members.iter().filter_map(lagging).collect(),
        exposing_options: exposing_options(&cx.config.current()),
        pods_to_restart: Vec::new(),
        left_behind: Vec::new(),
        admitted: Vec::new(),
    };
    let Some(record) = record else { return Ok(progress) };
    let snapshot = cx.store.snapshot();
    let mut uses = CLIENTS.read(&snapshot).map_err(unavailable)?.unwrap_or_default();
    uses.retain(|last| !has_ended(&snapshot, &last.client));
    let workers = || {
        objects::<Node>(&snapshot, NODES_PREFIX).filter(|(name, _)| !state.members.iter().any(|it| it.name == *name))
    };
    progress.dependents.extend(workers().filter_map(|(_, node)| dependents::worker(&node, record)));
    match record.position.stage {
        Stage::Trust | Stage::Retire => progress.dependents.extend(root_cas(&snapshot, record)),
        Stage::Renew => {
            let now = cx.clock.now();
            let clients = uses.iter().filter_map(|last| dependents::client(last, now));
            progress.dependents.extend(clients.chain(token_secrets(&snapshot, &*cx.api()?)));
        }
        Stage::Issue => {}
        Stage::Done => {
            let pod = |last: Use| match last.client {
                KeyUser::Pod { namespace, name, .. } => Some(format!("{namespace}/{name}")),
                _ => None,
            };
            progress.pods_to_restart = uses.into_iter().filter_map(pod).collect();
            let members = state.members.iter().filter(|member| !dependents::is_server_current(member, Some(record)));
            progress.left_behind = members.map(|member| member.name.clone()).collect();
            let behind = workers().filter(|(_, node)| !dependents::is_worker_current(node, record));
            progress.left_behind.extend(behind.take(MAX_LISTED).map(|(name, _)| name.to_owned()));
            progress.admitted = admitted(&snapshot, record);
        }
    }
    progress.dependents.truncate(MAX_LISTED);
    Ok(progress)
}

fn has_ended(snapshot: &Snapshot, client: &KeyUser) -> bool {
    let KeyUser::Pod { namespace, name, uid } = client else { return false };
    object::<Pod>(snapshot, &format!("/registry/pods/{namespace}/{name}")).is_none_or(|pod| {
        let phase = pod.status.and_then(|status| status.phase);
        pod.metadata.uid.as_ref() != Some(uid) || matches!(phase.as_deref(), Some("Succeeded" | "Failed"))
    })
}

fn root_cas(snapshot: &Snapshot, record: &Record) -> Vec<Dependent> {
    let outdated = |(namespace, _): (&str, Namespace)| {
        let key = format!("{namespace}/kube-root-ca.crt");
        let map: ConfigMap = object(snapshot, &format!("/registry/configmaps/{key}"))?;
        dependents::root_ca(&key, map.data?.get("ca.crt")?, record)
    };
    let namespaces = objects::<Namespace>(snapshot, "/registry/namespaces/");
    namespaces.filter(|(_, namespace)| namespace.metadata.deletion_timestamp.is_none()).filter_map(outdated).collect()
}

fn token_secrets(snapshot: &Snapshot, server: &Server) -> Vec<Dependent> {
    let outdated = |(key, secret): (&str, Secret)| {
        let token = secret.data?.remove("token")?;
        server.is_old_token(str::from_utf8(&token.0).ok()?).then(|| dependents::token_secret(key))
    };
    objects(snapshot, SECRETS_PREFIX).filter_map(outdated).collect()
}

/// Lists what a holder of the old keys could have used to keep access, as far as the objects still exist.
fn admitted(snapshot: &Snapshot, record: &Record) -> Vec<String> {
    let period = record.started.as_second()..=record.since.as_second();
    let is_during = |metadata: &ObjectMeta| {
        metadata.creation_timestamp.as_ref().is_some_and(|time| period.contains(&time.0.as_second()))
    };
    let mut requesters = BTreeMap::<String, usize>::new();
    for (_, request) in objects::<CertificateSigningRequest>(snapshot, "/registry/certificatesigningrequests/") {
        if is_during(&request.metadata) {
            *requesters.entry(request.spec.username.unwrap_or_default()).or_default() += 1;
        }
    }
    let nodes = objects::<Node>(snapshot, NODES_PREFIX).filter(|(_, node)| is_during(&node.metadata));
    let requests = requesters.into_iter().map(|(user, count)| format!("certificate requests of {user}: {count}"));
    nodes.map(|(name, _)| format!("node {name} joined")).chain(requests).take(MAX_LISTED).collect()
}

/// Snapshots, backups and an external etcd will hold the new keys, and every server has had the access to them.
fn exposing_options(config: &Configuration) -> Vec<String> {
    let values = config.effective.over(&config.settings.sources.all());
    let names = ["snapshot-dir", "backup-repository", "datastore-endpoint"].into_iter();
    names.filter(|name| values.first(name).is_some()).map(str::to_owned).collect()
}
