//! The interface between the kinds and the API server.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::names::{Names, Scope};
use corten_api::schema::{Schema, TypeRef};
use corten_api::status::Status;
use corten_base::Timestamp;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;

/// A served kind, built-in or custom.
pub type KindRef = Arc<dyn AnyKind>;

/// A column of a kind's table, as `kubectl get` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColumnHead<'a> {
    /// Title, such as `Ready`.
    pub title: &'a str,
    /// JSON type: `string`, `integer`, ...
    pub kind: &'a str,
    /// Format, such as `name`; empty if none.
    pub format: &'a str,
    /// Description; empty if none.
    pub description: &'a str,
    /// Above 0, the column is shown only with `-o wide`.
    pub priority: i32,
}

/// One object's row in a table response.
#[derive(Serialize)]
pub struct Row {
    /// One cell per column.
    pub cells: Vec<Value>,
    /// Row conditions (`TableRow.conditions`), for programmatic clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conditions: Option<Value>,
}

/// A subresource of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subresource {
    /// get, update and patch of `/status`.
    Status,
    /// get, update and patch of `/scale`.
    Scale,
    /// POST `/binding` of pods.
    Binding,
    /// POST `/eviction` of pods.
    Eviction,
    /// PUT `/finalize` of namespaces.
    Finalize,
    /// POST `/token` of service accounts.
    Token,
    /// GET `/log` of pods.
    Log,
    /// `/exec` of pods.
    Exec,
    /// `/attach` of pods.
    Attach,
    /// `/portforward` of pods.
    PortForward,
    /// get, update and patch of `/ephemeralcontainers` of pods.
    EphemeralContainers,
    /// get, update and patch of `/resize` of pods.
    Resize,
    /// get, update and patch of `/approval` of certificate signing requests.
    Approval,
    /// Any method on `/proxy` and its subpaths, forwarded to a pod, service or node.
    Proxy,
}

/// The target of a kind's `/proxy` subresource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyTarget {
    /// The pod itself.
    Pod,
    /// One of the pods of a service.
    Service,
    /// The node's kubelet, or another port of the node.
    Node,
}

/// The type of a write.
#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    /// Creates an object.
    Create,
    /// Updates the main resource (not its status).
    Update {
        /// The stored object.
        old: &'a Value,
    },
    /// Updates `/status`; only status and metadata may change.
    UpdateStatus {
        /// The stored object.
        old: &'a Value,
    },
    /// Updates another subresource; the kind defines which fields may change.
    UpdateSubresource {
        /// The stored object.
        old: &'a Value,
        /// The subresource being written.
        subresource: Subresource,
    },
}

/// Deletion mode of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// Removed immediately, unless finalizers block it.
    Immediate,
    /// Marked with a deletion timestamp, and removed by the component that runs it within the grace period.
    Graceful {
        /// Grace period in seconds.
        seconds: i64,
    },
}

/// Request and cluster context of a write.
pub struct WriteContext<'a> {
    /// Current time.
    pub now: Timestamp,
    /// Finds free cluster-wide values (cluster IPs, node ports).
    pub claims: &'a dyn Claims,
    /// The user who creates the object; `None` where the user is irrelevant.
    pub user: Option<Requester<'a>>,
    /// Warnings to return to the client.
    pub warnings: &'a Warnings,
}

/// The requesting user, for kinds that record it.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    /// User name.
    pub name: &'a str,
    /// Unique identifier of the user, if there is one.
    pub uid: &'a str,
    /// Groups of the user.
    pub groups: &'a [String],
    /// Extra attributes of the user.
    pub extra: &'a BTreeMap<String, Vec<String>>,
}

/// Texts for `Warning` headers, collected while a write is processed.
#[derive(Debug, Default)]
pub struct Warnings(Mutex<Vec<String>>);

impl Warnings {
    /// Limits the size of the response headers.
    pub(crate) const MAX: usize = 256;

    /// Adds warnings, skipping duplicates.
    pub fn extend(&self, warnings: Vec<String>) {
        if warnings.is_empty() {
            return;
        }
        let mut all = self.0.lock();
        for text in warnings {
            if all.len() < Self::MAX && !all.contains(&text) {
                all.push(text);
            }
        }
    }

