//! Each server's record in the store, and the decisions that follow from all records. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corten_admin_api::config::{ServerProgress, ServerState};
use corten_admin_api::problem::{Problem, Severity};
use corten_config::options::{self, Workers};
use corten_pki::KeyPhase;
use corten_store::cluster_version::{CLUSTER_OPTIONS, FIRST};
use serde::{Deserialize, Serialize};

/// A server's record. Later releases only add fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    /// The highest cluster version that it supports.
    pub(super) version: u32,
    pub(super) address: IpAddr,
    pub(super) api_port: u16,
    /// The last revision of the cluster options that it has applied, or failed to apply.
    pub(super) revision: u64,
    pub(super) error: Option<String>,
    /// Its value for each unsettled option.
    pub(super) unsettled: BTreeMap<String, Option<Fingerprint>>,
    /// The number and the phase of the CA rotation with whose keys it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) keys: Option<(usize, KeyPhase)>,
}

/// A value, without the content of its file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    pub(super) text: String,
    /// Equal for equal values; `None` if the file cannot be read.
    pub(super) digest: Option<String>,
}

/// A server of the cluster.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) is_alive: bool,
    /// An earlier release writes none.
    pub(super) record: Option<Record>,
}

impl Member {
    pub(super) fn version(&self) -> u32 {
        self.record.as_ref().map_or(FIRST, |record| record.version)
    }

    /// Returns the revision to record until it has restarted for `pending`, which it may have failed to apply before.
    pub(super) fn revision_before(&self, pending: u64) -> u64 {
        self.record.as_ref().map(|record| record.revision).filter(|revision| *revision != pending).unwrap_or(0)
    }

    fn upgraded(&self) -> Option<(&str, &Record)> {
        Some((&self.name, self.record.as_ref().filter(|record| record.version >= CLUSTER_OPTIONS)?))
    }

    /// `restarting` is the server whose turn it is.
    pub(super) fn progress(&self, revision: u64, restarting: Option<&str>) -> ServerProgress {
        let record = self.upgraded().map(|(_, record)| record);
        let error = record.filter(|record| record.revision == revision).and_then(|record| record.error.clone());
        let state = match record {
            None => ServerState::NotUpgraded,
            Some(_) if restarting == Some(&self.name) => ServerState::Updating,
            Some(_) if error.is_some() => ServerState::Failed,
            Some(record) if record.revision == revision => ServerState::Current,
            Some(_) if self.is_alive => ServerState::Updating,
            Some(_) => ServerState::Unreachable,
        };
        ServerProgress { name: self.name.clone(), state, error: error.filter(|_| state == ServerState::Failed) }
    }
}

/// Returns the options among `unsettled` that the upgraded servers are not known to agree on.
pub(super) fn differing(members: &[Member], unsettled: &BTreeSet<String>) -> BTreeSet<String> {
    let is_agreed = |name: &&String| {
        let digest = |(_, record): (&str, &Record)| match record.unsettled.get(*name)? {
            Some(fingerprint) => fingerprint.digest.clone().map(Some),
            None => Some(None),
        };
        let digests: BTreeSet<_> = members.iter().filter_map(Member::upgraded).map(digest).collect();
        digests.len() <= 1 && !digests.contains(&None)
    };
    unsettled.iter().filter(|name| !is_agreed(name)).cloned().collect()
}

