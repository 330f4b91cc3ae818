//! Asks other nodes for an imported image, and copies the most recent import.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use corten_base::KeyedMutex;
use corten_distribution::{Client, Error, ImageRef, Result, STALL_TIMEOUT, Transport, digest_hex};
use futures::{StreamExt, stream};
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use url::Url;

use super::order::raise_pending;
use super::{DIGEST_HEADER, PENDING_HEADER, PLATFORM_HEADER, TIME_HEADER};
use crate::catalog::Image;
use crate::platform::Platform;
use crate::references::Offer;
use crate::store::ImageStore;

/// Time for a node to say whether it has an image. A round of requests takes at most twice as long.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a second request, once the name is known to be imported: a slow node may have a newer import.
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);
/// The same for a node that failed to respond within the last `FAILURE_TTL`.
const SHORT_TIMEOUT: Duration = Duration::from_millis(250);
const FAILURE_TTL: Duration = Duration::from_secs(60);
/// Images that are looked up at a time, and nodes that are asked at a time for each.
const MAX_LOOKUPS: usize = 8;
const MAX_REQUESTS: usize = 16;
/// Nodes that one download may fail over to.
const MAX_SOURCES: usize = 4;
/// Nodes whose problem is named in a message.
const MAX_PROBLEMS: usize = 3;

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Node name.
    pub name: String,
    /// The URL to which `/v2` is appended.
    pub url: String,
}

/// Outcome of [`PeerClient::pull`].
#[derive(Debug)]
pub enum PeerPull {
    /// This node already has the most recent import.
    Local(Image),
    /// The image was copied; the text is the name of a node that has it.
    Copied(Image, String),
    /// No node offered the image; the text says how many were asked, and which failed.
    Missing(String),
}

/// Client for the imported images of other nodes.
pub struct PeerClient {
    tls: Arc<rustls::ClientConfig>,
    /// Time of the last failure, by node name.
    failures: Mutex<HashMap<String, Instant>>,
    lookups: Semaphore,
    /// One lock per image name, so that an image is copied once.
    pulls: KeyedMutex,
}

/// A node's response to the request for an image.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Offer(Offer),
    Absent,
    /// An error, or an image that cannot be used here.
    Problem(String),
    TimedOut,
}

struct Lookup {
    node: String,
    client: Client,
    has_failed_recently: bool,
    reply: Reply,
    /// Whether its offer is pending, if the node says so.
    is_pending: Option<bool>,
}

impl PeerClient {
    /// Creates a client. `tls` must present this node's certificate, and trust only the cluster's CA.
    #[must_use]
    pub fn new(tls: Arc<rustls::ClientConfig>) -> Self {
        Self { tls, failures: Mutex::default(), lookups: Semaphore::new(MAX_LOOKUPS), pulls: KeyedMutex::default() }
    }

    /// Ensures that `store` has the most recent import of a name among itself and `peers`. If that cannot be copied,
    /// the pull fails instead of using an older one.
    pub async fn pull(&self, store: &ImageStore, reference: &ImageRef, peers: Vec<Peer>) -> Result<PeerPull> {
        let name = reference.to_string();
        let failed = |why: String| Error::Pull { reference: name.clone(), why };
        let _guard = self.pulls.lock(&name).await;
        let (handle, wanted) = (store.clone(), reference.clone());
        let find = move || -> Result<_> {
            let Some((offer, target)) = handle.catalog.offer(&wanted)? else { return Ok(None) };
            Ok(handle.catalog.find(&target.config)?.map(|image| (offer, image, target.is_pending())))
        };
        let mut local = corten_base::blocking(find).await.map_err(|error| failed(error.to_string()))??;
        // A digest has only one version.
        let peers = if local.is_some() && reference.digest().is_some() { Vec::new() } else { peers };
        let mut lookups = self.look_up(reference, peers, local.is_some()).await.map_err(failed)?;
        let own = local.as_mut().map(|(offer, _, is_pending)| (offer, Some(*is_pending)));
        raise_pending(lookups.iter_mut().filter_map(Lookup::offer_mut).chain(own).collect());
        let newest = lookups.iter().filter_map(Lookup::offer).max().cloned();
        match (local, newest) {
            (Some((offer, image, _)), newest) if newest.as_ref().is_none_or(|newest| *newest <= offer) => {
                Ok(PeerPull::Local(image))
            }
            (_, Some(newest)) => {
                let has_it = |lookup: &Lookup| lookup.offer().is_some_and(|offer| offer.digest == newest.digest);
                let sources = lookups.into_iter().filter(has_it).take(MAX_SOURCES);
                let (nodes, clients): (Vec<_>, Vec<_>) = sources.map(|lookup| (lookup.node, lookup.client)).unzip();
                let node = nodes.into_iter().next().unwrap_or_default();
                match store.copy(reference, newest, clients).await {
                    Ok(image) => Ok(PeerPull::Copied(image, node)),
                    Err(Error::Pull { why, .. }) => Err(failed(format!("cannot copy it from node {node}: {why}"))),
                    Err(error) => Err(error),
                }
            }
            (_, None) => {
                Ok(PeerPull::Missing(summary(lookups.iter().map(|lookup| (lookup.node.as_str(), &lookup.reply)))))
            }
        }
    }

