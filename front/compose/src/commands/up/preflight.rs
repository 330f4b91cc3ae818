//! The checks that run before any workload changes.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_api::api::core::v1::{ContainerPort, Service, ServicePort};
use corten_api::well_known::SELECTED_NODE_ANNOTATION;
use kube::api::ListParams;
use serde_json::json;

use super::claims::is_external;
use crate::cluster::{Cluster, Watcher, concurrently, refusals};
use crate::commands::live::revision;
use crate::load::Project;
use crate::names;
use crate::object::{Kind, Object, pods, text};
use crate::translate::{External, Manifests, Workload};

/// Condition of a LoadBalancer Service whose port is taken.
pub(super) const PENDING: &str = "corten.dev/LoadBalancerPending";
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks that bind mounts and devices have a source, and that no orphan uses a volume of a service.
pub(super) fn check_mounts(project: &Project, manifests: &Manifests, orphans: &[&Object]) -> anyhow::Result<()> {
    for mount in project.services().flat_map(|(_, service)| service.items("volumes")) {
        let source =
            mount.text("source").filter(|_| mount.text("type") == Some("bind") && !mount.flag("bind.create_host_path"));
        if let Some(source) = source.filter(|source| matches!(Path::new(source).try_exists(), Ok(false))) {
            return Err(mount.error(format!("bind source path does not exist: {source}")));
        }
    }
    for (name, service) in project.services() {
        for entry in service.items("devices") {
            let source =
                entry.text("source").or(entry.text("").and_then(|text| text.split(':').next())).unwrap_or_default();
            if matches!(Path::new(source).try_exists(), Ok(false)) {
                return Err(entry.error(format!("the device {source} of {name} does not exist on this machine")));
            }
        }
    }
    for orphan in orphans.iter().filter(|orphan| orphan.replicas() > Some(0)) {
        let held = writable_volumes(orphan);
        let shares =
            |workload: &&Workload| writable_volumes(&workload.object).iter().any(|volume| held.contains(volume));
        if let Some(workload) = manifests.workloads.iter().find(shares) {
            bail!(
                "{} would share a volume with the orphan service {}: use --remove-orphans",
                workload.name,
                orphan.name()
            );
        }
    }
    Ok(())
}

/// Checks that no service needs two nodes. Its old pod would stop for one that cannot be scheduled.
pub(super) async fn check_volume_nodes(
    cluster: &Cluster,
    manifests: &Manifests,
    this_node: Option<&str>,
) -> anyhow::Result<()> {
    let mut claims = cluster.select(Kind::Claim, &ListParams::default()).await?;
    claims.retain(|claim| {
        matches!(text(&claim.claim_spec().storage_class_name), "local-path" | corten_api::local_volume::CLASS)
            && !claim.annotation(SELECTED_NODE_ANNOTATION).is_empty()
    });
    for workload in &manifests.workloads {
        let mounted =
            claims.iter().filter(|claim| pods::claims(&workload.object).any(|mounted| mounted == claim.name()));
        let mut needs: Vec<(&str, String)> = mounted
            .map(|claim| (claim.annotation(SELECTED_NODE_ANNOTATION), format!("the volume {}", claim.name())))
            .collect();
        let pinned = this_node.filter(|_| !super::binds::node(&workload.object).is_empty());
        needs.extend(pinned.map(|node| (node, "its bind mounts or ports on localhost".to_owned())));
        if let Some([(one, first), (other, second)]) = needs.windows(2).find(|pair| pair[0].0 != pair[1].0) {
            bail!(
                "{} needs {one} for {first}, and {other} for {second}: a volume cannot move, so copy its data to a new one",
                workload.name
            );
        }
    }
    Ok(())
}

/// Returns the claims and host paths that a workload can write to.
fn writable_volumes(workload: &Object) -> Vec<&str> {
    let writable = pods::mounts(workload).filter(|(mount, _)| mount.read_only != Some(true));
    let sources = writable.filter_map(|(_, volume)| match &volume.persistent_volume_claim {
        Some(claim) => Some(&*claim.claim_name),
        None => Some(&*volume.host_path.as_ref()?.path),
    });
    sources.collect()
}

/// Checks that the ports to publish are free of other Services, one-off containers and programs of this machine.
pub(in crate::commands) async fn check_ports(
    cluster: &Cluster,
    manifests: &Manifests,
    removed: &[&Object],
    is_node: bool,
) -> anyhow::Result<()> {
    let workloads = manifests.workloads.iter().map(|workload| workload.id.as_str());
    let replaced: Vec<&str> = workloads.chain(removed.iter().map(|orphan| orphan.name())).collect();
    check_services(cluster, manifests.objects(), &replaced, is_node).await
}

