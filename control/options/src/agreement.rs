//! The decisions that follow from the records of all servers. Pure.

use std::collections::BTreeSet;

use corten_admin_api::config::{ServerProgress, ServerState};
use corten_admin_api::problem::{Problem, Severity};
use corten_config::not_applied;
use corten_config::options::{self, Workers};
use corten_server::{Fingerprint, Member, ServerRecord};
use corten_store::cluster_version::CLUSTER_OPTIONS;

/// Returns the revision to record until a server has restarted for `pending`, which it may have failed to apply before.
pub(crate) fn revision_before(member: &Member, pending: u64) -> u64 {
    member.record.as_ref().map(|record| record.revision).filter(|revision| *revision != pending).unwrap_or(0)
}

fn upgraded(member: &Member) -> Option<(&str, &ServerRecord)> {
    Some((&member.name, member.record.as_ref().filter(|record| record.version >= CLUSTER_OPTIONS)?))
}

/// `restarting` is the server whose turn it is.
pub(crate) fn progress(member: &Member, revision: u64, restarting: Option<&str>) -> ServerProgress {
    let record = upgraded(member).map(|(_, record)| record);
    let error = record.filter(|record| record.revision == revision).and_then(|record| record.error.clone());
    let state = match record {
        None => ServerState::NotUpgraded,
        Some(_) if restarting == Some(&member.name) => ServerState::Updating,
        Some(_) if error.is_some() => ServerState::Failed,
        Some(record) if record.revision == revision => ServerState::Current,
        Some(_) if member.is_alive => ServerState::Updating,
        Some(_) => ServerState::Unreachable,
    };
    ServerProgress { name: member.name.clone(), state, error: error.filter(|_| state == ServerState::Failed) }
}

/// Returns the options among `unsettled` that the upgraded servers are not known to agree on.
pub(crate) fn differing(members: &[Member], unsettled: &BTreeSet<String>) -> BTreeSet<String> {
    let is_agreed = |name: &&String| {
        let digest = |(_, record): (&str, &ServerRecord)| match record.unsettled.get(*name)? {
            Some(fingerprint) => fingerprint.digest.clone().map(Some),
            None => Some(None),
        };
        let digests: BTreeSet<_> = members.iter().filter_map(upgraded).map(digest).collect();
        digests.len() <= 1 && !digests.contains(&None)
    };
    unsettled.iter().filter(|name| !is_agreed(name)).cloned().collect()
}

/// Returns the differences between the servers, and their failures.
pub(crate) fn problems(members: &[Member], unsettled: &BTreeSet<String>) -> Vec<Problem> {
    let records = || members.iter().filter_map(upgraded);
    let mut problems = Vec::new();
    let names = differing(members, unsettled);
    if !names.is_empty() {
        let describe = |name: &String| {
            let value =
                |(server, record): (&str, &ServerRecord)| match record.unsettled.get(name).and_then(Option::as_ref) {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// `value` is that of `overlay-port`: a digest, `-` for the default, `?` if unreadable, and `old` for no record.
    fn member(name: &str, value: &str) -> Member {
        let digest = (value != "?").then_some(value.to_owned());
        let fingerprint = (value != "-").then_some(Fingerprint { text: value.to_owned(), digest });
        let address = [192, 0, 2, 1].into();
        let unsettled = [("overlay-port".to_owned(), fingerprint)].into();
        let record = ServerRecord {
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
        assert_eq!(revision_before(&member, 8), 7);
        member.record.as_mut().unwrap().revision = revision_before(&member, 7);
        assert_eq!(progress(&member, 7, None).state, ServerState::Updating);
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
            assert_eq!(progress(member, revision, restarting).state, state);
        }
    }
}
