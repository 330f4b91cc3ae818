//! One ACME order, from the account to the Secret.

use std::time::Duration;

use bytes::Bytes;
use corten_api::Typed;
use corten_api::api::core::v1 as core;
use corten_client::{Api, Key, error_message};
use corten_oidc::HttpClient;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Identifier, NewAccount, NewOrder,
    OrderStatus, RetryPolicy,
};
use kube::api::PostParams;
use serde_json::{Value, json};

use super::{AcmeConfig, DIRECTORY_ANNOTATION};
use crate::Controller;
use crate::plan::Order;
use crate::secret::Secret;

const ORDER_TIMEOUT: Duration = Duration::from_mins(5);
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_mins(2));
/// Time for the table to reach every proxy.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(super) struct Issuer<'a> {
    controller: &'a Controller,
    config: &'a AcmeConfig,
    /// Keeps concurrent orders from creating several accounts.
    registering: tokio::sync::Mutex<()>,
}

impl<'a> Issuer<'a> {
    pub(super) fn new(controller: &'a Controller, config: &'a AcmeConfig) -> Self {
        Self { controller, config, registering: tokio::sync::Mutex::default() }
    }

    pub(super) async fn issue(&self, key: &Key, order: &Order) -> std::result::Result<(), String> {
        let issue = async {
            let version = order.current.as_ref().and_then(|secret| secret.resource_version.as_deref());
            let save = |chain: String, private_key: String, dry_run| {
                self.save(key, "kubernetes.io/tls", json!({"tls.crt": chain, "tls.key": private_key}), version, dry_run)
            };
            // A certificate that cannot be stored would still count against the server's rate limits.
            save(String::new(), String::new(), true).await?;
            let (chain, private_key) = obtain(&self.account().await?, order).await?;
            save(chain, private_key, false).await
        };
        let result = tokio::time::timeout(ORDER_TIMEOUT, Box::pin(issue)).await;
        result.map_err(|_| "the order timed out")?.map_err(|error| error.to_string())
    }

    async fn account(&self) -> Result<Account> {
        let (_registering, key) = (self.registering.lock().await, self.config.account_secret());
        let builder = Account::builder_with_http(Box::new(Transport(HttpClient::new(&self.config.directory)?)));
        let contact = format!("mailto:{}", self.config.email);
        if let Some(secret) = self.secrets(&key).get_opt(&key.name).await.map_err(|error| error_message(&error))? {
            let credentials = serde_json::from_str(&Secret::new(&secret).get("credentials").unwrap_or_default());
            let account = builder
                .from_credentials(credentials.map_err(|_| format!("Secret {key} is damaged; delete it"))?)
                .await?;
            let updated = account.update_contacts(&[&contact]).await;
            return Ok(updated
                .map(|()| account)
                .map_err(|error| format!("cannot use the account in Secret {key}: {error}"))?);
        }
        let new = NewAccount { contact: &[&contact], terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, self.config.directory.url.clone(), None).await?;
        let data = json!({"credentials": serde_json::to_string(&credentials)?, "thumbprint": account.key_thumbprint()});
        self.save(&key, "Opaque", data, None, false).await?;
        Ok(account)
    }

    /// Creates a Secret, or changes the given version of one.
    async fn save(
        &self,
        key: &Key,
        secret_type: &str,
        data: Value,
        version: Option<&str>,
        dry_run: bool,
    ) -> Result<()> {
        let annotations = json!({DIRECTORY_ANNOTATION: self.config.directory.url});
        let metadata = json!({"name": key.name, "resourceVersion": version, "annotations": annotations});
        let (api, secret) = (self.secrets(key), json!({"metadata": metadata, "type": secret_type, "stringData": data}));
        let saved = match version {
            Some(_) => {
                let params = kube::api::PatchParams { dry_run, ..Default::default() };
                api.patch(&key.name, &params, &kube::api::Patch::Merge(secret)).await
            }
            None => api.create(&PostParams { dry_run, ..Default::default() }, &Typed::from_value(secret)?).await,
        };
        Ok(saved.map(drop).map_err(|error| format!("cannot write Secret {key}: {}", error_message(&error)))?)
    }

    fn secrets(&self, key: &Key) -> Api<core::Secret> {
        Api::namespaced(self.controller.informers.client().clone(), &key.namespace)
    }
}

/// Returns the certificate chain and a new private key.
async fn obtain(account: &Account, wanted: &Order) -> Result<(String, String)> {
    let identifiers: Vec<_> = wanted.hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
    tokio::time::sleep(PROPAGATION_DELAY).await;
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            challenge.ok_or("the server offers no HTTP-01 challenge")?.set_ready().await?;
        }
    }
    let status = order.poll_ready(&POLLING).await;
    if !matches!(status, Ok(OrderStatus::Ready)) {
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if let Some(problem) = authorization.refresh().await?.challenges.iter().find_map(|it| it.error.as_ref()) {
                let detail = problem.detail.clone().unwrap_or_else(|| problem.to_string());
                return Err(format!("{detail}; check the host's DNS record, and that port 80 is open").into());
            }
        }
        return Err(format!("the order is {:?}", status?).into());
    }
    let key = order.finalize().await?;
    Ok((order.poll_certificate(&POLLING).await?, key))
}

struct Transport(HttpClient);

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, std::result::Result<BytesResponse, instant_acme::Error>> {
        let (client, (head, body)) = (self.0.clone(), request.into_parts());
        Box::pin(async move {
            let Ok(body) = body.collect().await;
            let response = client.send(http::Request::from_parts(head, body.to_bytes())).await;
            Ok(response.map_err(|error| instant_acme::Error::Other(error.into()))?.map(Full::new).into())
        })
    }
}
