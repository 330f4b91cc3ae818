//! The admission request, and the hook interface for admission outside this crate.

use async_trait::async_trait;
use corten_api::status::Status;
use corten_kinds::{AnyKind, Subresource, Warnings};
use serde_json::Value;

use crate::http::route::Target;
use crate::identity::Identity;

/// The operation of an admission request, as in `admission.k8s.io`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdmissionOperation {
    /// Creation of an object, or a POST to a subresource such as `binding`, `eviction` or `token`.
    Create,
    /// Update, patch or apply of an object or a subresource.
    Update,
    /// Deletion of one object.
    Delete,
    /// Exec, attach, port forwarding or proxying.
    Connect,
}

/// The attributes of a request under admission. The new object is passed separately.
pub struct AdmissionRequest<'a> {
    /// The requested operation.
    pub operation: AdmissionOperation,
    /// The authenticated user.
    pub user: &'a Identity,
    /// The kind in the request path.
    pub kind: &'static dyn AnyKind,
    /// The subresource in the request path.
    pub subresource: Option<Subresource>,
    /// `None` for cluster-scoped kinds.
    pub namespace: Option<&'a str>,
    /// The object's name; for `generateName`, the name generated for this attempt.
    pub name: &'a str,
    /// The stored object, for updates and deletions, and for `eviction` and `token`, which refer to one.
    pub old: Option<&'a Value>,
    /// Whether the result will be discarded.
    pub dry_run: bool,
    /// Warnings for the response.
    pub warnings: &'a Warnings,
}

impl<'a> AdmissionRequest<'a> {
    /// A request on the object at `target`, without an old object.
    pub(crate) fn new(
        operation: AdmissionOperation,
        user: &'a Identity,
        target: &'a Target,
        warnings: &'a Warnings,
    ) -> Self {
        let (kind, subresource, namespace) = (target.kind, target.subresource, target.namespace.as_deref());
        Self { operation, user, kind, subresource, namespace, name: target.name(), old: None, dry_run: false, warnings }
    }

    /// Whether the request creates an object, as opposed to posting to a subresource.
    pub(crate) fn creates_object(&self) -> bool {
        self.operation == AdmissionOperation::Create && self.subresource.is_none()
    }

    /// Whether the request can set the object's spec as a whole. A write to `scale` is an update of its parent.
    pub(crate) fn writes_spec(&self) -> bool {
        let updates_spec = matches!(self.subresource, None | Some(Subresource::Scale));
        self.creates_object() || (self.operation == AdmissionOperation::Update && updates_spec)
    }
}

/// An asynchronous admission step, such as a call to another server. Runs after the built-in plugins of each phase.
///
/// `object` is `None` for deletions and connections. A write is admitted again if it is retried after a conflict.
#[async_trait]
pub trait AdmissionHook: Send + Sync + 'static {
    /// Changes the object, or rejects the request.
    async fn mutate(&self, request: &AdmissionRequest<'_>, object: Option<&mut Value>) -> Result<(), Status>;

    /// Accepts or rejects the request with its final object.
    async fn validate(&self, request: &AdmissionRequest<'_>, object: Option<&Value>) -> Result<(), Status>;
}
