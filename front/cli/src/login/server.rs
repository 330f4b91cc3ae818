//! Verifies the API server, and asks it for its provider and for the user of a token.

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use corten_admin_api::routes::CLUSTER_INFO;
use corten_join::{ClusterInfo, ServerUrl};
use corten_oidc::{HttpClient, Remote, SignInOptions};
use corten_pki::ClusterCa;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode};
use serde_json::{Value, json};

use super::Token;
use crate::{confirm, printable};

const FINGERPRINT_COMMAND: &str = "openssl x509 -noout -fingerprint -sha256 -in /var/lib/corten/pki/ca.crt";

/// A server whose certificate is verified.
pub(super) struct Server {
    url: ServerUrl,
    pub(super) ca: String,
    client: HttpClient,
}

impl Server {
    pub(super) fn with_ca(url: &ServerUrl, ca: String) -> Result<Self> {
        let remote = Remote { url: url.to_string(), ca: Some(ca.clone()), address: None };
        Ok(Self { url: url.clone(), ca, client: HttpClient::new(&remote).map_err(anyhow::Error::msg)? })
    }

    /// Downloads the CA certificate. Without a fingerprint, the user must confirm it.
    pub(super) async fn with_fingerprint(url: &ServerUrl, fingerprint: Option<&str>) -> Result<Self> {
        let client = HttpClient::unverified(&Remote { url: url.to_string(), ..Remote::default() });
        let offered = split_bundle(&download_ca(&client.map_err(anyhow::Error::msg)?, url).await?);
        let first = offered.first().with_context(|| format!("{url} sent no CA certificate"))?;
        let found = format!("{url} has a CA with the fingerprint {}", first.fingerprint());
        let trusted = if let Some(expected) = fingerprint {
            let matching = offered.iter().find(|ca| ca.fingerprint() == expected);
            matching.with_context(|| {
                format!(
                    "{found}, not {expected}\nhint: check the address; `{FINGERPRINT_COMMAND}` on a server \
                     prints the fingerprint"
                )
            })?
        } else {
            eprintln!("{found}.\nCompare it with the output of `{FINGERPRINT_COMMAND}` on a server.");
            ensure!(confirm("add --ca-fingerprint or --certificate-authority")?, "the CA was not confirmed");
            first
        };
        // During a rotation, the rest of the bundle may be a stolen CA.
        let verified = Self::with_ca(url, trusted.pem().to_owned())?;
        download_ca(&verified.client, url).await.map(|_| verified)
    }

    pub(super) async fn sign_in_options(&self) -> Result<SignInOptions> {
        let document = get(&self.client, &self.url, "/ui/session").await?;
        ensure!(
            !document["issuer"].is_null(),
            "the cluster has no provider at which people sign in\nhint: an administrator sets oidc-issuer-url and \
             oidc-client-id; a CI job needs --github-actions or --token-env"
        );
        serde_json::from_value(document).context("the server does not support `corten login`: upgrade it")
    }

    /// Returns the name of a token's user.
    pub(super) async fn user(&self, token: &Token) -> Result<String> {
        let request = Request::post(format!("{}/apis/authentication.k8s.io/v1/selfsubjectreviews", self.url));
        let request =
            request.header(AUTHORIZATION, format!("Bearer {}", token.text)).header(CONTENT_TYPE, "application/json");
        let (status, document) = send(&self.client, request.body("{}".into())?).await?;
        if let Some(name) = document["status"]["userInfo"]["username"].as_str() {
            return Ok(name.to_owned());
        }
        let message = printable(document["message"].as_str().unwrap_or_default());
        ensure!(status == StatusCode::UNAUTHORIZED, "{} responded with {status}: {message}", self.url);
        let [issuer, audience, subject] =
            ["iss", "aud", "sub"].map(|name| printable(&json!(token.claims.0.get(name)).to_string()).into_owned());
        bail!(
            "the cluster refused the token: {message}\nhint: it has the issuer {issuer}, the audience {audience} \
             and the subject {subject}; compare them with the cluster's configuration, and see the server's log"
        )
    }
}

/// Also accepts the output of openssl.
pub(super) fn parse_fingerprint(text: &str) -> Result<String, &'static str> {
    let text = text.rsplit('=').next().unwrap_or_default().trim().to_ascii_lowercase();
    let hex = text.trim_start_matches("sha256:").replace(':', "");
    let is_valid = hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then_some(hex).ok_or("a SHA-256 fingerprint has 64 hexadecimal digits")
}

/// Each part has one PEM block, so its fingerprint covers all that it makes a client trust.
fn split_bundle(pem: &str) -> Vec<ClusterCa> {
    pem.split("-----BEGIN").skip(1).filter_map(|rest| ClusterCa::parse(format!("-----BEGIN{rest}")).ok()).collect()
}

async fn download_ca(client: &HttpClient, url: &ServerUrl) -> Result<String> {
    let info = serde_json::from_value::<ClusterInfo>(get(client, url, CLUSTER_INFO.path()).await?);
    Ok(info.with_context(|| format!("{url} is not a Corten server"))?.certificate_authority)
}

async fn get(client: &HttpClient, url: &ServerUrl, path: &str) -> Result<Value> {
    let (status, document) = send(client, Request::get(format!("{url}{path}")).body(Bytes::new())?).await?;
    ensure!(
        status.is_success(),
        "{url}{path} responded with {status}\nhint: check the address, the port and the server's release"
    );
    Ok(document)
}

pub(super) async fn send(client: &HttpClient, request: Request<Bytes>) -> Result<(StatusCode, Value)> {
    let response = client.send(request).await.map_err(|why| anyhow!("cannot reach {why}"))?;
    Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
}
