//! Every route under `/corten/v1`. RBAC authorizes them as non-resource URLs.

use std::fmt;

/// The common start of all paths.
pub const PREFIX: &str = "/corten/v1/";

/// A route. It is displayed as its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Route(&'static str);

macro_rules! routes {
    ($($(#[$doc:meta])* $constant:ident = $name:literal;)*) => {
        $($(#[$doc])* pub const $constant: Route = Route(concat!("/corten/v1/", $name));)*
        const ALL: &[Route] = &[$($constant),*];
    };
}

routes! {
    /// The alerts, silences and targets.
    ALERTS = "alerts";
    /// POST runs a command of `corten app` as the caller.
    APPLICATIONS = "applications";
    /// POST runs a remote build. GET describes a built image.
    BUILDS = "builds";
    /// The progress of a rotation of the CA. POST advances it.
    CA_ROTATION = "ca-rotation";
    /// The network options that a joining node needs.
    CLUSTER_CONFIG = "cluster-config";
    /// The CA certificate, version and epoch; public.
    CLUSTER_INFO = "cluster-info";
    /// The options in effect. POST changes cluster options.
    CONFIG = "config";
    /// POST creates a sign-in code.
    DASHBOARD = "dashboard";
    /// The changes in the servers' journals, and undoing one.
    HISTORY = "history";
    /// A stream of the images that a node must copy. POST records the node's inventory.
    IMAGE_COPIES = "image-copies";
    /// The nodes that have an image.
    IMAGE_HOLDERS = "image-holders";
    /// The objects that name an image.
    IMAGE_USERS = "image-users";
    /// A stream of a node's routing table.
    INGRESS = "ingress";
    /// The background jobs of the process that responds, with their last results.
    JOBS = "jobs";
    /// POST gives a new server the cluster's keys.
    JOIN_SERVER = "join-server";
    /// Log search.
    LOGS = "logs";
    /// The members of the store. DELETE on a member's name removes it.
    MEMBERS = "members";
    /// The history of resource usage.
    METRICS = "metrics";
    /// The namespaces in which the caller may list pods.
    NAMESPACES = "namespaces";
    /// A stream of the cluster options that workers use.
    NODE_CONFIG = "node-config";
    /// A stream of a node's instructions for upgrades and reboots. POST records its reports.
    NODE_MAINTENANCE = "node-maintenance";
    /// The problems of the node that responds.
    PROBLEMS = "problems";
    /// The progress of a series of reboots. POST starts one, and DELETE cancels it.
    REBOOTS = "reboots";
    /// The names of the cluster's registry.
    REGISTRY = "registry";
    /// POST removes a worker, and revokes its credentials.
    REMOVE_NODE = "remove-node";
    /// The disk usage of the registry. POST prunes it.
    REPOSITORIES = "repositories";
    /// A stream of the revocation list.
    REVOCATIONS = "revocations";
    /// POST rotates the encryption key.
    ROTATE_KEY = "rotate-key";
    /// The scheduler's decisions.
    SCHEDULING = "scheduling";
    /// A snapshot of the store, without a passphrase.
    SNAPSHOT = "snapshot";
    /// The result of the last scheduled snapshot. Its subpath `files` lists the scheduled snapshots.
    SNAPSHOT_SCHEDULE = "snapshot-schedule";
    /// The progress of an upgrade. POST proposes, starts, finalizes or rolls back one.
    UPGRADE = "upgrade";
    /// The users. POST adds, renews, revokes or unblocks one.
    USERS = "users";
    /// Root cause analysis.
    WHY = "why";
}

impl Route {
    /// Returns the route whose path has this segment after the [`PREFIX`].
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        ALL.iter().copied().find(|route| route.0.strip_prefix(PREFIX) == Some(name))
    }

    /// Returns its path, such as `/corten/v1/why`.
    #[must_use]
    pub const fn path(self) -> &'static str {
        self.0
    }
}

impl fmt::Display for Route {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0)
    }
}
