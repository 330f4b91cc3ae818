//! The Cluster and Maintenance services, and the header of all responses.

use corten_grpc::etcd::alarm_request::AlarmAction;
use corten_grpc::etcd::cluster_server::Cluster;
use corten_grpc::etcd::maintenance_server::Maintenance;
use corten_grpc::etcd::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Member, MemberListRequest, MemberListResponse, ResponseHeader,
    StatusRequest, StatusResponse,
};
use corten_grpc::tonic::{self, Request, Response, Status};
use corten_store::{Revision, Role};

use crate::Server;
use crate::errors::{NO_LEADER, from_store};

/// The release of etcd whose behaviour this API has. Clients choose features by it; from this one on, they trust
/// progress notifications.
const ETCD_VERSION: &str = "3.5.13";

impl Server {
    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        let status = self.store.status();
        let revision = revision.cast_signed();
        Some(ResponseHeader { cluster_id: status.cluster, member_id: status.id, revision, raft_term: status.term })
    }
}

#[tonic::async_trait]
impl Cluster for Server {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Result<Response<MemberListResponse>, Status> {
        if request.get_ref().linearizable {
            self.store.read_barrier().await.map_err(from_store)?;
        }
        let (id, name, client_url) = (self.store.status().id, self.member.name.clone(), self.member.client_url.clone());
        let local = Member { id, name, client_ur_ls: vec![client_url], ..Member::default() };
        let convert = |member: corten_store::Member| Member {
            id: member.id,
            name: member.peer.name,
            peer_ur_ls: vec![format!("https://{}", member.peer.address)],
            client_ur_ls: if member.id == local.id { local.client_ur_ls.clone() } else { Vec::new() },
            is_learner: !member.is_voter,
        };
        let members: Vec<Member> = self.store.members().await.into_iter().map(convert).collect();
        let members = if members.is_empty() { vec![local] } else { members };
        Ok(Response::new(MemberListResponse { header: self.header(0), members }))
    }
}

#[tonic::async_trait]
impl Maintenance for Server {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Result<Response<AlarmResponse>, Status> {
        let request = request.into_inner();
        if request.action != i32::from(AlarmAction::Get) {
            return Err(Status::unimplemented("alarms can only be listed: NOSPACE ends when disk space is freed"));
        }
        let status = self.store.status();
        let is_active = status.is_disk_full && request.alarm() != AlarmType::Corrupt;
        let alarms = is_active.then(|| AlarmMember { member_id: status.id, alarm: AlarmType::Nospace.into() });
        Ok(Response::new(AlarmResponse { header: self.header(status.revision), alarms: alarms.into_iter().collect() }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let (status, role) = (self.store.status(), self.store.role().borrow().clone());
        let leader = if role == Role::Standalone { Some(status.id) } else { status.leader };
        let bytes: usize = self.store.snapshot().range(..).map(|(key, entry)| key.len() + entry.value.len()).sum();
        let db_size = bytes.try_into().unwrap_or(i64::MAX);
        let no_leader = leader.is_none().then(|| NO_LEADER.1.to_owned());
        let no_space = status.is_disk_full.then(|| format!("memberID:{} alarm:NOSPACE", status.id));
        Ok(Response::new(StatusResponse {
            header: self.header(status.revision),
            version: ETCD_VERSION.to_owned(),
            db_size,
            db_size_in_use: db_size,
            leader: leader.unwrap_or(0),
            raft_index: status.applied,
            raft_term: status.term,
            raft_applied_index: status.applied,
            errors: no_leader.into_iter().chain(no_space).collect(),
            is_learner: role == Role::Learner,
        }))
    }
}
