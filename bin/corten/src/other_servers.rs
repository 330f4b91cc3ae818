//! Asks the other servers about the cluster while this one is stopped.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::bail;
use corten_join::{ServerUrl, probe};
use corten_pki::{ClusterCa, Credentials};
use corten_roles::members::{MEMBERS, MemberInfo};
use corten_store::{Directory, offline};
use futures::future::join_all;

use crate::known_servers;
use crate::settings::Settings;

/// A server waits up to 1.5 s for each member before it responds.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the members according to the server at `url`, which needs no quorum for that.
pub(crate) async fn members(settings: &Settings, url: &ServerUrl) -> Option<Vec<MemberInfo>> {
    let read = |name| std::fs::read_to_string(settings.pki_dir().join(name)).ok();
    let admin = Credentials { certificate: read("admin.crt")?, key: read("admin.key")? };
    let tls = ClusterCa::parse(read("ca.crt")?).ok()?.api_tls(Some(admin)).ok()?;
    probe(url, &tls, MEMBERS, TIMEOUT).await
}

/// Fails if the cluster still works, or would if this server were started. `advice` says what to do instead of starting
/// a second one.
pub(crate) fn require_no_quorum(settings: &Settings, store: &Directory, advice: &str) -> anyhow::Result<()> {
    let report = offline::verify(store).ok();
    let mut urls = known_servers::load(&settings.data_dir);
    for peer in report.iter().flat_map(|report| &report.peers) {
        let url = SocketAddr::new(peer.address.ip(), settings.api_port).into();
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    let voter = report.filter(|report| report.damage.is_none()).map(|report| MemberInfo::format_id(report.member));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let views = runtime.block_on(join_all(urls.iter().map(|url| members(settings, url))));
    let Some(view) = views.iter().flatten().find(|view| has_majority(view, voter.as_deref())) else { return Ok(()) };
    let running: Vec<&str> = view.iter().filter(|member| is_up(member)).map(|member| &*member.name).collect();
    bail!(
        "the cluster still runs on {}, and this would make a second one. {advice}. With --force, those servers stop and \
         must join this one",
        running.join(" and ")
    )
}

/// Whether the members that are up are a majority, if the one with the ID `stopped` is started too.
fn has_majority(members: &[MemberInfo], stopped: Option<&str>) -> bool {
    let voters = members.iter().filter(|member| member.role != "learner");
    let available = voters.clone().filter(|member| is_up(member) || Some(&*member.id) == stopped);
    members.iter().any(|member| member.role == "leader") || available.count() > voters.count() / 2
}

fn is_up(member: &MemberInfo) -> bool {
    member.role != "unreachable"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_member_counts_only_if_its_store_is_intact() {
        // The first member is the stopped one.
        for (roles, if_intact, if_damaged) in [
            ("unreachable leader follower", true, true),
            ("unreachable follower follower", true, true),
            ("unreachable follower unreachable", true, false),
            ("unreachable learner unreachable", false, false),
            ("unreachable follower unreachable unreachable unreachable", false, false),
        ] {
            let member = |(id, role): (usize, &str)| {
                let info =
                    serde_json::json!({"name": "", "id": id.to_string(), "address": "192.0.2.1:1", "role": role});
                serde_json::from_value(info).unwrap()
            };
            let members: Vec<MemberInfo> = roles.split(' ').enumerate().map(member).collect();
            assert_eq!([Some("0"), None].map(|id| has_majority(&members, id)), [if_intact, if_damaged], "{roles}");
        }
    }
}
