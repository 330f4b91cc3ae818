//! Classifies the annotations that the proxy does not implement.

/// Parts of the prefixes that other ingress controllers use.
const PROXIES: [&str; 8] = ["ingress", "nginx", "haproxy", "traefik", "konghq", "projectcontour", "apisix", "zalando"];

/// The consequence of an annotation that is not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// None: the proxy already behaves that way.
    Given,
    /// The route works without it.
    Missing,
    /// The route could be open to more clients than intended.
    MayRestrict,
}

/// Each name with the values that describe what the proxy does anyway, and the effect of the other values. A name
/// that ends with a dash is a prefix.
const TABLE: &[(&str, &[&str], Effect)] = {
    use Effect::{MayRestrict, Missing};
    const OFF: &[&str] = &["false", "off"];
    const ON: &[&str] = &["true", "on"];
    &[
        // ingress-nginx
        ("affinity-canary-behavior", &["sticky"], Missing),
        ("affinity-mode", &["persistent"], Missing),
        ("auth-always-set-cookie", ON, Missing),
        ("auth-cache-", &[], Missing),
        ("auth-keepalive", &[], Missing),
        ("auth-keepalive-", &[], Missing),
        ("auth-tls-verify-client", OFF, MayRestrict),
        ("cors-", &[], Missing),
        ("enable-global-auth", OFF, Missing),
        ("enable-modsecurity", OFF, MayRestrict),
        ("enable-owasp-core-rules", OFF, Missing),
        ("ingress.allow-http", ON, MayRestrict),
        ("limit-allowlist", &[], Missing),
        ("load-balance", &["round_robin"], Missing),
        ("modsecurity-transaction-id", &[], Missing),
        ("preserve-trailing-slash", ON, Missing),
        ("proxy-buffering", OFF, Missing),
        ("proxy-http-version", &["1.1"], Missing),
        ("proxy-max-temp-file-size", &["0"], Missing),
        ("proxy-request-buffering", OFF, Missing),
        ("proxy-ssl-ciphers", &[], Missing),
        ("proxy-ssl-protocols", &[], Missing),
        ("proxy-ssl-server-name", ON, Missing),
        ("proxy-ssl-verify", OFF, MayRestrict),
        ("proxy-ssl-verify-depth", &[], Missing),
        ("service-upstream", OFF, Missing),
        ("session-cookie-change-on-failure", ON, Missing),
        ("ssl-passthrough", OFF, MayRestrict),
        // AWS, HAProxy, Kong and Traefik
        ("client-ca", &[], MayRestrict),
        ("router.tls.options", &[], MayRestrict),
        ("security-groups", &[], MayRestrict),
        ("ssl-policy", &[], Missing),
        ("waf-acl-id", &[], MayRestrict),
        ("wafv2-acl-arn", &[], MayRestrict),
    ]
};

/// A name that is not in the table counts as access control if it has one of these parts.
const ACCESS_WORDS: &str = "allow auth blacklist block cidrs deny filter jwt middleware modsecurity oidc passthrough \
    plugin polic proxy-ssl satisfy snippet whitelist";

/// The words that mark a load balancer as private, in a name or as a value.
const PRIVATE_WORDS: [&str; 3] = ["internal", "intranet", "private"];
/// The words of a name that puts a provider's firewall or sign-in in front of the backends.
const FIREWALL_WORDS: [&str; 5] = ["acl", "backend-config", "firewall", "security-group", "waf"];

/// Whether an annotation of an Ingress tells a provider's load balancer to keep some clients out.
pub(super) fn restricts_balancer(key: &str, value: &str) -> bool {
    let (domain, name) = key.split_once('/').unwrap_or(("", key));
    let (words, value) = (format!("-{}-", name.replace('.', "-")), value.trim().to_ascii_lowercase());
    let is_foreign =
        PROXIES.iter().chain(&["google", "gke"]).any(|part| domain.contains(part)) || name.starts_with("elb.");
    is_foreign
        && !super::reader::is_supported(domain)
        && !["", "false", "off"].contains(&&*value)
        && (PRIVATE_WORDS.contains(&&*value)
            || PRIVATE_WORDS.iter().chain(&FIREWALL_WORDS).any(|word| words.contains(&format!("-{word}-"))))
}

/// Whether an annotation of a Service tells another ingress controller to keep some clients from it.
pub(crate) fn restricts_backend(key: &str, value: &str) -> bool {
    let (domain, name) = key.split_once('/').unwrap_or(("", key));
    let is_foreign = !super::reader::is_supported(domain) && PROXIES.iter().any(|proxy| domain.contains(proxy));
    name == "backend-config" || (is_foreign && effect(name, value) == Effect::MayRestrict)
}

/// Whether an annotation without one of the supported prefixes is meant for some ingress controller.
pub(super) fn is_for_a_proxy(domain: &str, name: &str) -> bool {
    PROXIES.iter().any(|proxy| domain.contains(proxy))
        || ((domain == "corten.dev" || name.starts_with("ingress.")) && effect(name, "") == Effect::MayRestrict)
}

pub(super) fn effect(name: &str, value: &str) -> Effect {
    let name = name.to_ascii_lowercase();
    match TABLE.iter().find(|(known, ..)| name == *known || (known.ends_with('-') && name.starts_with(known))) {
        Some((_, given, _)) if given.iter().any(|it| it.eq_ignore_ascii_case(value)) => Effect::Given,
        Some((.., effect)) => *effect,
        None if ACCESS_WORDS.split(' ').any(|word| name.contains(word)) => Effect::MayRestrict,
        None => Effect::Missing,
    }
}
