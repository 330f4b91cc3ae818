//! Membership changes, which the leader carries out one at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::OwnedMutexGuard;

use super::Node;
use super::client::{Lane, Target};
use super::protocol::{Request, Response};
use crate::command::Membership;
use crate::members::{Member, MemberStatus, Peer};

const MAX_MEMBERS: usize = 9;
/// A learner becomes a voter when it lacks at most this many entries.
const MAX_PROMOTION_LAG: u64 = 100;
const STATUS_TIMEOUT: Duration = Duration::from_millis(1500);

impl Node {
    /// Asks all members for their status.
    pub(super) async fn members(&self) -> Vec<Member> {
        let membership = self.state.borrow().membership.clone();
        let member = |(id, peer): (&u64, &Peer)| {
            let (id, peer, is_voter) = (*id, peer.clone(), membership.is_voter(*id));
            async move {
                let status = tokio::time::timeout(STATUS_TIMEOUT, self.call(id, Lane::Control, Request::Status)).await;
                let status = status.map_or(Err("no response".to_owned()), as_status);
                Member { id, peer, is_voter, status }
            }
        };
        let mut members = join_all(membership.members.iter().map(member)).await;
        members.sort_by(|a, b| a.peer.name.cmp(&b.peer.name));
        members
    }

    pub(super) fn is_removed(&self, id: u64) -> bool {
        self.view.read(|inner| inner.machine.removed.contains(&id))
    }

    /// Handles [`Request::Announce`].
    pub(super) async fn admit(&self, id: u64, peer: Peer, promote: bool) -> Response {
        if self.is_removed(id) {
            return Response::Removed;
        }
        if self.clients.announced(id, peer.address) {
            self.relay_address(id, &peer);
        }
        let Ok(changing) = Arc::clone(&self.changing).try_lock_owned() else { return Response::Retry };
        let Some(membership) = self.settled_membership().await else { return Response::Retry };
        if self.is_removed(id) {
            return Response::Removed;
        }
        let (name, known) = (peer.name.clone(), membership.members.get(&id));
        let (change, what) = if known != Some(&peer) {
            if let Err(why) = check_admission(&membership, id, &peer) {
                return Response::Refused(why);
            }
            let probe = self.clients.unshared(Target::Address(peer.address, Some(id)), Lane::Control);
            if let Err(why) = as_status(probe.call(Request::Status).await) {
                let port = peer.address.port();
                return Response::Refused(format!("the leader {why}: check --node-ip, and open TCP port {port}"));
            }
            let what = if known.is_some() { "changed a member's address" } else { "added a learner" };
            (ChangeMembers::SetNodes([(id, peer)].into()), what)
        } else if !promote || membership.is_voter(id) {
            return Response::Done;
        } else if self.lag(id).is_some_and(|lag| lag <= MAX_PROMOTION_LAG) {
            (ChangeMembers::AddVoterIds([id].into()), "promoted a learner to voter")
        } else {
            return Response::Retry;
        };
        self.change(changing, change, &name, what).await
    }

    /// Passes a member's new address on. If all members have moved, it may know only this one.
    fn relay_address(&self, id: u64, peer: &Peer) {
        let members: Vec<u64> = self.state.borrow().membership.members.keys().copied().collect();
        for other in members.into_iter().filter(|other| ![id, self.identity.member].contains(other)) {
            let request = Request::Announce { id, peer: peer.clone(), promote: false };
            tokio::spawn(self.clients.unshared(Target::Member(other), Lane::Membership).call(request));
        }
    }

    /// Handles [`Request::Remove`].
    pub(super) async fn remove(&self, id: u64) -> Response {
        let Ok(changing) = Arc::clone(&self.changing).try_lock_owned() else { return Response::Retry };
        let Some(membership) = self.settled_membership().await else { return Response::Retry };
        let Some(peer) = membership.members.get(&id) else { return Response::Done };
        if let Err(why) = check_removal(&self.members().await, id) {
            return Response::Refused(why);
        }
        let ids = BTreeSet::from([id]);
        let change =
            if membership.is_voter(id) { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
        self.change(changing, change, &peer.name, "removed a member").await
    }

    /// Completes a change of the voters that an earlier leader began.
    pub(super) async fn complete_change(&self) {
        if let Ok(changing) = Arc::clone(&self.changing).try_lock_owned() {
            let change = ChangeMembers::AddVoterIds(BTreeSet::new());
            self.change(changing, change, "", "completed a change of the voters").await;
        }
    }

    /// Returns the number of entries that a member lacks, if this one leads and has reached it.
    pub(super) fn lag(&self, id: u64) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&id)?.as_ref()?.index();
        Some(metrics.last_log_index?.saturating_sub(matched))
    }

    /// Returns the committed membership, if this member leads and no change is under way.
    async fn settled_membership(&self) -> Option<Membership> {
        self.view.wait_for_index(self.read_index().await?.index).await;
        let membership = self.view.read(|inner| inner.machine.membership.1.clone());
        (membership.voters.len() == 1).then_some(membership)
    }

    /// Runs in a task, because a change of the voters has two steps. A requester that disconnects between them would
    /// leave a joint configuration, which needs a quorum of both the old and the new voters.
    async fn change(
        &self,
        changing: OwnedMutexGuard<()>,
        change: ChangeMembers<u64, Peer>,
        member: &str,
        what: &'static str,
    ) -> Response {
        let (raft, member) = (self.raft.clone(), member.to_owned());
        let task = tokio::spawn(async move {
            let _changing = changing;
            match raft.change_membership(change, false).await {
                Ok(_) => {
                    tracing::info!(member, "{what}");
                    Response::Done
                }
                Err(error) => Response::Failed(error.to_string()),
            }
        });
        task.await.unwrap_or_else(|error| Response::Failed(error.to_string()))
    }
}

