//! `/healthz`, `/livez`, `/readyz`: named health checks, run individually or together.
//!
//! Output and parameters: k8s.io/apiserver/pkg/server/healthz.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use corten_api::status::Status;
use corten_base::metrics::{Exposition, MetricType};
use corten_store::Store;
use http::StatusCode;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::components::{self, Components};
use crate::bootstrap::PostStartHooks;
use crate::http::request::Request;
use crate::http::response::{self, Response};

const HEALTHZ: &str = "healthz";
const LIVEZ: &str = "livez";
const READYZ: &str = "readyz";

/// Each check, with the endpoints that include it.
const CHECKS: &[(&str, &[&str])] = &[
    ("ping", &[HEALTHZ, LIVEZ, READYZ]),
    ("log", &[HEALTHZ, LIVEZ, READYZ]),
    ("etcd", &[HEALTHZ, LIVEZ, READYZ]),
    ("etcd-readiness", &[READYZ]),
    ("poststarthook/bootstrap-controller", &[HEALTHZ, LIVEZ, READYZ]),
    ("poststarthook/start-system-namespaces-controller", &[HEALTHZ, LIVEZ, READYZ]),
    ("poststarthook/rbac/bootstrap-roles", &[HEALTHZ, LIVEZ, READYZ]),
    ("shutdown", &[READYZ]),
];

/// How long a log write may block, as upstream.
const LOG_TIMEOUT: Duration = Duration::from_secs(120);

/// The inputs of the health checks, and their results so far.
pub(crate) struct Health {
    store: Store,
    stopping: CancellationToken,
    pub(crate) post_start_hooks: PostStartHooks,
    pub(crate) components: Components,
    /// Result counts by (endpoint, check, success).
    results: Mutex<BTreeMap<(&'static str, &'static str, bool), u64>>,
}

impl Health {
    pub(crate) fn new(store: Store, stopping: CancellationToken) -> Self {
        Self {
            store,
            stopping,
            post_start_hooks: PostStartHooks::default(),
            components: Components::default(),
            results: Mutex::default(),
        }
    }
}

async fn check(health: &Health, name: &str) -> Result<(), String> {
    match name {
        "etcd" => components::check_store(&health.store).await,
        "etcd-readiness" => match health.store.check_disk().await {
            Ok(()) => components::check_store(&health.store).await,
            Err(error) => Err(corten_base::chain(&error)),
        },
        "log" => check_log(corten_base::log_stuck_for()),
        "shutdown" if health.stopping.is_cancelled() => Err("process is shutting down".to_owned()),
        // `ping` always passes, and so does `shutdown` while the server is running.
        "ping" | "shutdown" => Ok(()),
        hook => health.post_start_hooks.check(hook.trim_start_matches("poststarthook/")),
    }
}

/// Fails if logging is blocked, which will soon block every task that logs.
fn check_log(stuck: Option<Duration>) -> Result<(), String> {
    match stuck.filter(|time| *time >= LOG_TIMEOUT) {
        Some(time) => Err(format!("logging has been blocked for {} seconds", time.as_secs())),
        None => Ok(()),
    }
}

/// Serves `/ENDPOINT` and `/ENDPOINT/CHECK`.
pub(crate) async fn serve(health: &Health, request: &Request, parts: &[&str]) -> Result<Response, Status> {
    let Some((endpoint, rest)) = parts.split_first() else { return Err(Status::no_such_path()) };
    let all: Vec<(&'static str, &'static str)> = CHECKS
        .iter()
        .filter_map(|(name, endpoints)| Some((*name, *endpoints.iter().find(|candidate| *candidate == endpoint)?)))
        .collect();
    if !rest.is_empty() {
        let name = rest.join("/");
        let (name, endpoint) =
            *all.iter().find(|(candidate, _)| *candidate == name).ok_or_else(Status::no_such_path)?;
        return Ok(match check_and_record(health, endpoint, name).await {
            Ok(()) => text(StatusCode::OK, "ok".to_owned()),
            Err(why) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("internal server error: {why}\n")),
        });
    }
    let mut excluded: Vec<&str> = request.query.all("exclude").iter().map(String::as_str).collect();
    let (mut lines, mut failed) = (String::new(), false);
    for (name, endpoint) in all {
        if excluded.contains(&name) {
            excluded.retain(|entry| *entry != name);
            let _ = writeln!(lines, "[+]{name} excluded: ok");
            continue;
        }
        match check_and_record(health, endpoint, name).await {
            Ok(()) => drop(writeln!(lines, "[+]{name} ok")),
            // The reason is only logged, because health endpoints allow anonymous access.
            Err(why) => {
                tracing::warn!(check = name, why, "health check failed");
                failed = true;
                let _ = writeln!(lines, "[-]{name} failed: reason withheld");
            }
        }
    }
    if !excluded.is_empty() {
        let names: Vec<String> = excluded.iter().map(|name| format!("{name:?}")).collect();
        let _ = writeln!(lines, "warn: some health checks cannot be excluded: no matches for {}", names.join(","));
    }
    Ok(if failed {
        text(StatusCode::INTERNAL_SERVER_ERROR, format!("{lines}{endpoint} check failed\n"))
    } else if request.query.has("verbose") {
        text(StatusCode::OK, format!("{lines}{endpoint} check passed\n"))
    } else {
        text(StatusCode::OK, "ok".to_owned())
    })
}

async fn check_and_record(health: &Health, endpoint: &'static str, name: &'static str) -> Result<(), String> {
    let result = check(health, name).await;
    let mut results = health.results.lock();
    *results.entry((endpoint, name, result.is_ok())).or_default() += 1;
    result
}

fn text(code: StatusCode, text: String) -> Response {
    let mut response = response::text(code, text);
    response.headers_mut().insert(http::header::X_CONTENT_TYPE_OPTIONS, http::HeaderValue::from_static("nosniff"));
    response
}

/// Returns the paths of all endpoints and individual checks.
pub(crate) fn paths() -> Vec<String> {
    let each =
        CHECKS.iter().flat_map(|(name, endpoints)| endpoints.iter().map(move |endpoint| format!("/{endpoint}/{name}")));
    [HEALTHZ, LIVEZ, READYZ].iter().map(|endpoint| format!("/{endpoint}")).chain(each).collect()
}

/// Serves `/metrics/slis`: runs every check and reports the result counts.
pub(crate) async fn sli_metrics(health: &Health) -> Exposition {
    let mut out = Exposition::default();
    out.family("kubernetes_healthcheck", MetricType::Gauge, "[STABLE] Result of a health check");
    for (name, endpoints) in CHECKS {
        for endpoint in *endpoints {
            let healthy = check_and_record(health, endpoint, name).await.is_ok();
            out.count(&[("name", name), ("type", endpoint)], healthy);
        }
    }
    out.family("kubernetes_healthchecks_total", MetricType::Counter, "[STABLE] Results of health checks");
    for ((endpoint, name, healthy), count) in health.results.lock().iter() {
        let status = if *healthy { "success" } else { "error" };
        out.count(&[("name", name), ("status", status), ("type", endpoint)], *count);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_check_fails_only_after_timeout() {
        assert_eq!(check_log(None), Ok(()));
        assert_eq!(check_log(Some(Duration::from_secs(119))), Ok(()));
        assert_eq!(
            check_log(Some(Duration::from_secs(121))),
            Err("logging has been blocked for 121 seconds".to_owned())
        );
    }
}
