//! Serves `/corten/v1/alerts`.

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::alerts::{self, Matcher, Overview, Silence, SilenceRequest};
use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_server::{ServerContext, conflict, unavailable};
use http::Method;
use serde_json::json;

use super::{Alerts, LEDGER, SILENCES};
use crate::send::Courier;

const MAX_SILENCES: usize = 100;
const MAX_MATCHER_BYTES: usize = 400;
const MAX_SILENCE_DAYS: u64 = 366;

pub(super) async fn handle(state: Arc<Alerts>, request: RouteRequest) -> Result<Response, Status> {
    if !request.query.is_empty() {
        return Err(Status::bad_request("this route has no parameters"));
    }
    let (cx, settings) = (&state.cx, state.settings());
    match (&request.method, request.path.join("/").as_str()) {
        (&Method::GET, "") => {}
        (&Method::POST, alerts::SILENCES) => silence(cx, request.json()?, &request.user.name).await?,
        (&Method::POST, alerts::TEST) => {
            let busy = |_| Status::failure(429, "TooManyRequests", "another test is running: try again");
            let _permit = state.tests.try_acquire().map_err(busy)?;
            return Ok(request.respond(&json!(Courier::new(settings).test(&request.user.name, cx.clock.now()).await)));
        }
        _ => return Err(Status::no_such_path()),
    }
    let snapshot = cx.read().await?;
    let ledger = LEDGER.read(&snapshot).map_err(unavailable)?.unwrap_or_default();
    Ok(request.respond(&json!(Overview {
        alerts: ledger.alerts().cloned().collect(),
        omitted: ledger.omitted,
        silences: state.silences(&snapshot),
        targets: ledger.statuses(&settings.targets),
    })))
}

async fn silence(
    cx: &ServerContext,
    SilenceRequest { matcher, seconds }: SilenceRequest,
    user: &str,
) -> Result<(), Status> {
    check(&matcher, seconds)?;
    let change = |stored: &mut Vec<Silence>| {
        let now = cx.clock.now();
        let mut silences = Vec::from_iter(stored.iter().filter(|silence| silence.until > now).cloned());
        let existed = silences.extract_if(.., |silence| silence.matcher == matcher).count() > 0;
        if seconds > 0 {
            let user = user.chars().take(200).collect();
            silences.push(Silence { matcher: matcher.clone(), until: now + Duration::from_secs(seconds), user });
        } else if !existed {
            return Err(Status::failure(404, "NotFound", "there is no such silence: see `corten alert list`"));
        }
        if silences.len() > MAX_SILENCES {
            return Err(conflict(format!("there are {MAX_SILENCES} silences already: end one")));
        }
        *stored = silences;
        Ok(())
    };
    cx.store.read_barrier().await.map_err(unavailable)?;
    SILENCES.update(&cx.store, change).await.map_err(unavailable)?
}

fn check(Matcher { subject, namespace }: &Matcher, seconds: u64) -> Result<(), Status> {
    let is_known = subject.is_empty()
        || subject.contains('/')
        || subject.len() == 10 && subject.bytes().all(|byte| byte.is_ascii_hexdigit())
        || serde_json::from_value::<corten_why::Cause>(json!(subject)).is_ok();
    Err(Status::bad_request(match () {
        () if seconds > MAX_SILENCE_DAYS * 86_400 => format!("a silence may last at most {MAX_SILENCE_DAYS} days"),
        () if subject.len() + namespace.len() > MAX_MATCHER_BYTES => "the name or the namespace is too long".to_owned(),
        () if !is_known => format!("{subject:?} is not an alert's ID, a cause or KIND/NAME: see `corten alert list`"),
        () => return Ok(()),
    }))
}
