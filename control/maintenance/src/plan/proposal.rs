//! Combines the nodes' checks of a release. Pure.

use std::collections::{BTreeMap, BTreeSet};

use corten_admin_api::upgrades::{self as api, Check, Goal};
use corten_release::{Manifest, Signed};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Upgrade;
use crate::machines::Machine;

/// The last version without `corten upgrade`.
const MANUAL_VERSION: &str = "0.1.0";

/// A release that the nodes check before anything changes.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Proposal {
    pub(crate) id: u64,
    pub(crate) release: Signed,
    pub(crate) checks: BTreeMap<String, Check>,
}

impl Proposal {
    pub(crate) fn unchecked_by(&self, node: &str) -> Option<(u64, Signed)> {
        (!self.checks.contains_key(node)).then(|| (self.id, self.release.clone()))
    }

    /// `open` is an earlier upgrade that is not complete.
    pub(crate) fn assess(&self, manifest: &Manifest, machines: &[Machine], open: Option<&Upgrade>) -> api::Proposal {
        let mut result = api::Proposal { id: self.id, ..api::Proposal::default() };
        result.refusals.extend(open.and_then(|open| conflict(open, manifest, machines)));
        let mut files = BTreeSet::new();
        for machine in machines {
            let name = &machine.name;
            result.faults.extend(machine.describe_fault().filter(|_| machine.is_server()));
            match self.checks.get(name) {
                Some(check) => {
                    result.faults.extend(check.fault.iter().map(|fault| format!("{name}: {fault}")));
                    files.extend(manifest.artifacts().filter(|file| check.files.contains(&file.name)));
                    match &check.refusal {
                        Some(refusal) => result.refusals.push(format!("{name}: {refusal}")),
                        None => result.accepted.push((name.clone(), check.version.clone())),
                    }
                }
                None if machine.version.as_deref() == Some(MANUAL_VERSION) => {
                    result.refusals.push(format!("{name} runs {MANUAL_VERSION}, which must be upgraded by hand"));
                }
                None if machine.is_online() => result.waiting.push(name.clone()),
                None => {
                    result.offline.push(name.clone());
                    // Its kind of package is unknown.
                    match manifest.server(&machine.architecture) {
                        Ok(server) => files.extend(server.artifacts()),
                        Err(error) => result.refusals.push(format!("{name}: {error}")),
                    }
                }
            }
        }
        result.files = files.into_iter().cloned().collect();
        result
    }
}

/// A node has room for one release besides the installed one.
fn conflict(open: &Upgrade, manifest: &Manifest, machines: &[Machine]) -> Option<String> {
    let is_same = open.release.unverified().is_ok_and(|earlier| earlier == *manifest);
    let label = open.label();
    match open.goal {
        Goal::Run if is_same || !open.is_in_use(machines) => None,
        Goal::Run => Some(format!("the upgrade to {label} is open: run `corten upgrade finalize` or `rollback` first")),
        Goal::Rollback if is_same => None,
        Goal::Finalize | Goal::Rollback => Some(format!(
            "some nodes have not finished with {label}: see `corten upgrade status`, and start or remove them"
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::machines::parse;

    #[test]
    fn the_files_are_those_that_the_nodes_need_or_may_need() {
        let file = |name: &str| json!({"name": name, "size": 1, "sha256": ""});
        let server =
            json!({"binary": file(""), "glibc": "", "archive": file("tar"), "deb": file("deb"), "rpm": file("rpm")});
        let manifest = json!({"format": 1, "version": "0.3.0", "commit": "abc", "servers": {"x86_64": server}});
        let manifest: Manifest = serde_json::from_value(manifest).unwrap();
        let check = Check { files: vec!["tar".to_owned(), "../other".to_owned()], ..Check::default() };
        let proposal =
            Proposal { id: 1, release: Signed::new(b"", b"", b""), checks: [("l".to_owned(), check)].into() };
        let assess = |machines: &[Machine]| proposal.assess(&manifest, machines, None);
        let names = |result: api::Proposal| Vec::from_iter(result.files.into_iter().map(|file| file.name));
        assert_eq!(names(assess(&parse("l"))), ["tar"]);
        assert_eq!(names(assess(&parse("l w!"))), ["deb", "rpm", "tar"]);

        let mut machines = parse("f! l w1 w2! w3");
        machines[3].architecture = "aarch64".to_owned();
        machines[4].version = Some("0.1.0".to_owned());
        let result = assess(&machines);
        assert_eq!(result.faults, ["server f is not Ready"]);
        assert_eq!(result.waiting, ["w1"]);
        assert_eq!(result.offline, ["f", "w2"]);
        let no_program = "w2: the release has no program for aarch64, only for \"x86_64\"";
        assert_eq!(result.refusals, [no_program, "w3 runs 0.1.0, which must be upgraded by hand"]);
    }
}
