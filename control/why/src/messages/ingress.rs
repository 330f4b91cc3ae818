//! The events of the ingress controller and the ingress proxies. Their reasons are codes, but these details are not.

use super::between;

codes! {
    /// Why requests fail, the most specific first.
    RequestFailure {
        RedirectLoop: ["leads back"],
        SessionLoop: ["redirect to each other"],
        UntrustedProxy: ["untrusted proxy"],
        InternalRedirect: ["internal host"],
        NoRule: ["no route matches"],
        AddressDenied: ["your address"],
        BodyOverRouteLimit: ["proxy-body-size"],
        BodyOverBackendLimit: ["status 413"],
        RateLimited: ["status 429"],
        NotFound: ["status 404"],
        Rejected: ["status 40…the backend sent"],
        Authentication: ["authentication service", "identity provider"],
        NoEndpoint: ["no ready endpoint"],
        Refused: ["Connection refused"],
        Handshake: ["TLS handshake"],
        Unreachable: ["cannot connect"],
        Slow: ["status 504", "status 499"],
    }
}

/// Returns the namespace and the name of the Service to which requests fail.
pub(crate) fn service(message: &str) -> Option<(&str, &str)> {
    between(message, "to Service ", ":")?.split_once('/')
}

pub(crate) fn backend_protocol(message: &str) -> Option<&str> {
    between(message, "backend-protocol ", ",")
}

pub(crate) fn missing_class(message: &str) -> Option<&str> {
    between(message, "its class ", " does not exist")
}

/// Returns the `NAMESPACE/NAME` of the Secret whose certificate expires, and whether an issuer should have renewed it.
pub(crate) fn expiring_secret(message: &str) -> (&str, bool) {
    (between(message, "TLS Secret ", " ").unwrap_or_default(), message.ends_with("renewal is overdue"))
}
