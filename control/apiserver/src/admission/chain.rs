//! The admission chain: runs the built-in plugins and the registered hooks, phase by phase.

use std::sync::Arc;

use corten_api::status::Status;
use corten_kinds::Subresource;
use corten_store::Snapshot;
use parking_lot::RwLock;
use serde_json::Value;

use super::{
    AdmissionHook, AdmissionOperation, AdmissionRequest, Attempt, PLUGINS, guards, namespace_lifecycle, quota,
};
use crate::authn::jwt::Tokens;
use crate::authz::Authorizer;
use crate::storage::Storage;
use crate::storage::commit::Charges;

/// The admission chain and what its plugins depend on.
pub(crate) struct Admission {
    pub(super) storage: Arc<Storage>,
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) tokens: Arc<Tokens>,
    /// The cluster CA certificate, for service account token Secrets.
    pub(super) ca_pem: String,
    hooks: RwLock<Vec<Arc<dyn AdmissionHook>>>,
}

impl Admission {
    pub(crate) fn new(storage: Arc<Storage>, authorizer: Arc<Authorizer>, tokens: Arc<Tokens>, ca_pem: String) -> Self {
        Self { storage, authorizer, tokens, ca_pem, hooks: RwLock::default() }
    }

    pub(crate) fn add_hook(&self, hook: Arc<dyn AdmissionHook>) {
        self.hooks.write().push(hook);
    }

    /// Runs all phases for a request that does not go through the write pipeline: a connection, or a POST to a
    /// subresource.
    pub(crate) async fn admit(
        &self,
        request: &AdmissionRequest<'_>,
        mut object: Option<&mut Value>,
    ) -> Result<(), Status> {
        self.mutate(request, object.as_deref_mut()).await?;
        self.authorize(request, object.as_deref())?;
        self.validate(request, object.as_deref(), true).await
    }

    /// The mutating phase.
    pub(crate) async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        mut object: Option<&mut Value>,
    ) -> Result<(), Status> {
        if let Some(object) = object.as_deref_mut().filter(|_| request.writes_spec()) {
            self.with_attempt(request, |attempt| run_mutating_plugins(attempt, object))?;
        }
        for hook in self.hooks() {
            hook.mutate(request, object.as_deref_mut()).await?;
        }
        Ok(())
    }

    /// Checks whether this user may make this particular change.
    pub(crate) fn authorize(&self, request: &AdmissionRequest<'_>, object: Option<&Value>) -> Result<(), Status> {
        self.with_attempt(request, |attempt| guards::check(attempt, object))
    }

    /// The validating phase. Built-in plugins skip updates that change nothing (`changed` is false); hooks do not.
    pub(crate) async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        object: Option<&Value>,
        changed: bool,
    ) -> Result<(), Status> {
        // These subresources change the spec, so they can violate the same rules as an update of the object.
        let writes_spec_fields = request.operation == AdmissionOperation::Update
            && matches!(request.subresource, Some(Subresource::EphemeralContainers | Subresource::Resize));
        if let Some(object) = object.filter(|_| changed && (request.writes_spec() || writes_spec_fields)) {
            self.with_attempt(request, |attempt| {
                PLUGINS.iter().try_for_each(|plugin| plugin.validate(attempt, object))
            })?;
        }
        for hook in self.hooks() {
            hook.validate(request, object).await?;
        }
        Ok(())
    }

    /// Computes the quota charges of an admitted write at `snapshot`. `object` is `None` if the write removes it.
    ///
    /// Also sets the status of a ResourceQuota, and rejects a creation whose namespace began terminating after
    /// admission.
    pub(crate) fn charge_quota(
        &self,
        request: &AdmissionRequest<'_>,
        snapshot: &Snapshot,
        mut object: Option<&mut Value>,
    ) -> Result<Charges, Status> {
        let attempt = Attempt { request, snapshot, admission: self };
        if let Some(object) = object.as_deref_mut().filter(|_| request.writes_spec()) {
            namespace_lifecycle::check_create(&attempt, object)?;
            quota::init_status(&attempt, object);
        }
        quota::charges(&attempt, object.as_deref())
    }

    /// Runs `run` on a current snapshot. No snapshot is held across an `await`: the store would have to copy on write.
    fn with_attempt<T>(&self, request: &AdmissionRequest<'_>, run: impl FnOnce(&Attempt<'_>) -> T) -> T {
        run(&Attempt { request, snapshot: &self.storage.snapshot(), admission: self })
    }

    fn hooks(&self) -> Vec<Arc<dyn AdmissionHook>> {
        self.hooks.read().clone()
    }
}

fn run_mutating_plugins(attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
    namespace_lifecycle::check_create(attempt, object)?;
    let names = attempt.names();
    let mut plugins = PLUGINS.iter().filter(|plugin| plugin.mutates(names)).peekable();
    if plugins.peek().is_some() {
        *object = attempt.kind.defaulted(object)?;
    }
    plugins.try_for_each(|plugin| plugin.admit(attempt, object))
}
