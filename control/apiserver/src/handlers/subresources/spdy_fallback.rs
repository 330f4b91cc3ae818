//! Makes kubectl 1.30 to 1.33 use SPDY for exec and attach.
//!
//! Their WebSocket client starts to read before it has created its streams, and discards what arrives until then. On a busy
//! machine that loses output, even with exit code 0, and the client sends nothing that shows when it is ready. If the
//! WebSocket is refused, it repeats the request with SPDY.

use corten_api::status::Status;
use http::HeaderMap;
use http::header::{UPGRADE, USER_AGENT};

const AFFECTED_VERSIONS: [&str; 4] = ["v1.30.", "v1.31.", "v1.32.", "v1.33."];
/// A reverse proxy may pass on only WebSockets.
const PROXY_HEADERS: [&str; 3] = ["x-forwarded-for", "forwarded", "via"];

/// Refuses the WebSocket of an affected kubectl that is connected directly.
pub(super) fn check(headers: &HeaderMap) -> Result<(), Status> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (program, version) = text(USER_AGENT).split_once('/').unwrap_or_default();
    if text(UPGRADE).eq_ignore_ascii_case("websocket")
        && program.starts_with("kubectl")
        && AFFECTED_VERSIONS.iter().any(|affected| version.starts_with(affected))
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
    {
        return Err(Status::bad_request(
            "kubectl 1.30 to 1.33 can lose output over WebSocket: use SPDY, or kubectl 1.34 or later",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(upgrade: &str, user_agent: &str, other: &'static str) -> bool {
        let pairs = [("upgrade", upgrade), ("user-agent", user_agent), (other, "192.0.2.1")];
        check(&pairs.into_iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect())
            .is_err()
    }

    #[test]
    fn only_direct_websockets_of_affected_kubectl_versions_are_refused() {
        for agent in ["kubectl/v1.30.0 (linux/amd64) kubernetes/7c48c2b", "kubectl.exe/v1.33.4 (windows/amd64)"] {
            assert!(is_refused("websocket", agent, "host"), "{agent}");
            assert!(!is_refused("SPDY/3.1", agent, "host"), "{agent}");
            for proxy in ["x-forwarded-for", "forwarded", "via"] {
                assert!(!is_refused("websocket", agent, proxy), "{proxy}");
            }
        }
        // Other programs may have no fallback.
        for agent in ["kubectl/v1.34.0", "kubectl/v1.29.14", "kubectl/v1.300.0", "e2e.test/v1.32.0", "kubectl", ""] {
            assert!(!is_refused("websocket", agent, "host"), "{agent}");
        }
    }
}