/// Like [`check_ports`], for the Services among `objects`. The ports of the `replaced` workloads count as free.
pub(in crate::commands) async fn check_services(
    cluster: &Cluster,
    objects: impl Iterator<Item = &Object>,
    replaced: &[&str],
    is_node: bool,
) -> anyhow::Result<()> {
    let wanted: Vec<&Object> = objects.filter(|it| it.is_load_balancer()).collect();
    if wanted.is_empty() {
        return Ok(());
    }
    let live = match cluster.search(Kind::Service, None, &ListParams::default()).await {
        Ok((services, _)) => services,
        // The user may be confined to the namespace. The controller then reports conflicts.
        Err(_) => cluster.list(&[Kind::Service]).await?,
    };
    let is_replaced = |service: &Object| {
        service.namespace() == cluster.namespace && replaced.contains(&service.label(names::SERVICE))
    };
    let project_pods = cluster.list(&[Kind::Pod]).await?;
    // An address from the pool belongs to one Service.
    let holds_node_ports = |service: &&Object| {
        service.condition("corten.dev/LoadBalancerPoolAddress").is_none() && service.condition(PENDING).is_none()
    };
    for (service, port) in wanted.iter().flat_map(|service| service.service_ports().map(move |port| (service, port))) {
        let is_same = |other: &ServicePort| other.port == port.port && other.protocol == port.protocol;
        let is_same_on_host =
            |other: &ContainerPort| other.host_port == Some(port.port) && other.protocol == port.protocol;
        let mut holders = live.iter().filter(|it| it.is_load_balancer()).filter(holds_node_ports);
        let holder = match holders.find(|other| other.service_ports().any(is_same)) {
            Some(other) if is_replaced(other) => continue,
            Some(other) => format!("Service {}/{}", other.namespace(), other.name()),
            None if let Some(pod) = project_pods.iter().find(|pod| pods::host_ports(pod).any(is_same_on_host)) => {
                format!("the one-off container {}", pod.name())
            }
            None if is_node && has_listener(service, port) => "a program on this machine".to_owned(),
            None => continue,
        };
        let (owner, protocol) = (service.label(names::SERVICE), text(&port.protocol).to_ascii_lowercase());
        bail!("cannot publish port {}/{protocol} of {owner}: port is already allocated to {holder}", port.port);
    }
    Ok(())
}

