//! Asks the other servers about the cluster while this one is stopped.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_admin_api::members::MemberInfo;
use corten_admin_api::routes::{CLUSTER_INFO, MEMBERS};
use corten_base::Clock;
use corten_config::Settings;
use corten_http::Trust;
use corten_join::{ClusterInfo, ServerUrl, probe};
use corten_pki::{ClusterCa, Credentials, Pki, PkiOptions};
use corten_store::offline::{self, Report};
use corten_store::{Backup, Directory};
use futures::future::join_all;

use crate::{cluster_files, known_servers};

/// A server waits up to 1.5 s for each member before it responds.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A lost server delays a restore by this much.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the members according to the server at `url`, which needs no quorum for that.
pub(crate) async fn members(pki_dir: &Path, url: &ServerUrl) -> Option<Vec<MemberInfo>> {
    let read = |name| std::fs::read_to_string(pki_dir.join(name)).ok();
    // The administrator's certificate may have been revoked while this server was down.
    let admin =
        Credentials { certificate: read("apiserver-kubelet-client.crt")?, key: read("apiserver-kubelet-client.key")? };
    let tls = ClusterCa::parse_bundle(read("ca.crt")?).ok()?.api_tls(Some(admin)).ok()?;
    probe(url, &tls, MEMBERS, TIMEOUT).await
}

/// Returns the CA certificates that the server at `url` accepts, if `ca` verifies it.
pub(crate) async fn authorities(ca: &ClusterCa, url: &ServerUrl) -> Option<String> {
    let info: ClusterInfo = probe(url, &ca.api_tls(None).ok()?, CLUSTER_INFO, TIMEOUT).await?;
    Some(info.certificate_authority)
}

/// The state of this server's store, and the members according to each other server that responds.
pub(crate) struct Survey {
    report: Option<Report>,
    views: Vec<Vec<MemberInfo>>,
}

impl Survey {
    pub(crate) fn take(settings: &Settings, store: &Directory) -> anyhow::Result<Self> {
        let report = offline::verify(store).ok();
        let mut urls = known_servers::load(&settings.paths.data_dir);
        for peer in report.iter().flat_map(|report| &report.peers) {
            let url = SocketAddr::new(peer.address.ip(), settings.node.api_port).into();
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        Ok(Self { report, views: ask(&settings.paths.pki_dir(), &urls)? })
    }

    /// Fails if the cluster still works, or would if this server were started. `advice` says what to do instead of
    /// starting a second one.
    pub(crate) fn require_no_quorum(&self, advice: &str) -> anyhow::Result<()> {
        let intact = self.report.as_ref().filter(|report| report.damage.is_none());
        let voter = intact.map(|report| MemberInfo::format_id(report.member));
        refuse_beside(self.views.iter().find(|view| has_majority(view, voter.as_deref())), advice)
    }

    /// Fails if a server that responds has writes that this one lacks.
    pub(crate) fn require_most_current(&self) -> anyhow::Result<()> {
        let Some(Report { revision, .. }) = self.report else { return Ok(()) };
        let revisions = self.views.iter().flatten().filter_map(|member| Some((member.revision?, &member.name)));
        let Some((newest, name)) = revisions.max() else { return Ok(()) };
        ensure!(
            newest <= revision,
            "{name} has revision {newest}, and this server only {revision}: recover {name} instead, and then run `corten \
             join --server` here. With --force, the later writes are lost"
        );
        Ok(())
    }
}

/// The running servers of the cluster that a snapshot was taken from. The machine may be new, so their addresses and the
/// credentials come from the snapshot.
pub(crate) struct Original {
    /// Each one with the members according to it; `None` if it refuses the credentials, as after a rotation of the CA.
    servers: Vec<(ServerUrl, Option<Vec<MemberInfo>>)>,
}

impl Original {
    pub(crate) fn find(backup: &Backup, data_dir: &Path) -> anyhow::Result<Self> {
        let options = cluster_files::options(&backup.files)?;
        let port =
            options.first("api-port").and_then(|port| port.parse().ok()).unwrap_or(corten_config::network::API_PORT);
        let mut addresses: BTreeSet<IpAddr> = backup.peers().map(|peer| peer.address.ip()).collect();
        addresses.extend(corten_cluster_backup::server_addresses(backup));
        addresses.extend(options.first("api-address").and_then(|address| address.parse::<IpAddr>().ok()));

        let keys = tempfile::tempdir_in(data_dir).with_context(|| format!("cannot write to {}", data_dir.display()))?;
        cluster_files::install_keys(keys.path(), &backup.files)?;
        let service_address = Ipv4Addr::LOCALHOST.into();
        let options = PkiOptions { node_name: "restore".to_owned(), addresses: vec![], service_address, names: vec![] };
        let pki = Pki::open(keys.path(), &options, Clock::system().now())?;
        // The server's certificate may be from a later CA. A false response can only make this cluster passive.
        let tls = Arc::new(Trust::Insecure.tls_config(&[b"h2"]));
        let ask = async |address: IpAddr| {
            let url = SocketAddr::new(address, port).into();
            let info: ClusterInfo = probe(&url, &tls, CLUSTER_INFO, PROBE_TIMEOUT).await?;
            let is_same = info.cluster == pki.cluster_fingerprint() || info.certificate_authority == pki.ca_pem();
            (is_same && !info.passive).then_some(())?;
            let members = members(keys.path(), &url).await;
            Some((url, members))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { servers: runtime.block_on(join_all(addresses.into_iter().map(ask))).into_iter().flatten().collect() })
    }

    /// Returns a server that works, or is not known to lack a quorum.
    pub(crate) fn alive_at(&self) -> Option<&ServerUrl> {
        let works = |members: &Vec<MemberInfo>| members.is_empty() || has_majority(members, None);
        self.servers.iter().find(|(_, members)| members.as_ref().is_none_or(works)).map(|(url, _)| url)
    }

    /// Fails if this machine has the address of a missing member, and the cluster still works. Its servers of an earlier
    /// release would find a newer epoch here, and stop.
    pub(crate) fn require_no_vacancy(&self, advice: &str) -> anyhow::Result<()> {
        let is_vacant_here = |member: &MemberInfo| !is_up(member) && UdpSocket::bind((member.address.ip(), 0)).is_ok();
        let mut views = self.servers.iter().filter_map(|(_, members)| members.as_ref());
        refuse_beside(views.find(|view| has_majority(view, None) && view.iter().any(is_vacant_here)), advice)
    }
}

fn ask(pki_dir: &Path, urls: &[ServerUrl]) -> anyhow::Result<Vec<Vec<MemberInfo>>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(join_all(urls.iter().map(|url| members(pki_dir, url)))).into_iter().flatten().collect())
}

fn refuse_beside(cluster: Option<&Vec<MemberInfo>>, advice: &str) -> anyhow::Result<()> {
    let Some(members) = cluster else { return Ok(()) };
    let running: Vec<&str> = members.iter().filter(|member| is_up(member)).map(|member| &*member.name).collect();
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
