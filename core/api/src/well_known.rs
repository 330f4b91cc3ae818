//! Names that several of Corten's components must agree on.

/// Label of a node: its host name.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// Annotation of a claim: the node for which its volume is provisioned.
pub const SELECTED_NODE_ANNOTATION: &str = "volume.kubernetes.io/selected-node";
/// Annotation of a claim that gets no empty volume, because `corten volume import` will bring its data.
pub const AWAIT_IMPORT_ANNOTATION: &str = "corten.dev/await-import";
/// Label with the tool that manages an object.
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// Value of [`MANAGED_BY_LABEL`] in the objects of a compose project, and their field manager.
pub const COMPOSE_MANAGER: &str = "corten-compose";
/// Label with the name of a compose project, which is also that of its namespace.
pub const COMPOSE_PROJECT_LABEL: &str = "compose.corten.dev/project";
/// Label of hollow nodes, which have no network.
pub const HOLLOW_NODE_LABEL: &str = "corten.dev/hollow";
/// Condition of a Service whose load balancer address is from the pool, and so is announced by the nodes.
pub const POOL_ADDRESS_CONDITION: &str = "corten.dev/LoadBalancerPoolAddress";
/// Annotation of a Service. If `true`, its cluster IP also forwards the ports and protocols that it does not list.
pub const ALL_PORTS_ANNOTATION: &str = "corten.dev/all-ports";
/// Annotation of a pod: how long after its node has stopped responding it is replaced, or `never`.
pub const REPLACE_AFTER_ANNOTATION: &str = "corten.dev/replace-after";
/// Taint of a node that reports that it is not ready, or that is new.
pub const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
/// Taint of a node that has stopped reporting.
pub const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
/// Taint of a cordoned node.
pub const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";
/// Taint of a node that is low on memory.
pub const MEMORY_PRESSURE_TAINT: &str = "node.kubernetes.io/memory-pressure";
/// Taint of a node that is low on disk space.
pub const DISK_PRESSURE_TAINT: &str = "node.kubernetes.io/disk-pressure";
/// Taint of a node that is low on process IDs.
pub const PID_PRESSURE_TAINT: &str = "node.kubernetes.io/pid-pressure";
/// Taint of a node without a pod network.
pub const NETWORK_UNAVAILABLE_TAINT: &str = "node.kubernetes.io/network-unavailable";
/// Taint of a node that the cluster autoscaler is about to remove.
pub const TO_BE_DELETED_TAINT: &str = "ToBeDeletedByClusterAutoscaler";
/// Annotation of a Service. If `true`, its pods count as ready while none of them is.
pub const NOT_READY_FALLBACK_ANNOTATION: &str = "corten.dev/not-ready-fallback";
/// Annotation of a pod: names, separated by commas, that its `/etc/hosts` maps to its own address.
pub const OWN_NAMES_ANNOTATION: &str = "corten.dev/own-names";
/// Annotation of a ReplicaSet: the names, separated by commas, of the pods that have finished and are not replaced.
pub const FINISHED_PODS_ANNOTATION: &str = "corten.dev/finished-pods";
/// Annotation of a compose Service: the names, separated by commas, of pods that are about to stop. Nodes hold new
/// connections, and ingress proxies requests, until another pod is ready.
pub const REPLACED_PODS_ANNOTATION: &str = "compose.corten.dev/replaced-pods";
/// Annotation of a Secret with a certificate that the cluster has ordered: the URL of the ACME server that issued it.
pub const ACME_DIRECTORY_ANNOTATION: &str = "ingress.corten.dev/acme-directory";
/// Condition of a pod with the option `awaitListener`: it listens on a port, or has had its time.
pub const LISTENING_CONDITION: &str = "corten.dev/Listening";
/// Annotation of a pod: its node keeps a container's streams for the first client that attaches.
pub const AWAIT_ATTACH_ANNOTATION: &str = "corten.dev/await-attach";
/// Name of the built-in proxy's IngressClass and GatewayClass.
pub const INGRESS_CLASS: &str = "corten";
/// Controller name in the classes that the built-in proxy serves.
pub const INGRESS_CONTROLLER: &str = "corten.dev/ingress";
/// Annotation of a node: the TCP ports on which its ingress proxy listens, separated by commas.
pub const INGRESS_PORTS_ANNOTATION: &str = "corten.dev/ingress-ports";
/// Annotation of a node: the ports of its address that lead to a load balancer with the `Local` policy, such as
/// `80/tcp,53/udp`.
pub const BALANCER_PORTS_ANNOTATION: &str = "corten.dev/local-balancer-ports";
/// Annotation of a node: why its ingress proxy does not listen on a port that a route needs.
pub const INGRESS_ERROR_ANNOTATION: &str = "corten.dev/ingress-error";
/// Label of a server's node. A node cannot set it.
pub const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// Label that keeps load balancers and the ingress proxy off a node.
pub const EXCLUDE_FROM_BALANCERS_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Returns the ports on which a node's ingress proxy listens.
pub fn ingress_ports(node: &crate::api::core::v1::Node) -> impl Iterator<Item = u16> {
    let list = node.metadata.annotations.as_ref().and_then(|annotations| annotations.get(INGRESS_PORTS_ANNOTATION));
    list.into_iter().flat_map(|list| list.split(',')).filter_map(|port| port.parse().ok())
}
/// The provisioner of directories. Also the finalizer of directories and images, and the Node annotation with their parent.
pub const LOCAL_PATH: &str = "corten.dev/local-path";
/// Annotation of a built-in volume: `pending` permits its node to create the directory or image, and the node changes it
/// to `created`. On a Node, it says that the node does so.
pub const LOCAL_PATH_STATE_ANNOTATION: &str = "corten.dev/local-path-state";
/// Annotation of a volume: its provisioner.
pub const PROVISIONED_BY_ANNOTATION: &str = "pv.kubernetes.io/provisioned-by";
/// Label of a built-in volume: the node that has its data.
pub const VOLUME_NODE_LABEL: &str = "corten.dev/node";
/// Annotation of a built-in volume whose data is still on this other node.
pub const MOVING_FROM_ANNOTATION: &str = "corten.dev/moving-from";
/// Annotation of a volume after a restore: if its claim is deleted before this time, its reclaim policy becomes Retain.
pub const RETAIN_UNTIL_ANNOTATION: &str = "corten.dev/retain-until";
/// Label of a namespace whose pods cannot use the system priority classes, with the value `true`.
pub const CONFINED_LABEL: &str = "corten.dev/confined";
/// The label with the Pod Security level that a namespace enforces.
pub const POD_SECURITY_LABEL: &str = "pod-security.kubernetes.io/enforce";
/// The value of `Upgrade` in a request for a node's data.
pub const TRANSFER_PROTOCOL: &str = "corten-transfer";
/// Path of the kubelet API for that request.
pub const TRANSFER_PATH: &str = "/corten/transfer";
/// The directory below a pod's `volumes` in which its local volumes are mounted.
pub const LOCAL_VOLUME_PLUGIN: &str = "kubernetes.io~local-volume";
