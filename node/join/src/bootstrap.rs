//! Trades a join token for a node's certificates.

use std::net::IpAddr;
use std::sync::Arc;

use corten_admin_api::Route;
use corten_admin_api::routes::{CLUSTER_CONFIG, CLUSTER_INFO, JOIN_SERVER};
use corten_base::Clock;
use corten_http::Trust;
use corten_pki::{ClusterCa, NodePki, NodeUsage};
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connection::{Connection, RESPONSE_TIMEOUT};
use crate::{Addresses, ClusterInfo, Error, JoinToken, Placement, ServerUrl, compatibility, csr};

/// A connection to a verified server, authenticated by a join token. Nothing that it does adds a node.
pub struct Bootstrap {
    connection: Arc<Connection>,
    ca: ClusterCa,
    token_id: String,
    clock: Clock,
}

#[derive(serde::Deserialize)]
struct Document {
    addresses: Option<Addresses>,
}

impl Bootstrap {
    /// Downloads the cluster's CA certificate, and checks its fingerprint and the server's version and clock.
    pub async fn connect(url: &ServerUrl, token: &JoinToken, clock: &Clock) -> Result<Self, Error> {
        let unverified = Connection::new(url, Arc::new(Trust::Insecure.tls_config(&[b"h2"])), None, clock);
        let info: ClusterInfo = unverified.document(CLUSTER_INFO).await?.map_err(|status| {
            let message = format!("{url} does not accept workers (HTTP status {})", status.as_u16());
            let remedy = "check the address and port, and that the server runs this version of corten or a later one";
            Error::new("VersionSkew", message, remedy)
        })?;
        let Some(ca) = ClusterCa::find(&info.certificate_authority, &token.ca_fingerprint) else {
            let message = format!(
                "the CA of {url} has the fingerprint {}, but the token is for {}",
                ClusterCa::parse(info.certificate_authority)?.fingerprint(),
                token.ca_fingerprint
            );
            let remedy = "check the address, and use a token from `corten token create` on that server";
            return Err(Error::new("WrongCluster", message, remedy));
        };
        compatibility::check_version(compatibility::VERSION, &info.version)?;
        unverified.health.borrow().clock_skew.clone().map_or(Ok(()), Err)?;
        let connection = Connection::new(url, ca.api_tls(None)?, Some(&token.bearer()), clock);
        Ok(Self { connection, ca, token_id: token.id().to_owned(), clock: clock.clone() })
    }

    /// Returns the server's epoch. Fails if it is older than `known`.
    pub async fn epoch(&self, known: u64) -> Result<u64, Error> {
        let info: ClusterInfo = self.document(CLUSTER_INFO).await?;
        compatibility::check_epoch(known, info.epoch, &self.connection.url).map(|()| info.epoch)
    }

    /// Downloads the settings that all nodes share.
    pub async fn cluster_config<T: DeserializeOwned>(&self) -> Result<T, Error> {
        self.document(CLUSTER_CONFIG).await
    }

    /// Returns the addresses that the server reports. One of an earlier release reports none.
    pub async fn addresses(&self) -> Result<Option<Addresses>, Error> {
        Ok(self.cluster_config::<Document>().await?.addresses)
    }

    /// Tests the path to the server's own address in the family of `node_ip`. `is_local` recognizes this machine's
    /// addresses.
    pub async fn placement(
        &self,
        token: &JoinToken,
        node_ip: IpAddr,
        is_local: fn(IpAddr) -> bool,
    ) -> Result<Placement, Error> {
        // An earlier release knows no sites.
        let Some(at_url) = self.addresses().await? else { return Ok(Placement::Inside) };
        let at_url = at_url.for_family_of(node_ip);
        let url = ServerUrl::from(at_url.server);
        let direct = if url == self.connection.url {
            Some(at_url)
        } else {
            // The token is sent only if the certificate is the cluster's.
            let connection = Connection::new(&url, self.ca.api_tls(None)?, Some(&token.bearer()), &self.clock);
            connection.document::<Document>(CLUSTER_CONFIG).await.ok().and_then(|response| response.ok()?.addresses)
        };
        Ok(Placement::of(at_url, direct, is_local))
    }

    async fn document<T: DeserializeOwned>(&self, route: Route) -> Result<T, Error> {
        self.connection.document(route).await?.map_err(|status| {
            let why = match status {
                StatusCode::UNAUTHORIZED => "it is wrong, has expired or was deleted".to_owned(),
                StatusCode::FORBIDDEN => "it may not add nodes".to_owned(),
                StatusCode::SERVICE_UNAVAILABLE => {
                    let message = format!("the server {} has no quorum", self.connection.url);
                    return Error::new("NoQuorum", message, "start the other servers, or see `corten member list`");
                }
                status => format!("unexpected response with HTTP status {}", status.as_u16()),
            };
            let message = format!("the server rejected the token {} ({why})", self.token_id);
            Error::new("TokenRejected", message, "run `corten token create` on the server for a new one")
        })
    }

    /// Asks for what a new server needs.
    pub async fn join_server<T: DeserializeOwned>(&self, request: &impl Serialize) -> Result<T, Error> {
        let invalid =
            |error: &dyn std::error::Error| Error::new("RequestFailed", error.to_string(), "see the server's log");
        let body = serde_json::to_vec(request).map_err(|error| invalid(&error))?;
        let request = http::Request::post(JOIN_SERVER.path()).body(body).map_err(|error| invalid(&error))?;
        let client = self.connection.client(str::to_owned);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT * 2, client.request_text(request)).await;
        match response.map_err(|error| invalid(&error))? {
            Ok(text) => serde_json::from_str(&text).map_err(|error| invalid(&error)),
            Err(kube::Error::Api(status)) if status.code == 403 => {
                let message = format!("the token {} adds only workers", self.token_id);
                Err(Error::new("TokenRejected", message, "run `corten token create --server` on a server"))
            }
            Err(kube::Error::Api(status)) => {
                Err(Error::new("JoinRefused", "the server refused to add this machine", status.message))
            }
            Err(error) => Err(Error::request("join as a server", &error)),
        }
    }

    /// Obtains the certificates of a new node. Fails if its name or address is taken, or no pod CIDR is left.
    pub async fn request_certificates(
        &self,
        node_name: &str,
        address: IpAddr,
        second: Option<IpAddr>,
    ) -> Result<NodePki, Error> {
        let client = csr::request(&self.connection.client(str::to_owned), node_name, NodeUsage::Client).await?;
        let as_node = Connection::new(&self.connection.url, self.ca.api_tls(Some(client.clone()))?, None, &self.clock);
        let serving =
            csr::request(&as_node.client(str::to_owned), node_name, NodeUsage::Server(address, second)).await?;
        Ok(NodePki::new(self.ca.clone(), client, serving)?)
    }
}
