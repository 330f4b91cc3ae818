//! The admission chain: runs the built-in plugins and dynamic admission, phase by phase.

use std::sync::{Arc, OnceLock};

use corten_api::status::Status;
use corten_base::metrics::Exposition;
use corten_kinds::Subresource;
use corten_store::Snapshot;
use parking_lot::RwLock;
use serde_json::Value;

use super::dynamic::{self, Dynamic};
use super::{
    AdmissionOperation, AdmissionRequest, Attempt, OptionalPlugin, PLUGINS, guards, images, namespace_lifecycle, quota,
    service_account,
};
use crate::authn::jwt::Tokens;
use crate::authz::Authorizer;
use crate::outbound::Outbound;
use crate::storage::Storage;
use crate::storage::commit::Charges;

/// The admission chain and what its plugins depend on.
pub(crate) struct Admission {
    pub(super) storage: Arc<Storage>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(super) tokens: Arc<Tokens>,
    /// The cluster CA certificate, for service account token Secrets.
    pub(super) ca_pem: String,
    pub(super) dynamic: Dynamic,
    enabled: RwLock<Vec<OptionalPlugin>>,
    pub(crate) system_guard: RwLock<Option<guards::SystemGuard>>,
    pub(crate) image_policy: OnceLock<Box<dyn images::ImagePolicy>>,
}

impl Admission {
    pub(crate) fn new(
        storage: Arc<Storage>,
        authorizer: Arc<Authorizer>,
        tokens: Arc<Tokens>,
        outbound: Arc<Outbound>,
        ca_pem: String,
    ) -> Self {
        Self {
            storage,
            authorizer,
            tokens,
            ca_pem,
            dynamic: Dynamic::new(outbound),
            enabled: RwLock::default(),
            system_guard: RwLock::default(),
            image_policy: OnceLock::new(),
        }
    }

    pub(crate) fn set_enabled(&self, plugins: &[OptionalPlugin]) {
        *self.enabled.write() = plugins.to_vec();
    }

    pub(super) fn is_enabled(&self, plugin: OptionalPlugin) -> bool {
        self.enabled.read().contains(&plugin)
    }

    pub(crate) fn collect_metrics(&self, out: &mut Exposition) {
        self.dynamic.collect_metrics(out);
    }

    /// Runs all phases for a request that does not go through the write pipeline: the options of a connection, or a
    /// POST to a subresource. Returns whether the object was mutated.
    pub(crate) async fn admit(&self, request: &AdmissionRequest<'_>, object: &mut Value) -> Result<bool, Status> {
        let mutated = self.mutate(request, Some(&mut *object), false).await?.is_some();
        self.authorize(request, Some(object))?;
        self.validate(request, Some(object), true).await?;
        Ok(mutated)
    }

    /// The mutating phase. If a policy or webhook changes the object, returns the object without their changes.
    pub(crate) async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        mut object: Option<&mut Value>,
        is_defaulted: bool,
    ) -> Result<Option<Value>, Status> {
        if let Some(object) = object.as_deref_mut().filter(|_| request.writes_spec()) {
            if let Some(key) = self.with_attempt(request, |attempt| service_account::missing_default(attempt, object)) {
                Box::pin(service_account::wait_for(self.storage.store(), key)).await;
            }
            self.run_mutating_plugins(request, object, is_defaulted)?;
        }
        let mutated = dynamic::mutate(self, request, object.as_deref()).await?;
        Ok(object.zip(mutated).map(|(object, mutated)| std::mem::replace(object, mutated)))
    }

    pub(super) fn run_mutating_plugins(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        is_defaulted: bool,
    ) -> Result<(), Status> {
        self.with_attempt(request, |attempt| {
            let attempt = &Attempt { is_mutating: true, ..*attempt };
            namespace_lifecycle::check_create(attempt, object)?;
            let names = attempt.names();
            let mut plugins = PLUGINS.iter().filter(|plugin| plugin.mutates(names));
            if !is_defaulted && super::needs_defaults(names) {
                *object = attempt.kind.defaulted(object)?;
            }
            plugins.try_for_each(|plugin| plugin.admit(attempt, object))
        })
    }

    /// Checks whether this user may make this particular change.
    pub(crate) fn authorize(&self, request: &AdmissionRequest<'_>, object: Option<&Value>) -> Result<(), Status> {
        self.with_attempt(request, |attempt| guards::check(attempt, object))
    }

    /// The validating phase. Only built-in plugins skip updates that change nothing (`changed` is false).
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
        dynamic::validate(self, request, object).await?;
        images::before_removal(self, request, object).await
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
        let attempt = Attempt { request, snapshot, admission: self, is_mutating: false };
        if let Some(object) = object.as_deref_mut().filter(|_| request.writes_spec()) {
            namespace_lifecycle::check_create(&attempt, object)?;
            quota::init_status(&attempt, object);
        }
        quota::charges(&attempt, object.as_deref())
    }

    /// Runs `run` on a current snapshot. No snapshot is held across an `await`: the store would have to copy on write.
    fn with_attempt<T>(&self, request: &AdmissionRequest<'_>, run: impl FnOnce(&Attempt<'_>) -> T) -> T {
        run(&Attempt { request, snapshot: &self.storage.snapshot(), admission: self, is_mutating: false })
    }
}
