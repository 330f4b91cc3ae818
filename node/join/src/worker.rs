//! The connection and the certificates of a node that has joined.

use std::convert::Infallible;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::problem::NO_QUORUM;
use corten_admin_api::routes::{CLUSTER_CONFIG, CLUSTER_INFO};
use corten_api::api::core::v1::{Node, NodeAddress, NodeStatus};
use corten_api::node_registration::Registration;
use corten_base::{Backoff, Clock, Timestamp};
use corten_client::{Api, Client};
use corten_pki::{ClusterCa, NodePki, NodeUsage};
use http::StatusCode;
use kube::api::PostParams;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::connection::{Connection, EpochRule};
use crate::{ClusterInfo, Error, KnownEpoch, ServerUrl, compatibility, csr};

/// Longest wait before the certificates are checked again, because the clock may be corrected.
const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// How far in the future a certificate may start because of ordinary clock skew.
const MAX_POSTDATING: Duration = Duration::from_secs(120);

/// A node's access to a remote API server.
pub struct Worker {
    connection: Arc<Connection>,
    pki: NodePki,
    node_name: String,
    clock: Clock,
    faults: watch::Sender<Faults>,
}

#[derive(Clone, Default)]
struct Faults {
    version: Option<Error>,
    renewal: Option<Error>,
}

impl Worker {
    /// Prepares connections with the node's certificates. Sends nothing yet.
    pub fn new(url: &ServerUrl, pki: NodePki, node_name: &str, clock: &Clock) -> Result<Self, Error> {
        let connection = Connection::new(url, pki.api_tls()?, None, clock);
        Ok(Self {
            connection,
            pki,
            node_name: node_name.to_owned(),
            clock: clock.clone(),
            faults: watch::Sender::default(),
        })
    }

    /// Refuses servers of an older epoch than this, and remembers newer ones.
    #[must_use]
    pub fn with_epoch(self, epoch: KnownEpoch) -> Self {
        self.connection.epoch.get_or_init(|| EpochRule::AtLeast(epoch));
        self
    }

    /// Returns what the server of the latest connection has said about its cluster.
    #[must_use]
    pub fn server_info(&self) -> Option<Arc<ClusterInfo>> {
        self.connection.server_info.borrow().clone()
    }

    /// Returns the node's certificates.
    #[must_use]
    pub fn pki(&self) -> &NodePki {
        &self.pki
    }

    /// Sets the servers to which requests fail over.
    pub fn set_servers(&self, servers: Vec<ServerUrl>) {
        self.connection.set_alternatives(servers);
    }

    /// Returns a client with the node's identity.
    #[must_use]
    pub fn client(&self) -> Client {
        self.connection.client(str::to_owned)
    }

    /// Returns a client whose lists and watches of all pods and nodes return only their network fields.
    #[must_use]
    pub fn network_client(&self) -> Client {
        self.connection.client(with_network_view)
    }

