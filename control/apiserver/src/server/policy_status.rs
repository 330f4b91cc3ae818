//! Status writer for ValidatingAdmissionPolicies. Every server runs it: they compute the same status, so all writes
//! but the first change nothing.

use std::sync::Weak;
use std::time::Duration;

use corten_api::status::Status;
use corten_store::{Revision, Store};
use serde_json::Value;

use super::Server;
use crate::admission::type_checking;
use crate::http::route::Target;
use crate::identity::Identity;
use crate::storage;
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{Pipeline, Write};

const POLICIES: &str = "validatingadmissionpolicies";
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Sets `typeChecking` and `observedGeneration` whenever a policy's spec changes.
pub(super) async fn run(server: Weak<Server>, store: Store) {
    loop {
        let Some(server) = server.upgrade() else { return };
        let (revision, outdated) = outdated(&store);
        let mut failed = false;
        for name in outdated {
            if let Err(status) = update(&server.handlers.pipeline, &name).await {
                tracing::debug!(name, error = status.message, "cannot update the status of an admission policy");
                // Other errors, such as an object that is too large, last until the policy changes.
                failed |= status.code >= 500 || status.code == 409;
            }
        }
        drop(server);
        if failed {
            tokio::time::sleep(RETRY_DELAY).await;
        } else {
            storage::changed(&store, storage::prefix(POLICIES, None), revision).await;
        }
    }
}

/// Returns the current revision, and the names of the policies whose status is behind their spec.
fn outdated(store: &Store) -> (Revision, Vec<String>) {
    let snapshot = store.snapshot();
    let policies = storage::objects(&snapshot, POLICIES, None, is_outdated);
    (snapshot.revision(), policies.iter().map(|policy| corten_api::json::name(policy).to_owned()).collect())
}

fn is_outdated(policy: &Value) -> bool {
    policy["status"]["observedGeneration"].as_i64() < policy["metadata"]["generation"].as_i64()
}

async fn update(pipeline: &Pipeline, name: &str) -> Result<(), Status> {
    let kinds = pipeline.storage().kinds();
    let kind = kinds.find("admissionregistration.k8s.io", "v1", POLICIES).ok_or_else(Status::no_such_path)?;
    let subresource = Some(corten_kinds::Subresource::Status);
    let target = Target { subresource, ..Target::object(kind, None, name) };
    let (manager, admin) = (FieldManager { subresource: "status", ..FieldManager::server() }, Identity::admin());
    let set_status = |old: &Value| {
        let mut new = old.clone();
        new["status"]["observedGeneration"] = old["metadata"]["generation"].clone();
        new["status"]["typeChecking"] = type_checking::check(pipeline.storage(), &old["spec"]);
        Ok((new, Vec::new()))
    };
    pipeline.update(&Write::new(&admin, &target, Tracking::Update(&manager)), &set_status).await.map(drop)
}
