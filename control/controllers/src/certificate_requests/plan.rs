//! Pure planning for a CertificateSigningRequest.

use std::time::Duration;

use corten_api::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use corten_api::bootstrap_token::JOIN_GROUP;
use corten_base::Timestamp;
use x509_parser::pem::Pem;

use super::claims::Claim;
use super::request::{
    CLIENT, NODE_CLIENT, NODE_SERVER, parse_names, validate_client, validate_node_client, validate_node_server,
};

/// Default and maximum certificate lifetime, as upstream.
const MAX_LIFETIME: Duration = Duration::from_secs(365 * 86_400);
const MIN_LIFETIME: Duration = Duration::from_secs(600);
/// Retention of issued, denied or failed requests, and of pending ones.
const FINISHED_RETENTION: Duration = Duration::from_secs(3600);
const PENDING_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Next action for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Wait for a change, or for this delay.
    Wait(Option<Duration>),
    /// Its retention period is over or its certificate has expired.
    Delete,
    /// Approve it if the requester may `create` this CSR subresource, unless its claim conflicts with the cluster.
    Approve { subresource: &'static str, message: &'static str, claim: Option<Claim> },
    /// The signer rejects it.
    Fail(String),
    /// Sign it.
    Sign { usages: Vec<String>, lifetime: Duration },
}

pub(super) fn plan(request: &CertificateSigningRequest, now: Timestamp) -> Step {
    let status = request.status.clone().unwrap_or_default();
    let conditions = status.conditions.unwrap_or_default();
    let find = |kind: &str| conditions.iter().find(|condition| condition.type_ == kind && condition.status == "True");
    let (approved, denied, failed) = (find("Approved"), find("Denied"), find("Failed"));
    let issued = status.certificate.filter(|bytes| !bytes.0.is_empty());
    if let Some(condition) = denied.or(failed) {
        return delete_after(condition_time(condition), FINISHED_RETENTION, now);
    }
    if let (Some(condition), Some(certificate)) = (approved, &issued) {
        if has_expired(&certificate.0, now) {
            return Step::Delete;
        }
        return delete_after(condition_time(condition), FINISHED_RETENTION, now);
    }
    if approved.is_some() {
        return sign(request);
    }
    if let Some(step) = approve(request) {
        return step;
    }
    delete_after(request.metadata.creation_timestamp.as_ref().map(|time| time.0), PENDING_RETENTION, now)
}

fn condition_time(condition: &CertificateSigningRequestCondition) -> Option<Timestamp> {
    condition.last_update_time.as_ref().or(condition.last_transition_time.as_ref()).map(|time| time.0)
}

/// Deletes the request once `after` has passed since `since`.
fn delete_after(since: Option<Timestamp>, after: Duration, now: Timestamp) -> Step {
    let Some(deadline) = since.and_then(|since| since.checked_add(after).ok()) else { return Step::Wait(None) };
    if deadline <= now {
        return Step::Delete;
    }
    Step::Wait(Some(Duration::try_from(deadline.duration_since(now)).unwrap_or_default() + Duration::from_secs(1)))
}

fn has_expired(pem: &[u8], now: Timestamp) -> bool {
    Pem::iter_from_buffer(pem).flatten().any(|block| {
        block.parse_x509().is_ok_and(|certificate| certificate.validity().not_after.timestamp() <= now.as_second())
    })
}

/// Plans the auto-approval of a node's certificate.
fn approve(request: &CertificateSigningRequest) -> Option<Step> {
    let spec = &request.spec;
    let (names, usages) = (parse_names(&spec.request.0).ok()?, spec.usages.as_deref().unwrap_or_default());
    let node = names.common_name.strip_prefix("system:node:")?.to_owned();
    // Renewing one's own certificate needs a different permission than bootstrapping a new node.
    let is_self = spec.username.as_deref() == Some(names.common_name.as_str());
    match spec.signer_name.as_str() {
        NODE_CLIENT => {
            validate_node_client(&names, usages).ok()?;
            Some(if is_self {
                let message = "Auto approving self kubelet client certificate after SubjectAccessReview.";
                Step::Approve { subresource: "selfnodeclient", message, claim: None }
            } else {
                let message = "Auto approving kubelet client certificate after SubjectAccessReview.";
                let is_join = spec.groups.iter().flatten().any(|group| group == JOIN_GROUP);
                Step::Approve { subresource: "nodeclient", message, claim: is_join.then_some(Claim::Name(node)) }
            })
        }
        // DNS names could impersonate the API server or a Service, so they need manual approval.
        NODE_SERVER if is_self => {
            validate_node_server(&names, usages).ok()?;
            let message = "Auto approving self kubelet serving certificate after SubjectAccessReview.";
            let claim = Claim::Addresses { node, addresses: names.only_addresses()? };
            Some(Step::Approve { subresource: "selfnodeserver", message, claim: Some(claim) })
        }
        _ => None,
    }
}

