//! The commands that pods ask for before and after their volumes are captured.
//!
//! Annotations: <https://velero.io/docs/main/backup-hooks/>

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_transfer::Place;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::json::{self, annotation, name, namespace};
use crate::manifest::Part;
use crate::views::Pod;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// One namespace must not hold up the backups of all others for ever.
const MAX_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
pub(super) const BEFORE: &str = "pre.hook.backup.velero.io";
pub(super) const AFTER: &str = "post.hook.backup.velero.io";
/// The hook before a backup may also have this older prefix.
const LEGACY: &str = "hook.backup.velero.io";
const RESTORE_HOOKS: [&str; 2] = ["init.hook.restore.velero.io/container-image", "post.hook.restore.velero.io/command"];

#[derive(Debug, PartialEq)]
struct Hook {
    container: String,
    command: Vec<String>,
    timeout: Duration,
    may_fail: bool,
}

/// Whether a pod has one of these parts mounted.
pub(super) fn uses(pod: &Value, parts: &[Part]) -> bool {
    let uses = |part: &Part| match &part.place {
        Place::Bind(path) => json::mounts_below(pod, path),
        _ => json::claim_names(pod).any(|claim| part.claim == Some(claim)),
    };
    parts
        .iter()
        .any(|part| json::node_of(pod) == part.node && part.namespace.as_deref() == Some(namespace(pod)) && uses(part))
}

/// Returns the running pods that have a hook.
pub(super) fn pods(cluster: &Cluster, node: &str) -> anyhow::Result<Vec<Value>> {
    let mut pods =
        cluster.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node},status.phase%3DRunning"))?;
    let has_hook = |pod: &Value| {
        let keys = [BEFORE, AFTER, LEGACY].map(|prefix| format!("{prefix}/command"));
        keys.iter().map(String::as_str).chain(RESTORE_HOOKS).any(|key| !annotation(pod, key).is_empty())
    };
    pods.retain(has_hook);
    Ok(pods)
}

/// Runs one phase of the pods' hooks. Returns the failures that count, and adds the others to `notes`.
pub(super) fn run(cluster: &Cluster, pods: &[&Value], phase: &str, notes: &mut BTreeSet<String>) -> Vec<String> {
    let mut errors = Vec::new();
    for pod in pods {
        let what = |phase: &str| format!("{phase} of the pod {}/{}", namespace(pod), name(pod));
        if RESTORE_HOOKS.iter().any(|key| !annotation(pod, key).is_empty()) {
            notes.insert(format!("{}: a restore does not run them", what("restore hooks")));
        }
        match parse(pod, phase) {
            Ok(None) => {}
            Ok(Some(hook)) if hook.freezes_disk() => {
                notes.insert(format!(
                    "{}: fsfreeze would stop the node's whole disk, so the pause replaces it",
                    what(phase)
                ));
            }
            Ok(Some(hook)) => match cluster.exec(pod, &hook.container, &hook.command, hook.timeout) {
                Ok(()) => {}
                Err(error) if hook.may_fail => drop(notes.insert(format!("{}: it failed: {error:#}", what(phase)))),
                Err(error) => errors.push(format!("{} failed: {error:#}", what(phase))),
            },
            Err(error) => errors.push(format!("{} is invalid: {error:#}", what(phase))),
        }
    }
    errors
}

impl Hook {
    fn freezes_disk(&self) -> bool {
        let mut words =
            self.command.iter().flat_map(|word| word.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
        words.any(|word| word == "fsfreeze" || word == "xfs_freeze")
    }
}

fn parse(pod: &Value, phase: &str) -> anyhow::Result<Option<Hook>> {
    let mut prefixes = [phase].into_iter().chain((phase == BEFORE).then_some(LEGACY));
    let Some(prefix) = prefixes.find(|prefix| !annotation(pod, &format!("{prefix}/command")).is_empty()) else {
        return Ok(None);
    };
    let get = |key: &str| annotation(pod, &format!("{prefix}/{key}")).trim();
    let command: Vec<String> = match get("command") {
        list if list.starts_with('[') => {
            serde_json::from_str(list).context("its command is not a JSON list of strings")?
        }
        program => vec![program.to_owned()],
    };
    ensure!(!command.is_empty(), "its command is empty");
    let timeout = match get("timeout") {
        "" => DEFAULT_TIMEOUT,
        text => {
            corten_base::duration::parse(text).with_context(|| format!("its timeout {text:?} is not a duration"))?
        }
    };
    ensure!(timeout <= MAX_TIMEOUT, "its timeout is longer than {MAX_TIMEOUT:?}");
    let may_fail = match get("on-error") {
        "" | "Fail" => false,
        "Continue" => true,
        other => bail!("its on-error {other:?} is neither Fail nor Continue"),
    };
    let first = Pod(pod).containers().first().map_or("", |container| container.name());
    let container = Some(get("container")).filter(|name| !name.is_empty()).unwrap_or(first);
    Ok(Some(Hook { container: container.to_owned(), command, timeout, may_fail }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hook(prefix: &str, fields: &[(&str, &str)]) -> anyhow::Result<Option<Hook>> {
        let annotations: Value = fields.iter().map(|(key, value)| (format!("{prefix}/{key}"), *value)).collect();
        parse(&json!({"metadata": {"annotations": annotations}, "spec": {"containers": [{"name": "first"}]}}), BEFORE)
    }

    #[test]
    fn annotations_are_read_as_velero_reads_them() {
        let plain = Hook {
            container: "first".into(),
            command: vec!["/dump".into()],
            timeout: DEFAULT_TIMEOUT,
            may_fail: false,
        };
        assert_eq!(hook(LEGACY, &[("command", "/dump")]).unwrap(), Some(plain));
        assert_eq!(hook(AFTER, &[("command", "/dump")]).unwrap(), None);
        let fields =
            [("command", r#"["sh", "-c", "sync"]"#), ("container", "db"), ("timeout", "3m"), ("on-error", "Continue")];
        let full = hook(BEFORE, &fields).unwrap().unwrap();
        assert_eq!((&*full.container, full.command.len(), full.timeout.as_secs(), full.may_fail), ("db", 3, 180, true));
        assert!(!full.freezes_disk());
        for command in
            [r#"["/sbin/fsfreeze", "--freeze", "/var/log/nginx"]"#, r#"["sh", "-c", "sync;fsfreeze -f /data"]"#]
        {
            assert!(hook(BEFORE, &[("command", command)]).unwrap().unwrap().freezes_disk());
        }
        for invalid in [("command", "['sh']"), ("command", "[]"), ("timeout", "300"), ("on-error", "ignore")] {
            assert!(hook(BEFORE, &[("command", "x"), invalid]).is_err(), "{invalid:?}");
        }
    }
}
