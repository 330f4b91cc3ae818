//! Obtains one certificate through a CertificateSigningRequest.

use std::time::Duration;

use corten_api::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use corten_api::k8s_openapi::ByteString;
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Client};
use corten_pki::{Credentials, NodeUsage, SigningRequest};
use futures::StreamExt;
use kube::ResourceExt;
use kube::api::PostParams;
use kube::runtime::watcher::{Config, Event};

use crate::Error;

/// Covers a leader election of the controllers.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Generates a key, and waits until the cluster has issued a certificate for it.
pub(crate) async fn request(client: &Client, node_name: &str, usage: NodeUsage) -> Result<Credentials, Error> {
    let SigningRequest { pem, key } = usage.request(node_name)?;
    let (signer, purpose) = match usage {
        NodeUsage::Client => ("kubernetes.io/kube-apiserver-client-kubelet", "client auth"),
        NodeUsage::Server(..) => ("kubernetes.io/kubelet-serving", "server auth"),
    };
    let request = CertificateSigningRequest {
        metadata: ObjectMeta { generate_name: Some("csr-".to_owned()), ..ObjectMeta::default() },
        spec: CertificateSigningRequestSpec {
            request: ByteString(pem.into_bytes()),
            signer_name: signer.to_owned(),
            usages: Some(vec!["digital signature".to_owned(), purpose.to_owned()]),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    };
    let created = Api::all(client.clone()).create(&PostParams::default(), &request).await;
    let name = created.map_err(|error| Error::request("request a certificate", &error))?.name_any();
    let changes = corten_client::events(client.clone(), Config::default().fields(&format!("metadata.name={name}")));
    let outcomes = changes.filter_map(|event| {
        std::future::ready(match event {
            Ok(Event::InitApply(request) | Event::Apply(request)) => outcome(request),
            _ => None,
        })
    });
    match tokio::time::timeout(TIMEOUT, outcomes.boxed().next()).await {
        Ok(Some(outcome)) => Ok(Credentials { certificate: outcome?, key }),
        _ => Err(Error::new(
            "CertificateNotIssued",
            format!("the certificate signing request {name} was not signed within {} s", TIMEOUT.as_secs()),
            format!("see `kubectl describe csr {name}`, and check that no controller for it is disabled on the server"),
        )),
    }
}

/// Returns the certificate or the denial; `None` while the request is pending.
fn outcome(request: CertificateSigningRequest) -> Option<Result<String, Error>> {
    let (name, status) = (request.name_any(), request.status?);
    let mut conditions = status.conditions.into_iter().flatten();
    if let Some(denial) = conditions.find(|condition| ["Denied", "Failed"].contains(&condition.type_.as_str())) {
        // The controller's messages have the form "cause: remedy".
        let text = denial.message.unwrap_or_default();
        let fallback = format!("see `kubectl describe csr {name}`");
        let (cause, remedy) = text.split_once(": ").unwrap_or((&text, &fallback));
        return Some(Err(Error::new("CertificateDenied", format!("the server denied the request: {cause}"), remedy)));
    }
    let certificate = status.certificate.filter(|certificate| !certificate.0.is_empty())?;
    Some(Ok(String::from_utf8_lossy(&certificate.0).into_owned()))
}