fn has_listener(service: &Object, port: &ServicePort) -> bool {
    let address = service.published_address().and_then(|text| text.parse().ok()).unwrap_or(Ipv4Addr::UNSPECIFIED);
    let address = (address, u16::try_from(port.port).unwrap_or(0));
    let error = match text(&port.protocol) {
        "TCP" => TcpListener::bind(address).err(),
        "UDP" => UdpSocket::bind(address).err(),
        _ => None,
    };
    error.is_some_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// Creates the namespace, has the server validate all objects, removes orphans, and acquires the new published ports.
/// A failure removes the namespace if it is new.
pub(in crate::commands) async fn admit(
    cluster: &Cluster,
    manifests: &Manifests,
    removed: &[&Object],
) -> anyhow::Result<()> {
    let namespace = cluster.active_namespace().await?;
    let owner = namespace.as_ref().map_or("", |namespace| namespace.label(names::PROJECT));
    ensure!(
        cluster.scope.is_shared() || owner.is_empty() || owner == cluster.project,
        "the namespace {} belongs to project {owner}: choose another name with -p",
        cluster.namespace
    );
    if namespace.is_none() {
        cluster.apply(&manifests.namespace).await?;
    }
    let result = async {
        check_external(cluster, manifests).await?;
        validate(cluster, manifests).await?;
        super::networks::join(cluster, manifests).await?;
        super::prune::remove_orphans(cluster, removed).await?;
        acquire_ports(cluster, manifests).await
    };
    let result = Box::pin(result).await;
    if result.is_err() && (namespace.is_none() || cluster.has_created_namespace()) {
        cluster.remove(&manifests.namespace).await?;
    }
    result
}

/// Checks that the external objects exist. A claim that the project once created gets a mark, which protects it from
/// the commands that remove the project without its files.
async fn check_external(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    for External { kind, name, definition } in &manifests.external {
        let Some(object) = cluster.get(*kind, name).await? else {
            let message = format!("external {} {name} not found in namespace {}", kind.name(), cluster.namespace);
            return Err(definition.error(message));
        };
        if *kind == Kind::Claim && object.label(names::PROJECT) == cluster.project && !is_external(&object) {
            cluster.merge(&object, &json!({"metadata": {"annotations": {names::EXTERNAL: "true"}}})).await?;
        }
    }
    Ok(())
}

async fn validate(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    let objects = manifests.objects().filter(|object| object.kind() != Kind::Namespace);
    let (objects, pods) = tokio::join!(
        concurrently(objects.map(|object| validate_object(cluster, object))),
        concurrently(manifests.workloads.iter().map(|workload| validate_pod(cluster, workload))),
    );
    objects.and(pods).map(drop)
}

pub(super) async fn validate_object(cluster: &Cluster, object: &Object) -> anyhow::Result<()> {
    let live = cluster.get_own(object.kind(), object.name()).await?;
    let is_replaced = live.is_some_and(|live| object.kind() == Kind::Job || needs_recreation(&live, object));
    let object = if is_replaced { &object.as_new()? } else { object };
    cluster.dry_run(object).await.map(drop)
}

pub(super) async fn validate_pod(cluster: &Cluster, workload: &Workload) -> anyhow::Result<()> {
    let mut pod = workload.object.template_json().clone();
    pod["metadata"]["name"] = json!(format!("check-{}", workload.revision));
    let pod = Object::of(Kind::Pod, pod)?;
    let Err(error) = cluster.dry_run(&pod).await else { return Ok(()) };
    let reason = error.root_cause().to_string();
    let refusal = format!("the cluster refuses the pods of {}: {reason}", workload.name);
    ensure!(!refusals::is_by_policy(&reason), refusal);
    // Other refusals may not apply to the controller, or not once the old pod has stopped.
    if refusals::is_for_resources(&reason) && workload.replicas > 0 {
        let running = cluster.get(workload.object.kind(), &workload.id).await?;
        ensure!(
            running.is_some_and(|running| revision(&running) == workload.revision),
            "{refusal}\nhint: set `cpus` and `mem_limit` in a Compose file, or give the namespace a LimitRange with defaults"
        );
    }
    Ok(())
}

/// Returns whether a Service changes between headless and not, which an update cannot do.
pub(super) fn needs_recreation(live: &Object, wanted: &Object) -> bool {
    live.is_headless() != wanted.is_headless()
}

/// Creates the LoadBalancer Services that are new, and deletes them again if one gets no address.
async fn acquire_ports(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    if !manifests.objects().any(Object::is_load_balancer) {
        return Ok(());
    }
    let mut watcher = Watcher::start(cluster, &[Kind::Service]).await?;
    let published = watcher.objects(Kind::Service).filter(|it| it.is_load_balancer());
    let held: Vec<&ServicePort> = published.flat_map(Object::service_ports).collect();
    // A port that moves within the project is acquired during the rollout.
    let moves = |service: &Object| service.service_ports().any(|port| held.iter().any(|other| other.name == port.name));
    let is_new = |service: &&Object| watcher.get(Kind::Service, service.name()).is_none() && !moves(service);
    let new: Vec<&Object> = manifests.objects().filter(|it| it.is_load_balancer()).filter(is_new).collect();
    let acquire = async {
        for service in &new {
            cluster.apply(service).await?;
        }
        for service in &new {
            let has_address = |watcher: &Watcher| {
                let Some(live) = watcher.get(Kind::Service, service.name()) else { return Ok(None) };
                // Without a Ready node, as just after the cluster's start, the port is not known to be taken.
                if let Some(pending) =
                    live.condition(PENDING).filter(|pending| pending.reason != "UnAvailableLoadBalancer")
                {
                    bail!("cannot publish the ports of {}: {}", service.label(names::SERVICE), pending.message);
                }
                let status = live.typed::<Service>().and_then(|live| live.status.as_ref()?.load_balancer.as_ref());
                Ok(status.and_then(|status| status.ingress.as_ref()?.first()).map(drop))
            };
            watcher.until(has_address).await?;
        }
        Ok(())
    };
    let result = tokio::time::timeout(ADDRESS_TIMEOUT, acquire)
        .await
        .context("the published ports got no load balancer address")
        .flatten();
    if result.is_err() {
        for service in new {
            cluster.delete(service).await?;
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Options;
    use crate::load::tests::project;
    use crate::translate::tests::convert;

    #[test]
    fn a_renamed_service_cannot_write_to_the_volume_of_its_running_orphan() {
        let file = |name: &str, mount: &str| {
            format!(
                "{{services: {{{name}: {{image: i, volumes: ['{mount}']}}}}, volumes: {{data: {{}}, other: {{}}}}}}"
            )
        };
        let orphan = convert(&file("old", "data:/data")).unwrap().workloads.remove(0).object;
        let stopped = orphan.edited(|json| json["spec"]["replicas"] = json!(0)).unwrap();
        let check = |mount: &str, orphan: &Object| {
            let file = file("new", mount);
            let project = project(&[("compose.yaml", &file)], &Options::default(), &[]).unwrap();
            check_mounts(&project, &convert(&file).unwrap(), &[orphan]).map_err(|error| error.to_string())
        };
        let refusal = "new would share a volume with the orphan service old: use --remove-orphans";
        assert_eq!(check("data:/elsewhere", &orphan), Err(refusal.to_owned()));
        assert_eq!([check("data:/data:ro", &orphan), check("other:/data", &orphan)], [Ok(()), Ok(())]);
        assert_eq!(check("data:/data", &stopped), Ok(()));
    }
}
