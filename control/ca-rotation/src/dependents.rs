//! Decides what holds up the next stage. Pure.

use std::time::Duration;

use corten_admin_api::ca_rotation::{Dependent, Hold, STAGE_ANNOTATION, Stage};
use corten_api::api::core::v1::Node;
use corten_apiserver::{Identity, KeyUser};
use corten_base::Timestamp;
use corten_server::Member;
use corten_store::cluster_version::CA_ROTATION;

use crate::clients::Use;
use crate::record::Record;
use crate::trust;

/// A client that has been silent this long no longer counts. Informers repeat a watch within ten minutes.
const MAX_IDLE: Duration = Duration::from_mins(15);

fn dependent(hold: Hold, name: String, reason: impl Into<String>, remedy: impl Into<String>) -> Dependent {
    Dependent { name, reason: reason.into(), remedy: remedy.into(), hold }
}

/// `restarting` is the server whose turn it is.
pub(crate) fn server(member: &Member, restarting: Option<&str>, record: Option<&Record>) -> Option<Dependent> {
    let found =
        |hold, reason: &str, remedy: &str| Some(dependent(hold, format!("server {}", member.name), reason, remedy));
    let is_idle = record.is_none_or(|record| record.position.stage == Stage::Done);
    let is_down = !member.is_alive && restarting != Some(&member.name);
    let error = member.record.as_ref().and_then(|server| server.error.as_deref());
    let start = "start it; if it is lost, remove it with `corten member remove`, or it receives the new keys";
    match () {
        () if is_down && is_idle => found(Hold::Required, "it is down", start),
        () if member.version() < CA_ROTATION => found(Hold::Required, "it runs an older release", "upgrade it"),
        () if is_server_current(member, record) => None,
        () if is_down => found(Hold::Optional, "it is down", start),
        () => found(
            Hold::Required,
            error.unwrap_or("it has not restarted with this stage's keys"),
            "wait, or run `corten doctor` there",
        ),
    }
}

/// Whether a worker has reported that it runs with what the stage requires.
pub(crate) fn is_worker_current(node: &Node, record: &Record) -> bool {
    node.metadata.annotations.as_ref().and_then(|all| all.get(STAGE_ANNOTATION))
        == Some(&trust::required(record).report)
}

pub(crate) fn is_server_current(member: &Member, record: Option<&Record>) -> bool {
    member.record.as_ref().and_then(|server| server.keys) == record.map(Record::server_keys)
}

pub(crate) fn worker(node: &Node, record: &Record) -> Option<Dependent> {
    if matches!(record.position.stage, Stage::Issue | Stage::Done) || is_worker_current(node, record) {
        return None;
    }
    let name = format!("node {}", node.metadata.name.as_deref()?);
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown") {
        return Some(dependent(Hold::Optional, name, "it is down", "start it, or delete its Node"));
    }
    let reason = match record.position.stage {
        Stage::Trust => "it does not trust the new CA yet",
        Stage::Renew => "it has no certificates of the new CA yet",
        _ => "it still trusts the old CA",
    };
    Some(dependent(
        Hold::Following,
        name,
        reason,
        "upgrade it if it runs an older release, or run `corten doctor` there",
    ))
}

pub(crate) fn client(last: &Use, now: Timestamp) -> Option<Dependent> {
    if !last.is_old || last.time + MAX_IDLE < now {
        return None;
    }
    let (name, credential, remedy) = match &last.client {
        KeyUser::Pod { namespace, name, .. } => {
            (format!("pod {namespace}/{name}"), "token", "restart it, or wait until it reads its token again")
        }
        KeyUser::Token { user, address } => (format!("user {user} at {address}"), "token", "use a new token there"),
        KeyUser::Certificate { user, address } if *user == Identity::admin().name => {
            (format!("admin.conf at {address}"), "certificate", "copy it from a server again, and use it there")
        }
        KeyUser::Certificate { user, address } => {
            (format!("user {user} at {address}"), "certificate", "issue a new certificate, and use it there")
        }
    };
    Some(dependent(Hold::Optional, name, format!("it used an old {credential} at {:.0}", last.time), remedy))
}

/// `key` is the namespace and name of a Secret with an old token.
pub(crate) fn token_secret(key: &str) -> Dependent {
    let remedy = "delete it and create it again, and hand out the new token";
    dependent(Hold::Optional, format!("secret {key}"), "its token is signed with the old key", remedy)
}

/// `key` is the namespace and name of a `kube-root-ca.crt` that holds `published`.
pub(crate) fn root_ca(key: &str, published: &str, record: &Record) -> Option<Dependent> {
    let is_current =
        if record.old_ca.is_some() { published.contains(&record.new_ca) } else { published == record.new_ca };
    let remedy = "wait, or check that the controller root-ca-certificate-publisher is enabled";
    (!is_current).then(|| dependent(Hold::Following, format!("configmap {key}"), "it is outdated", remedy))
}

#[cfg(test)]
mod tests {
    use corten_admin_api::ca_rotation::Position;
    use serde_json::json;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn record(stage: Stage) -> Record {
        let position = Position { rotation: 1, stage };
        Record { position, started: at(0), since: at(100), new_ca: String::new(), old_ca: None, sealed_keys: None }
    }

    fn member(version: u32, phase: &str, is_alive: bool) -> Member {
        let own = json!({"version": version, "address": "192.0.2.1", "apiPort": 6443, "revision": 0, "unsettled": {},
            "keys": [1, phase]});
        let record = serde_json::from_value(own).unwrap();
        Member { name: "s1".to_owned(), address: [192, 0, 2, 1].into(), is_alive, record }
    }

    #[test]
    fn only_a_server_that_went_down_after_the_start_can_be_left_behind() {
        for (member, restarting, stage, hold) in [
            (member(3, "retire", true), None, Stage::Done, None),
            (member(2, "retire", true), None, Stage::Done, Some(Hold::Required)),
            (member(3, "retire", false), None, Stage::Done, Some(Hold::Required)),
            (member(3, "trust", true), None, Stage::Issue, Some(Hold::Required)),
            (member(3, "trust", false), Some("s1"), Stage::Issue, Some(Hold::Required)),
            (member(3, "trust", false), None, Stage::Renew, Some(Hold::Optional)),
            (member(3, "issue", false), None, Stage::Renew, None),
        ] {
            let found = server(&member, restarting, Some(&record(stage)));
            assert_eq!(found.map(|found| found.hold), hold, "{member:?} in {stage}");
        }
    }

    #[test]
    fn an_idle_client_does_not_count() {
        let user = KeyUser::Certificate { user: Identity::admin().name, address: [192, 0, 2, 9].into() };
        let last = Use { client: user, is_old: true, time: at(50) };
        assert_eq!(client(&last, at(200)).unwrap().name, "admin.conf at 192.0.2.9");
        assert_eq!(client(&last, at(2000)), None);
    }
}
