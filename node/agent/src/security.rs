//! Resolves a container's effective security settings from the pod and container security contexts. Pure.

use corten_api::api::core::v1::{AppArmorProfile, Container, Pod, PodSecurityContext, SecurityContext};
use corten_api::well_known::COMPOSE_PROJECT_LABEL;

use crate::env::config_error;
use crate::node_info::NodeInfo;
use crate::ports::{AppArmor, ContainerSpec, Image, PortError, Seccomp, User};

/// Whether a container is privileged.
pub(crate) fn is_privileged(container: &Container) -> bool {
    container.security_context.as_ref().is_some_and(|context| context.privileged == Some(true))
}

/// Whether a container is in the node's cgroup namespace, as a privileged one is with containerd. A Compose service
/// follows Docker, where it is not: Docker in Docker would rearrange the node's cgroups.
pub(crate) fn joins_node_cgroup_namespace(pod: &Pod, container: &Container) -> bool {
    let is_compose = pod.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(COMPOSE_PROJECT_LABEL));
    is_privileged(container) && !is_compose
}

/// Merges the settings of pod, container and image.
/// All other fields of the returned spec have their defaults.
pub(crate) fn resolve(
    pod: &Pod,
    container: &Container,
    image: &Image,
    node: &NodeInfo,
) -> Result<ContainerSpec, PortError> {
    let pod_context = pod.spec.as_ref().and_then(|spec| spec.security_context.clone()).unwrap_or_default();
    let context = container.security_context.clone().unwrap_or_default();
    let user = user(&pod_context, &context, image)?;
    check_not_root(pod, container, &pod_context, &context, image)?;
    let privileged = is_privileged(container);
    let names = |list: Option<Vec<String>>| -> Vec<String> {
        let bare = |name: String| {
            let name = name.to_uppercase();
            name.strip_prefix("CAP_").map(str::to_owned).unwrap_or(name)
        };
        list.unwrap_or_default().into_iter().map(bare).collect()
    };
    let capabilities = context.capabilities.clone().unwrap_or_default();
    Ok(ContainerSpec {
        user,
        cap_add: names(capabilities.add),
        cap_drop: names(capabilities.drop),
        privileged,
        read_only_root: context.read_only_root_filesystem == Some(true),
        no_new_privileges: context.allow_privilege_escalation == Some(false),
        seccomp: seccomp(&pod_context, &context, privileged, node)?,
        app_armor: app_armor(pod, container),
        unmasked: context.proc_mount.as_deref() == Some("Unmasked"),
        ..ContainerSpec::default()
    })
}

fn user(pod_context: &PodSecurityContext, context: &SecurityContext, image: &Image) -> Result<User, PortError> {
    let number = |field: &str, number: Option<i64>| -> Result<Option<u32>, PortError> {
        number
            .map(|number| u32::try_from(number).map_err(|_| config_error(format!("{field} {number} is out of range"))))
            .transpose()
    };
    let uid = number("runAsUser", context.run_as_user.or(pod_context.run_as_user))?;
    let gid = number("runAsGroup", context.run_as_group.or(pod_context.run_as_group))?;
    let mut groups = Vec::new();
    for group in pod_context.supplemental_groups.iter().flatten().copied().chain(pod_context.fs_group) {
        groups.extend(number("supplementalGroups", Some(group))?);
    }
    // The image's group applies only with the image's user, so `runAsUser` overrides both.
    let name = if uid.is_some() { String::new() } else { image.user.clone() };
    let strict = pod_context.supplemental_groups_policy.as_deref() == Some("Strict");
    Ok(User { name, uid, gid, groups, strict })
}

/// Enforces `runAsNonRoot`.
fn check_not_root(
    pod: &Pod,
    container: &Container,
    pod_context: &PodSecurityContext,
    context: &SecurityContext,
    image: &Image,
) -> Result<(), PortError> {
    if context.run_as_non_root.or(pod_context.run_as_non_root) != Some(true) {
        return Ok(());
    }
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let meta = &pod.metadata;
    let pod = format!("{}_{}({})", text(&meta.name), text(&meta.namespace), text(&meta.uid));
    let location = format!("(pod: {pod:?}, container: {})", container.name);
    match context.run_as_user.or(pod_context.run_as_user) {
        Some(0) => return Err(config_error(format!("container's runAsUser breaks non-root policy {location}"))),
        Some(_) => return Ok(()),
        None => {}
    }
    let name = image.user.split(':').next().unwrap_or_default();
    match (name, name.parse::<i64>()) {
        ("", _) | (_, Ok(0)) => {
            Err(config_error(format!("container has runAsNonRoot and image will run as root {location}")))
        }
        (_, Ok(_)) => Ok(()),
        (name, Err(_)) => Err(config_error(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root {location}"
        ))),
    }
}

