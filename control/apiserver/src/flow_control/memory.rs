//! Limits the memory of the large requests in flight. Seats limit the number of small ones.
//!
//! A request is charged twice: for its body as that arrives, and then for the objects that it will decode.

use std::sync::Arc;
use std::time::Duration;

use corten_api::protobuf;
use corten_api::status::Status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::budget::{Budget, Share};

/// Total size of a user's bodies, without the first `FREE_BODY_BYTES` of each.
const BODY_BYTES: usize = 32 << 20;
const FREE_BODY_BYTES: usize = 32 << 10;
/// The part of the memory limit for a user's re-encoded lists above `FREE_LIST_BYTES`.
const LIST_DIVISOR: usize = 16;
const FREE_LIST_BYTES: usize = 256 << 10;
/// The memory limit that allows a namespace one more connection to a kubelet or a pod.
const MEMORY_PER_STREAM: usize = 4 << 20;
/// Total estimate for the decoded objects of the requests above `FREE_DECODED_BYTES`.
const DECODED_BYTES: usize = 48 << 20;
const FREE_DECODED_BYTES: usize = 256 << 10;
/// The largest requests run one at a time, and leave room for others.
const MAX_CHARGE: usize = 32 << 20;
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);
/// A write holds several copies of its object.
const COPIES: usize = 4;
const BYTES_PER_VALUE: usize = 128;

/// The budgets of a server.
pub(crate) struct RequestMemory {
    bodies: Budget,
    lists: Budget,
    streams: Budget,
    decoded: Arc<Semaphore>,
}

impl Default for RequestMemory {
    fn default() -> Self {
        Self {
            bodies: Budget::new("bytes of request bodies in flight", BODY_BYTES),
            lists: Budget::new("bytes of lists in flight", corten_base::memory_limit() / LIST_DIVISOR),
            streams: Budget::per_namespace(
                "exec, attach, port-forward, log and proxy streams",
                corten_base::memory_limit() / MEMORY_PER_STREAM,
            ),
            decoded: Arc::new(Semaphore::new(DECODED_BYTES)),
        }
    }
}

impl RequestMemory {
    /// Replaces `share` with one for a body of this length.
    pub(crate) fn charge_body(&self, share: &mut Option<Share>, user: &str, length: usize) -> Result<(), Status> {
        if length > FREE_BODY_BYTES {
            *share = None;
            *share = Some(self.bodies.take(user, length - FREE_BODY_BYTES)?);
        }
        Ok(())
    }

    /// Charges a list that cannot be sent from the stored bytes. A user can always have two, whatever their size.
    pub(crate) fn charge_list(&self, user: &str, bytes: usize) -> Result<Option<Share>, Status> {
        (bytes > FREE_LIST_BYTES).then(|| self.lists.take(user, bytes.min(self.lists.per_user() / 2))).transpose()
    }

    /// Charges a connection to a backend. The limit is by namespace, because an editor can act as any number of service
    /// accounts.
    pub(crate) fn charge_stream(&self, namespace: &str) -> Result<Share, Status> {
        self.streams.take(namespace, 1)
    }

    /// Waits until there is room to decode a body and the stored object that it changes.
    pub(crate) async fn reserve(
        &self,
        content_type: &str,
        body: &[u8],
        stored: &[u8],
    ) -> Result<Option<OwnedSemaphorePermit>, Status> {
        let bytes = (decoded_size(content_type, body) + decoded_size("", stored)).min(MAX_CHARGE);
        if bytes <= FREE_DECODED_BYTES {
            return Ok(None);
        }
        let acquire = Arc::clone(&self.decoded).acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
        tokio::time::timeout(WAIT_TIMEOUT, acquire).await.ok().and_then(Result::ok).map(Some).ok_or_else(exhausted)
    }
}

fn exhausted() -> Status {
    Status::failure(429, "TooManyRequests", "Too many large requests are in flight, please try again later.")
}

/// Estimates the memory of a document during a write. Separators inside strings make the estimate too high.
fn decoded_size(content_type: &str, text: &[u8]) -> usize {
    if content_type.contains("yaml") && text.contains(&b'&') && text.contains(&b'*') {
        // It may have aliases.
        return MAX_CHARGE;
    }
    let values = match content_type.starts_with(protobuf::MEDIA_TYPE) {
        true => text.len() / 2,
        false => b",{[\n".iter().map(|separator| memchr::memchr_iter(*separator, text).count()).sum(),
    };
    COPIES * (text.len() + values * BYTES_PER_VALUE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_requests_wait_and_small_ones_pass() {
        let (memory, large) = (RequestMemory::default(), b"{},".repeat(100_000));
        let first = memory.reserve("", &large, b"").await.unwrap();
        let (patch, small) = tokio::join!(memory.reserve("", b"{}", &large), memory.reserve("", b"{}", b"{}"));
        assert_eq!((patch.unwrap_err().code, small.is_ok()), (429, true));
        assert!(memory.reserve("application/yaml", b"[&a [], *a]", b"").await.is_err());
        let (second, ()) = tokio::join!(memory.reserve(protobuf::MEDIA_TYPE, &large, b""), async { drop(first) });
        assert!(second.unwrap().is_some());
    }
}