    /// Asks all nodes. Returns their replies, fastest first.
    async fn look_up(&self, reference: &ImageRef, peers: Vec<Peer>, is_imported: bool) -> Result<Vec<Lookup>, String> {
        if peers.is_empty() {
            return Ok(Vec::new());
        }
        let _permit = self.lookups.acquire().await.map_err(|error| error.to_string())?;
        let transport = Transport::direct(&self.tls, STALL_TIMEOUT)?;
        self.failures().retain(|_, time| time.elapsed() < FAILURE_TTL);
        let mut lookups = Vec::new();
        for Peer { name, url } in peers {
            let root = Url::parse(&format!("{url}/v2")).map_err(|error| format!("node {name} at {url}: {error}"))?;
            let client = Client::peer(root, reference, transport.clone());
            let has_failed_recently = self.failures().contains_key(&name);
            lookups.push(Lookup { node: name, client, has_failed_recently, reply: Reply::TimedOut, is_pending: None });
        }
        lookups.sort_by_key(|lookup| lookup.has_failed_recently);
        let mut lookups = ask_all(lookups, reference, TIMEOUT).await;
        let is_new_timeout = |lookup: &Lookup| lookup.reply == Reply::TimedOut && !lookup.has_failed_recently;
        // Recorded before the second request, which may end in another error, such as a failed ARP lookup.
        for lookup in lookups.iter().filter(|lookup| is_new_timeout(lookup)) {
            tracing::warn!(node = lookup.node, image = %reference, "image lookup timed out");
            self.failures().insert(lookup.node.clone(), Instant::now());
        }
        if is_imported || lookups.iter().any(|lookup| lookup.offer().is_some()) {
            let slow = lookups.extract_if(.., |lookup| is_new_timeout(lookup)).collect();
            lookups.extend(ask_all(slow, reference, RETRY_TIMEOUT).await);
        }
        for lookup in &lookups {
            match &lookup.reply {
                Reply::Offer(_) | Reply::Absent => {
                    self.failures().remove(&lookup.node);
                }
                Reply::Problem(why) => {
                    tracing::debug!(node = lookup.node, image = %reference, why, "image lookup failed");
                }
                Reply::TimedOut => {}
            }
        }
        Ok(lookups)
    }

    fn failures(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn ask_all(lookups: Vec<Lookup>, reference: &ImageRef, timeout: Duration) -> Vec<Lookup> {
    let end = Instant::now() + timeout * 2;
    let requests: Vec<_> = lookups.into_iter().map(|lookup| Box::pin(lookup.ask(reference, timeout, end))).collect();
    stream::iter(requests).buffer_unordered(MAX_REQUESTS).collect().await
}

impl Lookup {
    async fn ask(mut self, reference: &ImageRef, timeout: Duration, end: Instant) -> Self {
        let now = Instant::now();
        if now < end {
            let deadline = end.min(now + if self.has_failed_recently { SHORT_TIMEOUT } else { timeout });
            self.reply = match timeout_at(deadline, self.client.head_manifest(reference.version())).await {
                Ok(Ok(response)) => {
                    self.is_pending = response.headers().get(PENDING_HEADER).map(|value| value == "true");
                    Reply::parse(reference, response.status(), response.headers())
                }
                Ok(Err(failure)) => Reply::Problem(failure.message),
                Err(_) => Reply::TimedOut,
            };
        }
        self
    }

    fn offer(&self) -> Option<&Offer> {
        if let Reply::Offer(offer) = &self.reply { Some(offer) } else { None }
    }

    fn offer_mut(&mut self) -> Option<(&mut Offer, Option<bool>)> {
        if let Reply::Offer(offer) = &mut self.reply { Some((offer, self.is_pending)) } else { None }
    }
}

impl Reply {
    pub(super) fn parse(reference: &ImageRef, status: StatusCode, headers: &HeaderMap) -> Self {
        match status {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Self::Absent,
            status => return Self::Problem(status.to_string().to_ascii_lowercase()),
        }
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let is_valid =
            |digest: &&str| digest_hex(digest).is_ok() && reference.digest().is_none_or(|pinned| pinned == *digest);
        let time = header(TIME_HEADER).and_then(|time| time.parse().ok());
        match (time, header(DIGEST_HEADER).filter(is_valid), header(PLATFORM_HEADER).map(Platform::parse)) {
            (Some(time), Some(digest), Some(platform)) if platform.runs_here() => {
                Self::Offer(Offer { time, digest: digest.to_owned() })
            }
            (Some(_), Some(_), Some(platform)) => Self::Problem(format!("its image is for {platform}")),
            _ => Self::Problem("invalid response".to_owned()),
        }
    }
}

/// Describes a lookup that found nothing.
pub(super) fn summary<'a>(replies: impl ExactSizeIterator<Item = (&'a str, &'a Reply)>) -> String {
    let mut parts = vec![format!("{} asked", replies.len())];
    let problem = |(node, reply): (&str, &Reply)| match reply {
        Reply::Problem(why) => Some(format!("{node}: {why}")),
        Reply::TimedOut => Some(format!("{node}: timed out")),
        Reply::Offer(_) | Reply::Absent => None,
    };
    let mut problems: Vec<_> = replies.filter_map(problem).collect();
    problems.sort();
    if problems.len() > MAX_PROBLEMS {
        let more = problems.split_off(MAX_PROBLEMS).len();
        problems.push(format!("{more} more failed"));
    }
    parts.extend(problems);
    format!("no other Ready node provides it as an imported image ({})", parts.join("; "))
}
