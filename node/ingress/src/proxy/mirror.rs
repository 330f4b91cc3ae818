//! Sends copies of requests to a rule's mirrors. A mirror never delays or fails the request itself.

use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;

use super::affinity::Preference;
use super::body::Deadline;
use super::exchange::Exchange;
use super::rule::Rule;
use super::upstream::{self, Destination};

/// Further copies are dropped.
pub(super) const MAX_CONCURRENT: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn send_copies(rule: &Arc<Rule>, exchange: &Exchange, head: &mut Parts, deadline: &Deadline) -> Option<()> {
    for index in rule.choose_mirrors() {
        let permit = Arc::clone(&exchange.shared().mirroring).try_acquire_owned().ok()?;
        let request = upstream::build(rule, rule.mirror(index), exchange, head, deadline.body_copy()?).ok()?;
        let rule = Arc::clone(rule);
        let worker = Arc::clone(&exchange.connection.worker);
        tokio::spawn(async move {
            let backend = rule.mirror(index);
            let destination = Destination { worker: &worker, rule: &rule, backend, preference: Preference::Any };
            let _ = destination.fetch(request, TIMEOUT, upstream::MAX_FETCHED_BYTES).await;
            drop(permit);
        });
    }
    Some(())
}