/// Returns the differences between the servers, and their failures.
pub(super) fn problems(members: &[Member], unsettled: &BTreeSet<String>) -> Vec<Problem> {
    let records = || members.iter().filter_map(Member::upgraded);
    let mut problems = Vec::new();
    let names = differing(members, unsettled);
    if !names.is_empty() {
        let describe = |name: &String| {
            let value = |(server, record): (&str, &Record)| match record.unsettled.get(name).and_then(Option::as_ref) {
                Some(Fingerprint { text, digest: None }) => format!("{server}: {text}, unreadable"),
                Some(Fingerprint { text, .. }) => format!("{server}: {text}"),
                None => format!("{server}: default"),
            };
            format!("{name} ({})", records().map(value).collect::<Vec<_>>().join("; "))
        };
        let cuts_off_pods =
            names.iter().any(|name| options::has_policy(name, |policy| policy.workers == Workers::Follow));
        problems.push(Problem::new(
            if cuts_off_pods { Severity::Error } else { Severity::Warning },
            "OptionsDiffer",
            format!(
                "the servers have no common value for {}",
                names.iter().map(describe).collect::<Vec<_>>().join(", ")
            ),
            "each keeps its own until you choose one with `corten config set KEY VALUE` or `corten config unset KEY`",
        ));
    }
    if records().map(|(_, record)| record.api_port).collect::<BTreeSet<_>>().len() > 1 {
        let ports: Vec<String> = records().map(|(server, record)| format!("{server}: {}", record.api_port)).collect();
        let message = format!("the servers differ in api-port ({}), so clients reach only some", ports.join("; "));
        problems.push(Problem::new(Severity::Error, "ApiPortsDiffer", message, "give all servers the same --api-port"));
    }
    for (server, error) in records().filter_map(|(server, record)| Some((server, record.error.as_ref()?))) {
        problems.push(not_applied(server, error));
    }
    problems
}

pub(super) fn not_applied(node: &str, error: &str) -> Problem {
    let message = format!("{node} does not run with the cluster's options: {error}");
    let remedy = "correct the option with `corten config set`, or correct that machine and restart corten there";
    Problem::new(Severity::Warning, "OptionsNotApplied", message, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `value` is that of `overlay-port`: a digest, `-` for the default, `?` if unreadable, and `old` for no record.
    fn member(name: &str, value: &str) -> Member {
        let digest = (value != "?").then_some(value.to_owned());
        let fingerprint = (value != "-").then_some(Fingerprint { text: value.to_owned(), digest });
        let address = [192, 0, 2, 1].into();
        let unsettled = [("overlay-port".to_owned(), fingerprint)].into();
        let record = Record {
            version: CLUSTER_OPTIONS,
            address,
            api_port: 6443,
            revision: 7,
            error: None,
            unsettled,
            keys: None,
        };
        Member { name: name.to_owned(), address, is_alive: true, record: (value != "old").then_some(record) }
    }

    #[test]
    fn servers_agree_only_on_equal_readable_values() {
        let unsettled = BTreeSet::from(["overlay-port".to_owned()]);
        for (values, is_agreed) in
            [("1 1", true), ("- -", true), ("1 old", true), ("1 -", false), ("1 2", false), ("?", false)]
        {
            let members: Vec<Member> = values.split(' ').map(|value| member("s", value)).collect();
            assert_eq!(differing(&members, &unsettled).is_empty(), is_agreed, "{values}");
        }
        let [problem] = &problems(&[member("s1", "4790"), member("s2", "-")], &unsettled)[..] else { panic!() };
        assert_eq!(problem.message, "the servers have no common value for overlay-port (s1: 4790; s2: default)");
        assert_eq!(problem.severity, Severity::Error);
    }

    #[test]
    fn a_server_that_retries_a_revision_is_updating_until_it_has_restarted() {
        let mut member = member("s1", "-");
        assert_eq!(member.revision_before(8), 7);
        member.record.as_mut().unwrap().revision = member.revision_before(7);
        assert_eq!(member.progress(7, None).state, ServerState::Updating);
    }

    #[test]
    fn a_server_is_current_only_after_it_has_recorded_the_revision() {
        let (alive, dead) = (member("s1", "-"), Member { is_alive: false, ..member("s1", "-") });
        for (member, revision, restarting, state) in [
            (&alive, 7, None, ServerState::Current),
            (&alive, 8, None, ServerState::Updating),
            (&dead, 8, Some("s1"), ServerState::Updating),
            (&dead, 8, Some("s2"), ServerState::Unreachable),
            (&member("s1", "old"), 7, None, ServerState::NotUpgraded),
        ] {
            assert_eq!(member.progress(revision, restarting).state, state);
        }
    }
}