    /// Creates the Node. Of two machines that join under one name at the same time, only one succeeds here.
    pub async fn register(&self, address: IpAddr, registration: &Registration) -> Result<(), Error> {
        let (name, address) =
            (&self.node_name, NodeAddress { type_: "InternalIP".to_owned(), address: address.to_string() });
        let status = Some(NodeStatus { addresses: Some(vec![address]), ..NodeStatus::default() });
        let node = Node { status, ..registration.node(name) };
        match Api::all(self.client()).create(&PostParams::default(), &node).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => {
                let message = format!("a node named {name:?} is already in the cluster");
                Err(Error::new("NodeExists", message, "choose another name with --node-name"))
            }
            Err(error) => Err(Error::request("register the node", &error)),
        }
    }

    /// Downloads the settings that all nodes share, and checks the server's version.
    pub async fn cluster_config<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let failed = |status: StatusCode| match status {
            StatusCode::UNAUTHORIZED => self.rejected(),
            status => {
                let message = format!("cannot download the cluster's settings (HTTP status {})", status.as_u16());
                Error::new("RequestFailed", message, "check the server's version and its log")
            }
        };
        let info: ClusterInfo = self.connection.document(CLUSTER_INFO).await?.map_err(failed)?;
        let version = compatibility::check_version(compatibility::VERSION, &info.version).err();
        self.faults.send_modify(|faults| faults.version = version);
        self.connection.document(CLUSTER_CONFIG).await?.map_err(failed)
    }

    /// Renews each certificate after two thirds of its lifetime, and the serving certificate at once if it is for
    /// another address. One that was issued while the clock was ahead is due at once too.
    pub async fn renew_certificates(&self, dir: &Path, address: IpAddr, second: Option<IpAddr>) -> Infallible {
        let usages = [NodeUsage::Client, NodeUsage::Server(address, second)];
        let mut backoff = Backoff::new(Duration::from_secs(1), 2, Duration::from_secs(60));
        loop {
            let due = |usage: &NodeUsage| until_renewal(self.pki.validity(*usage), self.clock.now());
            let Some(usage) = usages.into_iter().find(|usage| due(usage).is_zero()) else {
                backoff.reset();
                tokio::time::sleep(usages.iter().map(due).fold(CHECK_INTERVAL, Duration::min)).await;
                continue;
            };
            let failure = self.renew(dir, usage).await.err();
            // A clock that is far off makes a new certificate due at once.
            let is_still_due = due(&usage).is_zero();
            self.faults.send_modify(|faults| faults.renewal = failure);
            if is_still_due {
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }

    /// Renews the certificates that `ca` has not signed. Returns whether there were any.
    pub async fn renew_under(
        &self,
        ca: &ClusterCa,
        dir: &Path,
        address: IpAddr,
        second: Option<IpAddr>,
    ) -> Result<bool, Error> {
        let mut is_renewed = false;
        for usage in [NodeUsage::Client, NodeUsage::Server(address, second)] {
            if self.pki.is_signed_by(usage, ca) {
                continue;
            }
            self.renew(dir, usage).await?;
            if !self.pki.is_signed_by(usage, ca) {
                let message = "the node's new certificate is of the old CA";
                return Err(Error::new(
                    "CertificateRenewalFailed",
                    message,
                    "see `corten certificate status` on a server",
                ));
            }
            is_renewed = true;
        }
        Ok(is_renewed)
    }

    async fn renew(&self, dir: &Path, usage: NodeUsage) -> Result<(), Error> {
        let credentials = csr::request(&self.client(), &self.node_name, usage).await.map_err(|error| Error {
            reason: "CertificateRenewalFailed",
            message: format!("cannot renew the node's certificate: {}", error.message),
            ..error
        })?;
        let (pki, dir) = (self.pki.clone(), dir.to_owned());
        let saved = corten_base::blocking(move || pki.replace(&dir, usage, credentials)).await;
        saved.map_err(|error| Error::new("CertificateRenewalFailed", error.to_string(), "see the log"))??;
        if usage == NodeUsage::Client {
            self.connection.reconnect().await;
        }
        tracing::info!(?usage, "renewed the node's certificate");
        Ok(())
    }

    /// Returns the reason why no request to the API server succeeds, if there is one.
    #[must_use]
    pub fn disconnected(&self) -> Option<Error> {
        let health = self.connection.health.borrow();
        health
            .unreachable
            .clone()
            .or_else(|| health.unauthorized.then(|| self.rejected()))
            .or_else(|| health.lacks_quorum.then(no_quorum))
    }

    /// Returns the current faults.
    #[must_use]
    pub fn problems(&self) -> Vec<Error> {
        if let Some(error) = self.disconnected() {
            return vec![error];
        }
        let Faults { version, renewal } = self.faults.borrow().clone();
        [self.connection.health.borrow().clock_skew.clone(), version, renewal].into_iter().flatten().collect()
    }

    /// Returns a future that completes when [`Self::problems`] may differ from what it returns now.
    pub fn problems_changed(&self) -> impl Future<Output = ()> + use<> {
        let (mut health, mut faults) = (self.connection.health.subscribe(), self.faults.subscribe());
        async move {
            tokio::select! {
                _ = health.changed() => {}
                _ = faults.changed() => {}
            }
        }
    }

    fn rejected(&self) -> Error {
        let (name, url) = (&self.node_name, &self.connection.url);
        let validity = self.pki.validity(NodeUsage::Client);
        let validity = validity.map_or_else(String::new, |(from, to)| format!(", which is valid from {from} to {to}"));
        let remedy = format!(
            "check the server's clock; if the certificate has expired or the CA was rotated, run `kubectl delete node \
             {name}`; then, or after `corten node remove`, run here `corten down` and `corten join {url} --token TOKEN`"
        );
        Error::new("CertificateRejected", format!("the server rejects the node's certificate{validity}"), remedy)
    }
}

fn no_quorum() -> Error {
    let message = "the servers that respond have no quorum, or cannot reach their etcd; this node keeps trying";
    Error::new(NO_QUORUM, message, "run `corten status` on a server, and start the others")
}

/// Returns the time left until a certificate with this validity is due for renewal.
fn until_renewal(validity: Option<(Timestamp, Timestamp)>, now: Timestamp) -> Duration {
    let Some((from, to)) = validity.filter(|(from, _)| *from <= now + MAX_POSTDATING) else { return Duration::ZERO };
    Duration::try_from(to.duration_since(now) - to.duration_since(from) / 3).unwrap_or_default()
}

fn with_network_view(target: &str) -> String {
    match target.split_once('?').unwrap_or((target, "")) {
        (path @ ("/api/v1/pods" | "/api/v1/nodes"), query) => format!("{path}?view=network&{query}"),
        _ => target.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_due_after_two_thirds_of_the_lifetime() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let left = |now| until_renewal(Some((at(1000), at(1900))), at(now)).as_secs();
        assert_eq!([900, 1000, 1599, 1600, 5000].map(left), [700, 600, 1, 0, 0]);
        assert_eq!(left(0), 0, "it is not valid yet");
        assert_eq!(until_renewal(None, at(0)), Duration::ZERO);
    }
}