fn as_status(response: Result<Response, super::client::CallError>) -> Result<MemberStatus, String> {
    match response {
        Ok(Response::Status(status)) => Ok(status),
        Ok(other) => Err(format!("got the unexpected response {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

/// Checks a new member, or a new address of an existing one.
fn check_admission(membership: &Membership, id: u64, peer: &Peer) -> Result<(), String> {
    let mut others = membership.members.iter().filter(|(other, _)| **other != id).map(|(_, other)| other);
    // Members may swap their addresses. The leader checks who responds at the new one.
    let is_new = !membership.members.contains_key(&id);
    if let Some(Peer { name, address }) =
        others.clone().find(|other| other.name == peer.name || is_new && other.address == peer.address)
    {
        return Err(format!(
            "the server {name} at {address} is a member already: if it lost its data, run `corten member remove {name}` \
             on another server and join again; otherwise choose another --node-name"
        ));
    }
    match others.nth(MAX_MEMBERS - 1) {
        Some(_) => Err(format!("the cluster has the maximum of {MAX_MEMBERS} servers: join this machine as a worker")),
        None => Ok(()),
    }
}

/// Checks that a majority of the remaining voters responds.
fn check_removal(members: &[Member], id: u64) -> Result<(), String> {
    let remaining: Vec<&Member> = members.iter().filter(|member| member.is_voter && member.id != id).collect();
    let down: Vec<&str> =
        remaining.iter().filter(|member| member.status.is_err()).map(|member| &*member.peer.name).collect();
    let (up, quorum) = (remaining.len() - down.len(), remaining.len() / 2 + 1);
    if remaining.is_empty() {
        return Err("it is the only voting member: to delete the cluster, run `corten reset`".to_owned());
    }
    if up >= quorum {
        return Ok(());
    }
    Err(format!(
        "the cluster would lose its quorum, because only {up} of the remaining {} servers would be up and {quorum} are \
         needed: first start or remove {}",
        remaining.len(),
        down.join(" and ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8) -> Peer {
        Peer { name: format!("n{number}"), address: ([192, 0, 2, number], 6444).into() }
    }

    /// Each letter is a member: `u` is up, `d` is down, `l` is a learner.
    fn members(letters: &str) -> Vec<Member> {
        let member = |(number, letter): (u8, char)| Member {
            id: number.into(),
            peer: peer(number),
            is_voter: letter != 'l',
            status: if letter == 'd' { Err(String::new()) } else { Ok(MemberStatus::default()) },
        };
        (0..).zip(letters.chars()).map(member).collect()
    }

    #[test]
    fn a_removal_must_leave_a_quorum() {
        for (letters, is_allowed) in
            [("uuu", true), ("duu", true), ("uud", false), ("uu", true), ("u", false), ("ul", false), ("lu", true)]
                .into_iter()
                .chain([("uuuud", true), ("uuudd", false), ("duuud", true)])
        {
            assert_eq!(check_removal(&members(letters), 0).is_ok(), is_allowed, "{letters}");
        }
        assert!(check_removal(&members("uud"), 0).unwrap_err().ends_with("first start or remove n2"));
    }

    #[test]
    fn names_and_addresses_are_unique_and_members_are_limited() {
        let of =
            |count: u8| Membership { voters: vec![], members: (0..count).map(|id| (id.into(), peer(id))).collect() };
        assert_eq!(check_admission(&of(8), 20, &peer(20)), Ok(()));
        assert_eq!(check_admission(&of(9), 1, &Peer { name: "n1".to_owned(), ..peer(20) }), Ok(()));
        for taken in [Peer { name: "n1".to_owned(), ..peer(20) }, Peer { name: "new".to_owned(), ..peer(1) }] {
            assert!(check_admission(&of(3), 20, &taken).unwrap_err().contains("corten member remove n1"));
        }
        assert!(check_admission(&of(9), 20, &peer(20)).unwrap_err().contains("maximum"));
    }
}