fn sign(request: &CertificateSigningRequest) -> Step {
    let spec = &request.spec;
    let usages = spec.usages.clone().unwrap_or_default();
    let validated = match spec.signer_name.as_str() {
        CLIENT => validate_client(&usages),
        NODE_CLIENT => parse_names(&spec.request.0).and_then(|names| validate_node_client(&names, &usages)),
        NODE_SERVER => parse_names(&spec.request.0).and_then(|names| validate_node_server(&names, &usages)),
        // An external signer.
        _ => return Step::Wait(None),
    };
    if let Err(message) = validated {
        return Step::Fail(message);
    }
    let requested = spec
        .expiration_seconds
        .map_or(MAX_LIFETIME, |seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)));
    Step::Sign { usages, lifetime: requested.clamp(MIN_LIFETIME, MAX_LIFETIME) }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};
    use serde_json::{Value, json};

    use super::*;

    /// Returns a PEM CSR with this common name, organization and subject alternative names.
    fn pem(name: &str, organization: &str, hosts: &[&str], others: &[SanType]) -> String {
        let mut params =
            CertificateParams::new(hosts.iter().map(|&host| host.to_owned()).collect::<Vec<_>>()).expect("names");
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, organization);
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names.extend(others.iter().cloned());
        params
            .serialize_request(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key"))
            .expect("a request")
            .pem()
            .expect("text")
    }

    fn request(signer: &str, text: &str, usages: &[&str], status: Value) -> CertificateSigningRequest {
        use base64::Engine;
        let object = json!({
            "metadata": {"name": "r", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {
                "signerName": signer, "username": "system:node:n1", "usages": usages,
                "request": base64::engine::general_purpose::STANDARD.encode(text),
            },
            "status": status,
        });
        serde_json::from_value(object).expect("a request")
    }

    fn condition(kind: &str) -> Value {
        json!({"conditions": [{"type": kind, "status": "True", "lastUpdateTime": "2026-01-01T01:00:00Z"}]})
    }

    fn at(time: &str) -> Timestamp {
        format!("2026-01-{time}:00Z").parse().expect("a time")
    }

    const CLIENT_USAGES: [&str; 2] = ["digital signature", "client auth"];

    #[test]
    fn node_certificates_are_auto_approved() {
        let node = pem("system:node:n1", "system:nodes", &[], &[]);
        let approval = |signer: &str, text: &str, usages: &[&str]| match plan(
            &request(signer, text, usages, json!({})),
            at("01T00:00"),
        ) {
            Step::Approve { subresource, .. } => subresource,
            _ => "",
        };
        assert_eq!(approval(NODE_CLIENT, &node, &CLIENT_USAGES), "selfnodeclient");
        let with_key = ["client auth", "key encipherment", "digital signature"];
        assert_eq!(approval(NODE_CLIENT, &node, &with_key), "selfnodeclient");
        assert_eq!(
            approval(NODE_CLIENT, &pem("system:node:n2", "system:nodes", &[], &[]), &CLIENT_USAGES),
            "nodeclient"
        );
        let (address, serving) = ([SanType::IpAddress([192, 0, 2, 1].into())], ["digital signature", "server auth"]);
        assert_eq!(
            approval(NODE_SERVER, &pem("system:node:n1", "system:nodes", &[], &address), &serving),
            "selfnodeserver"
        );
        for (signer, text, usages) in [
            (NODE_SERVER, &pem("system:node:n2", "system:nodes", &[], &address), &serving[..]),
            (NODE_SERVER, &pem("system:node:n1", "system:nodes", &["kubernetes"], &address), &serving),
            (CLIENT, &node, &CLIENT_USAGES[..]),
            (NODE_SERVER, &node, &["digital signature", "server auth"]),
            (NODE_CLIENT, &node, &["digital signature", "server auth"]),
            (NODE_CLIENT, &node, &["client auth"]),
            (NODE_CLIENT, &pem("n1", "system:nodes", &[], &[]), &CLIENT_USAGES),
            (NODE_CLIENT, &pem("system:node:n1", "system:masters", &[], &[]), &CLIENT_USAGES),
            (NODE_CLIENT, &pem("system:node:n1", "system:nodes", &["api"], &[]), &CLIENT_USAGES),
            (NODE_CLIENT, &"no request".to_owned(), &CLIENT_USAGES),
        ] {
            assert_eq!(approval(signer, text, usages), "", "{signer} {usages:?} {text}");
        }
    }

    #[test]
    fn approved_requests_are_validated_by_their_signer() {
        let server_usages = ["digital signature", "server auth"];
        let address = SanType::IpAddress([192, 0, 2, 1].into());
        let uri = SanType::URI("spiffe://x".try_into().expect("a name"));
        let text = |others: &[SanType]| pem("system:node:n1", "system:nodes", &[], others);
        let outcome = |signer: &str, text: &str, usages: &[&str]| match plan(
            &request(signer, text, usages, condition("Approved")),
            at("01T01:00"),
        ) {
            Step::Sign { lifetime, .. } => format!("signed for {} days", lifetime.as_secs() / 86_400),
            Step::Fail(message) => message,
            Step::Wait(None) => "left alone".to_owned(),
            other => format!("{other:?}"),
        };
        let lines = [
            outcome(CLIENT, &pem("jane", "dev", &[], &[]), &["client auth"]),
            outcome(CLIENT, &pem("jane", "dev", &[], &[]), &["digital signature"]),
            outcome(CLIENT, &pem("jane", "dev", &[], &[]), &["client auth", "server auth"]),
            outcome(NODE_CLIENT, &text(&[]), &CLIENT_USAGES),
            outcome(NODE_CLIENT, &text(std::slice::from_ref(&address)), &CLIENT_USAGES),
            outcome(NODE_SERVER, &text(std::slice::from_ref(&address)), &server_usages),
            outcome(NODE_SERVER, &text(&[]), &server_usages),
            outcome(NODE_SERVER, &text(&[address, uri]), &server_usages),
            outcome("example.com/own", &text(&[]), &server_usages),
        ];
        expect_test::expect![[r#"
            signed for 365 days
            missing required usage for client certificate: client auth
            invalid usage for client certificate: server auth
            signed for 365 days
            IP subjectAltNames are not allowed
            signed for 365 days
            DNS or IP subjectAltName is required
            URI subjectAltNames are not allowed
            left alone"#]]
        .assert_eq(&lines.join("\n"));
        let mut short = request(CLIENT, &pem("jane", "dev", &[], &[]), &["client auth"], condition("Approved"));
        for (requested, granted) in [(600, 600), (3600, 3600), (i32::MAX, 365 * 86_400)] {
            short.spec.expiration_seconds = Some(requested);
            let Step::Sign { lifetime, .. } = plan(&short, at("01T01:00")) else { panic!("not signed") };
            assert_eq!(lifetime.as_secs(), granted);
        }
    }

    #[test]
    fn old_requests_are_deleted() {
        let step =
            |status: Value, time: &str| plan(&request("example.com/own", "", &["client auth"], status), at(time));
        let hour_and_a_second = Step::Wait(Some(Duration::from_secs(3601)));
        for kind in ["Denied", "Failed"] {
            assert_eq!(step(condition(kind), "01T01:00"), hour_and_a_second, "{kind}");
            assert_eq!(step(condition(kind), "01T02:00"), Step::Delete, "{kind}");
        }
        let mut issued = condition("Approved");
        issued["certificate"] = "eA==".into();
        assert_eq!(step(issued.clone(), "01T01:00"), hour_and_a_second);
        assert_eq!(step(issued, "01T02:00"), Step::Delete);
        assert_eq!(step(json!({}), "01T23:59"), Step::Wait(Some(Duration::from_secs(61))));
        assert_eq!(step(json!({}), "02T00:00"), Step::Delete);
        // Approved but not signed: kept for its external signer.
        assert_eq!(step(condition("Approved"), "31T00:00"), Step::Wait(None));
    }
}
