//! The admission request.

use corten_api::patch::merge_patch;
use corten_kinds::{AnyKind, Subresource, Warnings};
use serde_json::{Value, json};

use crate::http::request::Query;
use crate::http::route::Target;
use crate::identity::Identity;

/// The operation of an admission request, as in `admission.k8s.io`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdmissionOperation {
    /// Creation of an object, or a POST to a subresource such as `binding`, `eviction` or `token`.
    Create,
    /// Update, patch or apply of an object or a subresource.
    Update,
    /// Deletion of one object.
    Delete,
    /// Exec, attach, port forwarding or proxying.
    Connect,
}

impl AdmissionOperation {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The origin and options of a request.
#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// The server itself, on its own or for a request that was admitted. Webhooks and policies do not apply.
    Server,
    /// A client, with these query parameters.
    Client(&'a Query),
    /// A client that binds a pod through the `bindings` resource.
    LegacyBinding(&'a Query),
    /// A client that deletes, with these `DeleteOptions`.
    Deletion(&'a Value),
}

/// The attributes of a request under admission. The new object is passed separately.
#[derive(Clone, Copy)]
pub(crate) struct AdmissionRequest<'a> {
    /// The requested operation.
    pub(crate) operation: AdmissionOperation,
    /// The authenticated user.
    pub(crate) user: &'a Identity,
    /// The kind in the request path.
    pub(crate) kind: &'a dyn AnyKind,
    /// The subresource in the request path.
    pub(crate) subresource: Option<Subresource>,
    /// `None` for cluster-scoped kinds.
    pub(crate) namespace: Option<&'a str>,
    /// The object's name; for `generateName`, the name generated for this attempt.
    pub(crate) name: &'a str,
    /// The name in the request path; empty for a POST to a collection.
    pub(crate) path_name: &'a str,
    /// The stored object, for updates and deletions, and for `eviction` and `token`, which refer to one.
    pub(crate) old: Option<&'a Value>,
    /// Whether `name` was generated.
    pub(crate) generates_name: bool,
    /// The `managedFields` of the new object, if the pipeline keeps them apart from it.
    pub(crate) managed_fields: Option<&'a Value>,
    /// `old` as it is stored, with its `managedFields`; `None` for a POST to a subresource.
    pub(crate) stored: Option<&'a [u8]>,
    pub(crate) origin: Origin<'a>,
    /// Whether the result will be discarded.
    pub(crate) dry_run: bool,
    /// Warnings for the response.
    pub(crate) warnings: &'a Warnings,
}

impl<'a> AdmissionRequest<'a> {
    /// A request on the object at `target`, without an old object.
    pub(crate) fn new(
        operation: AdmissionOperation,
        user: &'a Identity,
        origin: Origin<'a>,
        target: &'a Target,
        warnings: &'a Warnings,
    ) -> Self {
        let (kind, subresource, namespace) = (&*target.kind, target.subresource, target.namespace.as_deref());
        Self {
            operation,
            user,
            kind,
            subresource,
            namespace,
            name: target.name(),
            path_name: target.name(),
            old: None,
            generates_name: false,
            managed_fields: None,
            stored: None,
            origin,
            dry_run: false,
            warnings,
        }
    }

    /// Returns the `options` of an AdmissionRequest. A patch has those of the create or update that it results in.
    pub(super) fn options(&self) -> Value {
        let kind = match self.operation {
            AdmissionOperation::Create => "CreateOptions",
            AdmissionOperation::Update => "UpdateOptions",
            AdmissionOperation::Delete => "DeleteOptions",
            AdmissionOperation::Connect => return Value::Null,
        };
        let mut options = json!({});
        match self.origin {
            Origin::Server => {}
            Origin::Client(query) | Origin::LegacyBinding(query) => {
                for field in ["fieldManager", "fieldValidation"] {
                    merge_patch(&mut options, &json!({field: query.get(field)}));
                }
            }
            Origin::Deletion(given) => options.clone_from(given),
        }
        let dry_run = self.dry_run.then_some(["All"]);
        merge_patch(&mut options, &json!({"kind": kind, "apiVersion": "meta.k8s.io/v1", "dryRun": dry_run}));
        options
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
