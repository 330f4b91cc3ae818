//! Decides which server runs the leader's jobs. That needs no Lease, because a full disk must not stop alerts.

use std::net::IpAddr;
use std::sync::Arc;

use corten_apiserver::SERVERS_PREFIX;
use corten_store::{Changes, Role};

use crate::context::ServerContext;

impl ServerContext {
    /// Starts and stops the leader's jobs from now on.
    pub fn follow_leadership(self: &Arc<Self>) {
        let cx = Arc::clone(self);
        self.tasks.spawn_until_stopped("leadership", async move {
            let (mut roles, mut servers) = (cx.store.role(), Changes::of(&cx.store, &[SERVERS_PREFIX]));
            loop {
                let role = roles.borrow_and_update().clone();
                cx.jobs.set_leader(leads(&role, cx.started().node().ip, &cx.registered()));
                tokio::select! {
                    Ok(()) = roles.changed() => {}
                    () = servers.next() => {}
                }
            }
        });
    }
}

/// An external etcd elects none of the servers, so the one with the lowest address leads.
fn leads(role: &Role, own: IpAddr, registered: &[IpAddr]) -> bool {
    match role {
        Role::Client => registered.iter().min() == Some(&own),
        role => matches!(role, Role::Standalone | Role::Leader),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_that_of_the_store_or_else_the_first_registered_server() {
        let [first, own, last] = [1, 2, 3].map(|host| IpAddr::from([192, 0, 2, host]));
        for (role, registered, expected) in [
            (Role::Standalone, &[][..], true),
            (Role::Leader, &[first, own], true),
            (Role::Follower, &[own], false),
            (Role::Disconnected, &[own], false),
            (Role::Client, &[last, own], true),
            (Role::Client, &[first, own], false),
            (Role::Client, &[], false),
        ] {
            assert_eq!(leads(&role, own, registered), expected, "{role:?} {registered:?}");
        }
    }
}