    /// Returns the collected warnings and clears the list.
    #[must_use]
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// A CIDR: network address and prefix length.
pub type Cidr = (std::net::IpAddr, u8);

/// Cluster-wide unique values. A claim is a string such as `clusterip/10.43.0.7`; the commit of the object also
/// writes its claims, and fails if another object holds one of them.
pub trait Claims: Send + Sync {
    /// Whether the claim is unallocated.
    fn is_free(&self, claim: &str) -> bool;
    /// Returns a random number below `bound`, used as the starting offset for allocation.
    fn random(&self, bound: usize) -> usize;
    /// Returns the current cluster IP ranges, such as 10.43.0.0/16: those of all ready ServiceCIDRs.
    fn service_ranges(&self) -> Vec<Cidr>;
    /// Returns the cluster's service IP families (`IPv4`, `IPv6`), primary first.
    fn service_families(&self) -> &[&'static str];
}

/// A kind with its type erased: what the API server's pipeline works with. Objects are JSON values here.
///
/// One kind can be served in several versions, or in two groups (events). One of them, the hub, is the storage version;
/// the others are views of it. The pipeline works on the storage version: requests are converted once with
/// [`AnyKind::to_stored`] and responses with [`AnyKind::to_served`]. All other methods take and return the storage
/// version.
///
/// A custom resource has no hub: each version has its own schema and works on its own form, so it is its own "storage
/// version" here. The API server converts its objects when it reads and writes the store.
pub trait AnyKind: Any + Send + Sync {
    /// Names of the served version.
    fn names(&self) -> &Names<'_>;
    /// Names of the storage version; differs from `names` only for a view.
    fn stored(&self) -> &Names<'_> {
        self.names()
    }
    /// Kind of its lists.
    fn list_kind(&self) -> String {
        format!("{}List", self.names().kind)
    }
    /// Returns the schema graph and the type of the served version.
    fn schema(&self) -> Option<(&Schema, TypeRef)> {
        let (names, schema) = (self.names(), Schema::shared());
        Some((schema, schema.find(names.group, names.version, names.kind)?))
    }
    /// Returns the `openAPIV3Schema` of a custom resource. Parses its definition on each call.
    fn openapi_schema(&self) -> Option<Value> {
        None
    }
    /// Whether this is a view of objects that are stored in another version.
    fn is_view(&self) -> bool {
        false
    }
    /// Converts from the served version to the storage version.
    fn to_stored(&self, object: Value) -> Result<Value, Status> {
        Ok(object)
    }
    /// Converts from the storage version to the served version.
    fn to_served(&self, object: Value) -> Result<Value, Status> {
        Ok(object)
    }
    /// Whether the kind has no storage: the API server handles its requests separately.
    fn is_virtual(&self) -> bool {
        false
    }
    /// Whether a PUT creates a missing object.
    fn creates_on_update(&self) -> bool {
        false
    }
    /// Whether a PUT without a resourceVersion overwrites the stored object.
    fn updates_unconditionally(&self) -> bool {
        true
    }
    /// Returns the target of `/proxy`, for kinds with that subresource.
    fn proxy_target(&self) -> Option<ProxyTarget> {
        None
    }
    /// Whether a delete without a propagation policy orphans dependents.
    fn orphans_dependents(&self) -> bool {
        false
    }
    /// Returns the warning for a delete that orphans dependents by default.
    fn orphan_warning(&self) -> Option<&'static str> {
        None
    }
    /// Returns the deprecation warning sent with every request, if the kind is deprecated.
    fn deprecation(&self) -> Option<&str> {
        None
    }
    /// Whether a delete responds with the deleted object.
    fn returns_deleted_object(&self) -> bool {
        false
    }
    /// Whether the kind is namespaced or cluster-scoped.
    fn scope(&self) -> Scope;
    /// Supported subresources.
    fn subresources(&self) -> &[Subresource];
    /// Storage key prefix after `/registry/`, as in upstream (`pods`, `services/specs`, `minions`).
    fn storage(&self) -> &str;
    /// Supported verbs.
    fn verbs(&self) -> &'static [&'static str];
    /// Columns of the table.
    fn columns(&self) -> &[ColumnHead<'_>];
    /// Returns the table row of one object.
    fn row(&self, object: &[u8], now: Timestamp) -> Result<Row, Status>;
    /// Returns the object with defaults applied, without preparing or validating it.
    fn defaulted(&self, object: &Value) -> Result<Value, Status> {
        Ok(object.clone())
    }
    /// Defaults, prepares and validates a write; returns the object to store.
    /// `new` already conforms to the schema; its system metadata (uid, creation time, resourceVersion) is set by the
    /// caller. Bumps `metadata.generation` where the kind has one and its spec changed.
    fn process(&self, new: Value, operation: Operation<'_>, cx: &WriteContext<'_>) -> Result<Value, Status>;
    /// Returns the deletion mode of the object, given the client's `gracePeriodSeconds`.
    fn deletion(&self, _object: &Value, _grace: Option<i64>) -> Deletion {
        Deletion::Immediate
    }
    /// Applies the changes that accompany the deletion timestamp (a namespace's phase becomes Terminating).
    fn mark_deleted(&self, _object: &mut Value) {}
    /// Whether removal is blocked even without `metadata.finalizers` (a namespace with `spec.finalizers`).
    fn blocks_deletion(&self, _object: &Value) -> bool {
        false
    }
    /// Values of the field selectors that the kind supports, besides metadata.name and metadata.namespace.
    fn fields(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }
    /// Names of those field selectors.
    fn field_names(&self) -> &[&str] {
        &[]
    }
    /// Returns upstream's error message for an unsupported field selector.
    fn unknown_field(&self, name: &str) -> String {
        unknown_field(name, self.field_names())
    }
    /// Returns the cluster-wide unique values that the object claims.
    fn claims(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }
    /// `autoscaling/v1` Scale of an object, for kinds with that subresource.
    fn scale(&self, _object: &Value) -> Option<Value> {
        None
    }
    /// Sets the object's replica count.
    fn set_scale(&self, _object: &mut Value, _replicas: i64) {}
    /// Time to live after the last write, for kinds that expire (events: 1 hour).
    fn time_to_live(&self) -> Option<std::time::Duration> {
        None
    }
}

/// Returns the error message for an unsupported field selector. Upstream's wording depends on whether the kind has
/// selectable fields of its own.
pub(crate) fn unknown_field(name: &str, known: &[&str]) -> String {
    if known.is_empty() {
        format!("{name:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")
    } else {
        format!("field label not supported: {name}")
    }
}