/// The default profile applies unless the pod specifies another, which is stricter than upstream.
fn seccomp(
    pod_context: &PodSecurityContext,
    context: &SecurityContext,
    privileged: bool,
    node: &NodeInfo,
) -> Result<Seccomp, PortError> {
    let Some(profile) =
        context.seccomp_profile.as_ref().or(pod_context.seccomp_profile.as_ref()).filter(|_| !privileged)
    else {
        return Ok(if privileged { Seccomp::Unconfined } else { Seccomp::Default });
    };
    match (profile.type_.as_str(), &profile.localhost_profile) {
        ("RuntimeDefault", _) => Ok(Seccomp::Default),
        ("Unconfined", _) => Ok(Seccomp::Unconfined),
        ("Localhost", Some(path)) => Ok(Seccomp::File(node.seccomp_dir.join(path))),
        (kind, _) => {
            Err(config_error(format!("seccomp profile of type {kind:?} is unsupported or lacks localhostProfile")))
        }
    }
}

/// Prefix of the legacy AppArmor annotation; the container name follows.
const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// A container's AppArmor confinement: from its own field, else the pod's, else its annotation.
pub(crate) fn app_armor(pod: &Pod, container: &Container) -> AppArmor {
    let from_field = |profile: &AppArmorProfile| match (profile.type_.as_str(), &profile.localhost_profile) {
        ("Localhost", Some(name)) => AppArmor::Profile(name.clone()),
        ("Unconfined", _) => AppArmor::Unconfined,
        _ => AppArmor::Default,
    };
    let from_annotation = |value: &String| match value.strip_prefix("localhost/") {
        Some(name) => AppArmor::Profile(name.to_owned()),
        None if value == "unconfined" => AppArmor::Unconfined,
        None => AppArmor::Default,
    };
    let of_container = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.app_armor_profile.as_ref());
    let annotation =
        pod.metadata.annotations.as_ref().and_then(|all| all.get(&format!("{APP_ARMOR_ANNOTATION}{}", container.name)));
    of_container.or(of_pod).map(from_field).or(annotation.map(from_annotation)).unwrap_or(AppArmor::Default)
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use serde_json::{Value, json};

    use super::*;
    use crate::testing;

    fn check(pod_context: Value, context: Value, image_user: &str, expect: &Expect) {
        let pod = testing::pod(json!({
            "metadata": {"name": "web", "namespace": "demo", "uid": "u1"},
            "spec": {"securityContext": pod_context, "containers": [{"name": "a", "securityContext": context}]},
        }));
        let image = Image { user: image_user.to_owned(), ..Image::default() };
        let container = &pod.spec.as_ref().expect("a spec").containers[0];
        let shown = match resolve(&pod, container, &image, &NodeInfo::example()) {
            Ok(security) => {
                let User { name, uid, gid, groups, strict } = security.user;
                let ContainerSpec { cap_add, cap_drop, privileged, read_only_root, seccomp, unmasked, .. } = security;
                format!(
                    "user={name:?} uid={uid:?} gid={gid:?} groups={groups:?} strict={strict}\n\
                     add={cap_add:?} drop={cap_drop:?} privileged={privileged} read_only={read_only_root} no_new={} \
                     seccomp={seccomp:?} unmasked={unmasked}\n",
                    security.no_new_privileges
                )
            }
            Err(error) => format!("{}: {}\n", error.reason, error.message),
        };
        expect.assert_eq(&shown);
    }

    #[test]
    fn users_and_capabilities() {
        check(
            json!({}),
            json!({}),
            "app:users",
            &expect![[r#"
            user="app:users" uid=None gid=None groups=[] strict=false
            add=[] drop=[] privileged=false read_only=false no_new=false seccomp=Default unmasked=false
        "#]],
        );
        check(
            json!({"runAsUser": 1, "runAsGroup": 2, "fsGroup": 3, "supplementalGroups": [4, 5], "runAsNonRoot": true,
                "seccompProfile": {"type": "Unconfined"}}),
            json!({"runAsUser": 9, "capabilities": {"add": ["NET_ADMIN", "cap_sys_time"], "drop": ["ALL"]},
                "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false}),
            "app",
            &expect![[r#"
                user="" uid=Some(9) gid=Some(2) groups=[4, 5, 3] strict=false
                add=["NET_ADMIN", "SYS_TIME"] drop=["ALL"] privileged=false read_only=true no_new=true seccomp=Unconfined unmasked=false
            "#]],
        );
        check(
            json!({"seccompProfile": {"type": "RuntimeDefault"}}),
            json!({"privileged": true}),
            "",
            &expect![[r#"
            user="" uid=None gid=None groups=[] strict=false
            add=[] drop=[] privileged=true read_only=false no_new=false seccomp=Unconfined unmasked=false
        "#]],
        );
        check(
            json!({"supplementalGroupsPolicy": "Strict"}),
            json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "own/p.json"}, "procMount": "Unmasked"}),
            "",
            &expect![[r#"
            user="" uid=None gid=None groups=[] strict=true
            add=[] drop=[] privileged=false read_only=false no_new=false seccomp=File("/data/seccomp/own/p.json") unmasked=true
        "#]],
        );
    }

    #[test]
    fn profiles_of_app_armor_are_named_by_field_or_annotation() {
        let named = |pod_profile: Value, container_profile: Value| {
            let pod = testing::pod(json!({
                "metadata": {"annotations": {format!("{APP_ARMOR_ANNOTATION}a"): "localhost/old", format!("{APP_ARMOR_ANNOTATION}b"): "localhost/other"}},
                "spec": {"securityContext": {"appArmorProfile": pod_profile},
                    "containers": [{"name": "a", "securityContext": {"appArmorProfile": container_profile}}]},
            }));
            app_armor(&pod, &pod.spec.as_ref().expect("a spec").containers[0])
        };
        let profile = |name: &str| json!({"type": "Localhost", "localhostProfile": name});
        assert_eq!(named(profile("pod"), profile("own")), AppArmor::Profile("own".to_owned()));
        assert_eq!(named(profile("pod"), Value::Null), AppArmor::Profile("pod".to_owned()));
        assert_eq!(named(profile("pod"), json!({"type": "RuntimeDefault"})), AppArmor::Default);
        assert_eq!(named(profile("pod"), json!({"type": "Unconfined"})), AppArmor::Unconfined);
        assert_eq!(named(Value::Null, Value::Null), AppArmor::Profile("old".to_owned()));
    }

    #[test]
    fn not_root_is_verified() {
        let not_root = || json!({"runAsNonRoot": true});
        check(
            not_root(),
            json!({}),
            "",
            &expect![[r#"
            CreateContainerConfigError: container has runAsNonRoot and image will run as root (pod: "web_demo(u1)", container: a)
        "#]],
        );
        check(
            not_root(),
            json!({"runAsUser": 0}),
            "1000",
            &expect![[r#"
            CreateContainerConfigError: container's runAsUser breaks non-root policy (pod: "web_demo(u1)", container: a)
        "#]],
        );
        check(
            not_root(),
            json!({}),
            "app",
            &expect![[r#"
            CreateContainerConfigError: container has runAsNonRoot and image has non-numeric user (app), cannot verify user is non-root (pod: "web_demo(u1)", container: a)
        "#]],
        );
        check(
            not_root(),
            json!({}),
            "1000:0",
            &expect![[r#"
            user="1000:0" uid=None gid=None groups=[] strict=false
            add=[] drop=[] privileged=false read_only=false no_new=false seccomp=Default unmasked=false
        "#]],
        );
    }

    #[test]
    fn privileged_containers_join_the_node_cgroup_namespace_except_in_compose_services() {
        for (label, privileged, expected) in
            [("app", true, true), ("app", false, false), (COMPOSE_PROJECT_LABEL, true, false)]
        {
            let pod = crate::testing::pod(json!({"metadata": {"name": "web", "labels": {label: "web"}}}));
            let container = json!({"name": "c", "securityContext": {"privileged": privileged}});
            let container = serde_json::from_value(container).expect("a container");
            assert_eq!(joins_node_cgroup_namespace(&pod, &container), expected, "{label} {privileged}");
        }
    }
}
