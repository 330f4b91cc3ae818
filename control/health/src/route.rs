//! Serves `/corten/v1/why`. The diagnosis reads through a client that acts as the caller, so RBAC applies to each read.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::routes::WHY;
use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_server::{require_method, require_no_path};
use corten_why::Subject;
use http::Method;
use tokio::sync::Semaphore;

use crate::health::Health;

/// Each diagnosis has a memory limit, so this bounds the total.
const MAX_CONCURRENT: usize = 4;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn serve(health: &Arc<Health>) {
    health.cx.serve(WHY, &Arc::new((Arc::clone(health), Semaphore::new(MAX_CONCURRENT))), get);
}

async fn get(state: Arc<(Arc<Health>, Semaphore)>, request: RouteRequest) -> Result<Response, Status> {
    let (health, permits) = &*state;
    require_method(&request, &[Method::GET])?;
    require_no_path(&request)?;
    let subject = parse(&request.query).map_err(Status::bad_request)?;
    let permit = tokio::time::timeout(QUEUE_TIMEOUT, permits.acquire()).await;
    let _permit =
        permit.map_err(|_| Status::failure(429, "TooManyRequests", "too many diagnoses are running; try again"))?;
    let report = health.diagnose(request.user.clone(), subject).await?;
    Ok(request.respond(&serde_json::to_value(report).map_err(Status::internal)?))
}

fn parse(query: &str) -> Result<Subject, String> {
    let mut values = HashMap::new();
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        if !["group", "resource", "namespace", "name", "deep"].contains(&&*name) {
            return Err(format!("unknown parameter {name:?}: use group, resource, namespace, name and deep"));
        }
        if value.len() > 253 || value.contains(['/', '%']) || value == "." || value == ".." {
            return Err(format!("parameter {name} is not a valid name"));
        }
        if values.insert(name.clone(), value.into_owned()).is_some() {
            return Err(format!("parameter {name} is repeated"));
        }
    }
    let mut take = |name: &str| values.remove(name).filter(|value| !value.is_empty());
    let namespace = take("namespace");
    let is_deep = take("deep").map_or(Ok(false), |value| value.parse());
    let is_deep = is_deep.map_err(|_| "parameter deep must be true or false")?;
    match (take("group"), take("resource"), take("name")) {
        (None, None, None) if is_deep => Ok(Subject::Deep { namespace }),
        _ if is_deep => Err("parameter deep is for lists; remove it to examine one object".to_owned()),
        (None, None, None) => Ok(Subject::All { namespace }),
        (group, Some(resource), Some(name)) => {
            Ok(Subject::One { group: group.unwrap_or_default(), resource, namespace, name })
        }
        _ => Err("to examine one object, give both resource and name".to_owned()),
    }
}
