//! The clients that were seen during a rotation. The store has them, because a client may use any server.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_apiserver::KeyUser;
use corten_base::{Backoff, Timestamp};
use corten_jobs::{Job, Next, async_trait};
use corten_server::ServerContext;
use corten_store::Record;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) static CLIENTS: Record<Vec<Use>> =
    Record::new("the clients during a rotation", "/registry/corten-ca-rotation/v1/clients", 1);
const MAX_ENTRIES: usize = 500;
/// The precision of the last use, which limits the writes.
const USE_PRECISION: Duration = Duration::from_mins(1);
const BATCH_INTERVAL: Duration = Duration::from_millis(250);

/// A client's last request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Use {
    pub(crate) client: KeyUser,
    pub(crate) is_old: bool,
    pub(crate) time: Timestamp,
}

/// Records the clients of this server. Outside a rotation, it never wakes.
pub(crate) struct Recorder {
    cx: Arc<ServerContext>,
    /// The clients that are not recorded yet, each with whether it has used an old credential.
    seen: BTreeMap<KeyUser, bool>,
}

impl Recorder {
    pub(crate) fn new(cx: &Arc<ServerContext>) -> Self {
        Self { cx: Arc::clone(cx), seen: BTreeMap::new() }
    }
}

#[async_trait]
impl Job for Recorder {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        if !self.seen.is_empty() {
            let (store, now) = (&self.cx.store, self.cx.clock.now());
            store.read_barrier().await?;
            CLIENTS.update(store, |uses| *uses = merge(std::mem::take(uses), &self.seen, now)).await?;
            self.seen.clear();
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        match self.cx.api() {
            Ok(api) if self.seen.is_empty() => self.seen = api.take_key_uses().await,
            _ => std::future::pending().await,
        }
    }

    /// A client that is not recorded does not hold up the rotation.
    fn backoff(&self) -> Backoff {
        Backoff::new(BATCH_INTERVAL, 1, BATCH_INTERVAL)
    }
}

/// Keeps the users of old credentials and, as far as there is room, the other pods.
fn merge(mut uses: Vec<Use>, seen: &BTreeMap<KeyUser, bool>, now: Timestamp) -> Vec<Use> {
    uses.retain(|last| {
        let is_current = |is_old: &bool| *is_old == last.is_old && (!is_old || now < last.time + USE_PRECISION);
        seen.get(&last.client).is_none_or(is_current)
    });
    for (client, &is_old) in seen {
        let is_wanted = is_old || matches!(client, KeyUser::Pod { .. }) && uses.len() < MAX_ENTRIES;
        if is_wanted && !uses.iter().any(|last| last.client == *client) {
            uses.push(Use { client: client.clone(), is_old, time: now });
        }
    }
    uses.sort_by_key(|last| Reverse((last.is_old, last.time)));
    uses.truncate(MAX_ENTRIES);
    uses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_of_old_keys_is_kept_until_it_uses_new_ones() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let pod = |n: usize| KeyUser::Pod { namespace: "a".to_owned(), name: n.to_string(), uid: n.to_string() };
        let ci = |is_old| [(KeyUser::Token { user: "ci".to_owned(), address: [192, 0, 2, 1].into() }, is_old)].into();
        let pods = (0..2 * MAX_ENTRIES).map(|n| (pod(n), false)).collect();
        let uses = merge(merge(Vec::new(), &pods, at(0)), &ci(true), at(1));
        assert!(uses.len() == MAX_ENTRIES && uses[0].is_old);
        assert_eq!(merge(uses.clone(), &pods, at(100)), uses);
        assert_eq!(merge(uses.clone(), &ci(true), at(30)), uses);
        assert_eq!(merge(uses.clone(), &ci(true), at(70))[0].time, at(70));
        assert!(merge(uses, &ci(false), at(2)).iter().all(|last| !last.is_old));
    }
}
