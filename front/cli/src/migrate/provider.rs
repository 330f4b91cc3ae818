//! Recognizes the labels, annotations and registries of cloud providers.

/// The domains of providers and of their node autoscalers.
const DOMAINS: [&str; 18] = [
    "alb.ingress.kubernetes.io",
    "alibabacloud.com",
    "aliyun.com",
    "amazonaws.com",
    "azure.com",
    "azure.workload.identity",
    "digitalocean.com",
    "eksctl.io",
    "gke.io",
    "google.com",
    "hetzner.cloud",
    "k8s.aws",
    "karpenter.sh",
    "kops.k8s.io",
    "linode.com",
    "oraclecloud.com",
    "scaleway.com",
    "service.beta.kubernetes.io",
];
/// The registries from which a provider's nodes pull with their own identity.
const REGISTRIES: [&str; 3] = ["pkg.dev", "amazonaws.com", "azurecr.io"];

/// Whether a label or annotation belongs to a provider.
pub(super) fn owns(key: &str) -> bool {
    key != "service.beta.kubernetes.io/load-balancer-source-ranges" && has_domain(key, &DOMAINS)
}

/// Whether an image is in a provider's registry that is usually private.
pub(super) fn hosts(image: &str) -> bool {
    has_domain(image, &REGISTRIES)
}

/// Whether the part before the first slash is one of the domains, or below it.
pub(super) fn has_domain(key: &str, domains: &[&str]) -> bool {
    let Some((host, _)) = key.split_once('/') else { return false };
    domains.iter().any(|domain| host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')))
}
