//! Asks the ACME server when to renew a certificate.
//!
//! Spec: <https://www.rfc-editor.org/rfc/rfc9773>

use std::time::Duration;

use bytes::Bytes;
use corten_base::Timestamp;
use serde_json::Value;

use super::transport::Transport;
use crate::secret::Tls;

const DEFAULT_INTERVAL: Duration = Duration::from_hours(6);
const MAX_INTERVAL: Duration = Duration::from_hours(24);
const RETRY_INTERVAL: Duration = Duration::from_hours(1);

/// The server's last advice about a certificate.
#[derive(Clone, Copy)]
pub(super) struct Advice {
    /// `None` if it has given none.
    pub(super) renew_at: Option<Timestamp>,
    pub(super) check_at: Timestamp,
}

/// Returns the next advice. After a failure that is the error, and has the previous time of renewal.
pub(super) async fn check(
    transport: &Transport,
    directory: &str,
    (id, tls): (&str, &Tls),
    previous: Option<Timestamp>,
    now: Timestamp,
) -> Result<Advice, Advice> {
    let fetch = async {
        let Some(url) = get(transport, directory).await?["renewalInfo"].as_str().map(str::to_owned) else {
            return Ok(None);
        };
        let window = get(transport, &format!("{}/{id}", url.trim_end_matches('/'))).await?["suggestedWindow"].take();
        let [start, end] = ["start", "end"].map(|name| window[name].as_str()?.parse::<Timestamp>().ok());
        start.zip(end).filter(|(start, end)| start <= end).map(Some).ok_or("its window is invalid".to_owned())
    };
    let fetched = fetch.await;
    let (renew_at, interval) = match &fetched {
        Ok(Some(window)) => (Some(choose(id, tls, *window)), transport.retry_after().unwrap_or(DEFAULT_INTERVAL)),
        Ok(None) => (None, MAX_INTERVAL),
        Err(error) => {
            tracing::debug!(error, "cannot read the renewal information of a certificate");
            (previous, transport.retry_after().unwrap_or_default().max(RETRY_INTERVAL))
        }
    };
    let shortest = (tls.lifetime() / 20).clamp(Duration::from_secs(1), Duration::from_mins(1));
    let advice = Advice { renew_at, check_at: now + interval.clamp(shortest, MAX_INTERVAL) };
    fetched.map(|_| advice).map_err(|_| advice)
}

/// Picks the same point of a window on every server. It leaves time for failures, and never follows the issuance at once.
fn choose(id: &str, tls: &Tls, (start, end): (Timestamp, Timestamp)) -> Timestamp {
    let fraction = f64::from(u16::from_str_radix(&crate::names::hash(id)[..4], 16).unwrap_or_default()) / 65536.0;
    let time = start + end.duration_since(start).unsigned_abs().mul_f64(fraction);
    let earliest = tls.not_before + (tls.lifetime() / 10).min(Duration::from_hours(36));
    time.max(earliest).min(tls.not_after - tls.lifetime() / 6)
}

async fn get(transport: &Transport, url: &str) -> Result<Value, String> {
    let response = transport.send(http::Request::get(url).body(Bytes::new()).map_err(|it| it.to_string())?).await?;
    let document = serde_json::from_slice(response.body()).ok().filter(|_| response.status().is_success());
    document.filter(Value::is_object).ok_or_else(|| format!("{url} returned {} without a document", response.status()))
}
