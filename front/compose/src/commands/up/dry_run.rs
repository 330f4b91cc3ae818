//! `up --dry-run`: prints what would change. Settings are shown by name, because their values may be secret.

use std::collections::BTreeSet;

use serde_json::Value;

use super::plan::Plan;
use super::preflight::needs_recreation;
use super::rollout::{must_replace, updated_object};
use super::{prune, revision};
use crate::commands::live;
use crate::json::{items, text};
use crate::names;
use crate::object::{Kind, Object, pods};
use crate::translate::Workload;

/// The fields of a pod template that stand for a key of the Compose file.
const KEYS: [(&str, &str); 17] = [
    (names::IMAGE_VOLUMES, "volumes"),
    (corten_api::networks::LABEL_PREFIX, "networks"),
    (names::IMAGE, "image"),
    (names::DEPENDENCIES, "depends_on"),
    (names::NETWORK, "networks"),
    ("spec.containers.image", "image"),
    ("spec.containers.args", "command"),
    ("spec.containers.command", "entrypoint"),
    ("spec.containers.workingDir", "working_dir"),
    ("spec.containers.ports", "ports"),
    ("spec.containers.readinessProbe", "healthcheck"),
    ("spec.containers.resources", "resources"),
    ("spec.containers.securityContext.runAs", "user"),
    ("spec.containers.volumeMounts", "volumes"),
    ("spec.volumes.secret", "secrets"),
    ("spec.volumes.configMap", "configs"),
    ("spec.volumes", "volumes"),
];
/// The fields that a rollout sets by itself.
const DERIVED: [&str; 5] = [
    "spec.volumes.hostPath.type",
    names::REVISION,
    "spec.containers.lifecycle.postStart.sleep",
    "spec.containers.imagePullPolicy",
    "spec.imagePullSecrets",
];

pub(super) async fn report(plan: &Plan) -> anyhow::Result<()> {
    let cluster = &plan.cluster;
    let has_namespace = cluster.get(Kind::Namespace, &cluster.namespace).await?.is_some();
    let mut lines = Vec::new();
    if !has_namespace {
        lines.push(format!("Namespace {}: would be created", cluster.namespace));
    }
    for external in &plan.manifests.external {
        if cluster.get(external.kind, &external.name).await?.is_none() {
            let message = format!("external {} {} not found", external.kind.name(), external.name);
            return Err(external.definition.error(message));
        }
    }
    lines.extend(
        plan.copies.iter().map(|copy| format!("volume {}: would be copied from {}", copy.claim, copy.source.display())),
    );
    lines.extend(plan.credentials.added().map(|host| format!("registry {host}: the credentials would be stored")));
    let network = plan.manifests.workloads.iter().flat_map(|workload| &workload.network);
    for object in plan.manifests.shared.iter().chain(network) {
        let change = describe_object(plan, object, has_namespace).await?;
        lines.extend(change.map(|change| format!("{} {}: {change}", object.kind().name(), object.name())));
    }
    for object in cluster.list(&live::NETWORK_KINDS).await? {
        let owner = object.label(names::SERVICE);
        if plan.manifests.workloads.iter().any(|workload| workload.id == owner)
            && !prune::is_wanted(&plan.manifests, &object)
        {
            lines.push(format!("{} {}: would be deleted", object.kind().name(), object.name()));
        }
    }
    for workload in &plan.manifests.workloads {
        lines.push(format!("{}: {}", workload.name, describe_service(plan, workload, has_namespace).await?));
    }
    lines.extend(plan.removed.iter().map(|orphan| format!("{}: would be removed", orphan.name())));
    lines.iter().for_each(|line| say!("{line}"));
    Ok(())
}

async fn describe_object(plan: &Plan, object: &Object, has_namespace: bool) -> anyhow::Result<Option<String>> {
    let cluster = &plan.cluster;
    let Some(old) = cluster.get_own(object.kind(), object.name()).await? else {
        if has_namespace {
            cluster.dry_run(object).await?;
        }
        return Ok(Some("would be created".to_owned()));
    };
    if needs_recreation(&old, object) {
        return Ok(Some("would be replaced, and change its address".to_owned()));
    }
    let new = cluster.dry_run(object).await?;
    let paths = differences(live::portable(&old)?.json(), live::portable(&new)?.json());
    Ok((!paths.is_empty()).then(|| format!("would be updated ({})", Vec::from_iter(paths).join(", "))))
}

