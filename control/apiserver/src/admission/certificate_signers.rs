//! Authorization of CSR approval and signing: the user needs the `approve` or `sign` verb on the signer.
//!
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#authorization>

use corten_api::names::Names;
use corten_api::status::Status;
use corten_kinds::Subresource;
use serde_json::Value;

use crate::authz::{Attributes, Authorizer, MASTERS, Resource, forbidden};
use crate::identity::Identity;

const GROUP: &str = "certificates.k8s.io";

/// Checks that the user may approve or sign a CSR. Other writes pass.
pub(crate) fn check(
    authorizer: &Authorizer,
    user: &Identity,
    names: &Names,
    subresource: Option<Subresource>,
    (old, new): (&Value, &Value),
) -> Result<(), Status> {
    if names.group != GROUP || names.kind != "CertificateSigningRequest" || user.is_in(MASTERS) {
        return Ok(());
    }
    let differs = |field: &str| old["status"][field] != new["status"][field];
    let verb = match subresource {
        Some(Subresource::Approval) => "approve",
        Some(Subresource::Status) if differs("certificate") || differs("conditions") => "sign",
        _ => return Ok(()),
    };
    let signer = old["spec"]["signerName"].as_str().unwrap_or_default();
    let is_allowed = |name: &str| {
        authorizer.allows(user, &Attributes::for_resource(verb, Resource::new(GROUP, "signers", "", name)))
    };
    let domain = signer.split('/').next().unwrap_or_default();
    if is_allowed(signer) || is_allowed(&format!("{domain}/*")) {
        return Ok(());
    }
    let name = old["metadata"]["name"].as_str().unwrap_or_default();
    let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(forbidden(GROUP, names.plural, name, &why))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use corten_base::Clock;
    use corten_store::{Location, Op, Options, Store, Txn};
    use serde_json::json;

    use super::*;

    const REQUESTS: Names = Names {
        group: GROUP,
        version: "v1",
        kind: "CertificateSigningRequest",
        plural: "certificatesigningrequests",
        singular: "certificatesigningrequest",
        short: &[],
        categories: &[],
    };

    /// Returns an authorizer that lets `ann` approve for one signer and sign for a whole domain.
    async fn authorizer() -> Authorizer {
        let options = Options {
            location: Location::Memory,
            history: Duration::from_secs(60),
            history_bytes: 1 << 20,
            clock: Clock::system(),
        };
        let store = Store::open(options).await.expect("a store");
        let rule = |verb: &str, name: &str| json!({"verbs": [verb], "apiGroups": [GROUP], "resources": ["signers"], "resourceNames": [name]});
        let role = json!({"rules": [rule("approve", "a.example/one"), rule("sign", "a.example/*")]});
        let binding = json!({
            "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "User", "name": "ann"}],
        });
        let put = |key: &str, value: &Value| Op::Put {
            key: format!("/registry/{key}").into(),
            value: value.to_string().into(),
            stamp: None,
            lease: 0,
        };
        let then = vec![put("clusterroles/r", &role), put("clusterrolebindings/r", &binding)];
        store.transact(Txn { compare: vec![], then }).await.expect("written");
        Authorizer::new(store.clone(), crate::storage::synced_index::SyncedIndex::new(store).into())
    }

    #[tokio::test]
    async fn approving_and_signing_need_the_verb_on_the_signer() {
        let (authorizer, ann) = (authorizer().await, Identity::new("ann", &[]));
        let request = |signer: &str, status: Value| json!({"metadata": {"name": "r"}, "spec": {"signerName": signer}, "status": status});
        let check = |subresource: Option<Subresource>, signer: &str, status: Value| {
            let (old, new) = (request(signer, json!({})), request(signer, status));
            check(&authorizer, &ann, &REQUESTS, subresource, (&old, &new)).map_err(|status| status.message)
        };
        let (approval, certificate) = (Some(Subresource::Approval), json!({"certificate": "x"}));
        assert_eq!(check(approval, "a.example/one", json!({})), Ok(()));
        let why = "certificatesigningrequests.certificates.k8s.io \"r\" is forbidden: user not permitted to approve requests with signerName \"a.example/two\"";
        assert_eq!(check(approval, "a.example/two", json!({})), Err(why.to_owned()));
        assert_eq!(check(Some(Subresource::Status), "a.example/two", certificate.clone()), Ok(()));
        assert!(check(Some(Subresource::Status), "b.example/two", certificate.clone()).is_err());
        assert_eq!(check(Some(Subresource::Status), "b.example/two", json!({})), Ok(()), "nothing was signed");
        assert_eq!(check(None, "b.example/two", certificate), Ok(()), "status is ignored on the main resource");
    }
}