async fn describe_service(plan: &Plan, workload: &Workload, has_namespace: bool) -> anyhow::Result<String> {
    let image = &plan.images[&workload.name];
    let Some(old) = plan.live.iter().find(|old| old.name() == workload.id) else {
        if has_namespace {
            plan.cluster.dry_run(&workload.object).await?;
        }
        return Ok(format!("would be {}created", if image.is_unbuilt { "built and " } else { "" }));
    };
    let is_running = !live::has_ended(old, &plan.parts.iter().collect::<Vec<_>>());
    let effect = match workload.stops_first {
        _ if !is_running => "it is not running".to_owned(),
        _ if old.kind() == Kind::Job || workload.is_job() => "INTERRUPTED, because a Job is replaced".to_owned(),
        Some(reason) => format!("INTERRUPTED, because {reason}"),
        None => "no interruption".to_owned(),
    };
    if revision::hash(live::revision(old)) != revision::hash(&workload.revision) {
        return Ok(format!("would be updated ({}); {effect}", changed_settings(plan, workload, old).await?));
    }
    let replicas = old.scale();
    let change = match plan.restarts.get(&workload.id) {
        Some(reason) => return Ok(format!("would be restarted, because {reason}; {effect}")),
        None if replicas != workload.replicas => {
            Some(format!("would be scaled from {replicas} to {}", workload.replicas))
        }
        None => None,
    };
    let condition = match () {
        () if image.is_unbuilt => Some(format!("would be built, and updated if its image changes; {effect}")),
        () if image.is_unresolved => Some(format!("would be updated if a node finds a newer image; {effect}")),
        () if plan.is_unchecked(workload) => Some("same settings; `--pull always` looks for a newer image".to_owned()),
        () => None,
    };
    let parts: Vec<String> = change.into_iter().chain(condition).collect();
    Ok(if parts.is_empty() { "unchanged".to_owned() } else { parts.join("; ") })
}

/// Lists the settings in which a service differs from its live workload.
async fn changed_settings(plan: &Plan, workload: &Workload, old: &Object) -> anyhow::Result<String> {
    if old.kind() != workload.object.kind() {
        return Ok(format!("it becomes a {}", workload.object.kind().name()));
    }
    let mut object = updated_object(workload, Some(old), true)?;
    if must_replace(workload, old) {
        object = object.as_new()?;
    }
    let new = live::portable(&plan.cluster.dry_run(&object).await?)?;
    let paths = differences(live::portable(old)?.template_json(), new.template_json());
    let paths = paths.iter().filter(|path| !DERIVED.iter().any(|derived| is_below(path, derived)));
    let mut keys: BTreeSet<String> = paths.map(|path| key(path)).collect();
    // The variables of an application all refer to a new Secret if one of them changes.
    let secrets = plan.cluster.list(&[Kind::Secret]).await?;
    let (before, after) = (pods::variables(old, &secrets), pods::variables(&workload.object, &plan.manifests.shared));
    keys.retain(|key| key.strip_prefix("environment.").is_none_or(|name| before.get(name) != after.get(name)));
    Ok(if keys.is_empty() { "pull_policy".to_owned() } else { Vec::from_iter(keys).join(", ") })
}

/// Returns whether a path, or the label or annotation that it names, has a prefix.
fn is_below(path: &str, prefix: &str) -> bool {
    path.trim_start_matches("metadata.annotations.").trim_start_matches("metadata.labels.").starts_with(prefix)
}

fn key(path: &str) -> String {
    match (path.strip_prefix("spec.containers.env."), KEYS.iter().find(|(prefix, _)| is_below(path, prefix))) {
        (Some(variable), _) => format!("environment.{variable}"),
        (None, Some((_, key))) => (*key).to_owned(),
        (None, None) => path.trim_start_matches("spec.containers.").trim_start_matches("spec.").to_owned(),
    }
}

/// Returns the paths of the fields that differ. They have the names of variables, but no list indexes.
fn differences(old: &Value, new: &Value) -> BTreeSet<String> {
    fn visit(old: &Value, new: &Value, path: &str, found: &mut BTreeSet<String>) {
        let child = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
        if old == new {
            return;
        }
        let all = || items(old).iter().chain(items(new));
        if old.is_object() || new.is_object() {
            let keys: BTreeSet<&String> =
                [old, new].into_iter().filter_map(Value::as_object).flat_map(|map| map.keys()).collect();
            keys.into_iter().for_each(|key| visit(&old[key], &new[key], &child(key), found));
        } else if all().next().is_some() && all().all(|item| item["name"].is_string()) {
            for name in all().map(|item| text(&item["name"])).filter(|name| *name != names::VARIABLES_VOLUME) {
                let [old, new] = [old, new].map(|list| items(list).iter().find(|item| item["name"] == name));
                if path.ends_with(".env") {
                    found.extend((old != new).then(|| child(name)));
                } else {
                    visit(old.unwrap_or(&Value::Null), new.unwrap_or(&Value::Null), path, found);
                }
            }
        } else {
            found.insert(path.to_owned());
        }
    }
    let mut found = BTreeSet::new();
    visit(old, new, "", &mut found);
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::translate::tests::convert;

    #[test]
    fn differences_have_the_names_of_the_compose_file() {
        let template = |keys: &str| {
            let manifests = convert(&format!("services: {{a: {{{keys}}}}}")).unwrap();
            manifests.workloads[0].object.template_json().clone()
        };
        let old = template("image: i, environment: {A: 1, B: 2, C: 3}");
        let new = template("image: j, environment: {A: 1, B: secret, D: 4}, command: x, user: '1', read_only: true");
        let keys: BTreeSet<String> = differences(&old, &new).iter().map(|path| key(path)).collect();
        assert_eq!(
            Vec::from_iter(keys).join(" "),
            "command environment.B environment.C environment.D image securityContext.readOnlyRootFilesystem user"
        );
    }
}
