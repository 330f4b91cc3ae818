//! A client that sends random requests to one server, one at a time, and records them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, bail};
use corten_base::Random;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::Run;
use super::history::{self, Key, Outcome, PATH, Record, Request, Version};
use crate::servers::{Api, Response};

/// Few enough that clients often contend for an object.
const KEYS: usize = 6;
/// Pause before each request, which bounds the load and the size of the history.
const PAUSE: Duration = Duration::from_millis(25);

pub(super) struct Client<'a> {
    pub(super) id: usize,
    pub(super) server: usize,
    pub(super) api: &'a Api,
    pub(super) random: Random,
    pub(super) is_writer: bool,
    pub(super) stale_reads: bool,
    pub(super) run: &'a Run,
}

impl Client<'_> {
    /// Sends requests until the run is over.
    pub(super) async fn work(self) -> Result<Vec<Record>> {
        let (mut records, mut seen) = (Vec::new(), [None; KEYS]);
        while !self.run.is_over.load(Ordering::Relaxed) {
            let key = self.random.below(KEYS);
            // Some writes rely on an old read, which a lagging server would take for current.
            if !self.is_writer || self.random.below(4) > 0 {
                records.push(self.send(key, Request::Get, &mut seen[key]).await?);
            }
            if self.is_writer {
                let value = ((self.id as u64) << 32) + records.len() as u64;
                records.push(self.send(key, self.choose_write(seen[key], value), &mut seen[key]).await?);
            }
        }
        Ok(records)
    }

    fn choose_write(&self, seen: Option<Version>, value: u64) -> Request {
        match (seen, self.random.below(10)) {
            (None, _) | (_, 0) => Request::Create { value },
            (Some(expected), 1..=2) => Request::Delete { expected },
            (Some(expected), 3..=4) => Request::NoOpUpdate { expected },
            (Some(expected), _) => Request::Update { expected, value },
        }
    }

    /// Sends a request, and updates the last version that this client has seen.
    async fn send(&self, key: Key, request: Request, seen: &mut Option<Version>) -> Result<Record> {
        tokio::time::sleep(PAUSE).await;
        let (method, path, body) = encode(key, request, self.stale_reads);
        let sent = self.run.start.elapsed();
        let response = self.api.send(method, &path, &body).await;
        let received = self.run.start.elapsed();
        let outcome = response.map_or(Ok(Outcome::Unknown), |response| decode(request, &response))?;
        match outcome {
            Outcome::Object(version) => *seen = Some(version),
            Outcome::Deleted | Outcome::NotFound => *seen = None,
            Outcome::Conflict | Outcome::Unknown => {}
        }
        let record = Record { client: self.id, server: self.server, key, request, outcome, sent, received };
        if record.is_success() && request.effect().is_some() {
            self.run.acknowledged_writes.fetch_add(1, Ordering::Relaxed);
        }
        Ok(record)
    }
}

fn encode(key: Key, request: Request, stale_reads: bool) -> (Method, String, Value) {
    let name = history::name(key);
    let path = format!("{PATH}/{name}");
    let object = |value: u64, expected: Option<Version>| {
        let revision = expected.map(|expected| expected.revision.to_string());
        json!({"metadata": {"name": name, "resourceVersion": revision}, "data": {"value": value.to_string()}})
    };
    match request {
        Request::Get if stale_reads => (Method::GET, format!("{path}?resourceVersion=0"), Value::Null),
        Request::Get => (Method::GET, path, Value::Null),
        Request::Create { value } => (Method::POST, PATH.to_owned(), object(value, None)),
        Request::Update { expected, value } => (Method::PUT, path, object(value, Some(expected))),
        Request::NoOpUpdate { expected } => (Method::PUT, path, object(expected.value, Some(expected))),
        Request::Delete { expected } => {
            (Method::DELETE, path, json!({"preconditions": {"resourceVersion": expected.revision.to_string()}}))
        }
    }
}

fn decode(request: Request, Response { status, body }: &Response) -> Result<Outcome> {
    Ok(match *status {
        StatusCode::OK if matches!(request, Request::Delete { .. }) => Outcome::Deleted,
        StatusCode::OK | StatusCode::CREATED => Outcome::Object(history::version(body)?),
        StatusCode::NOT_FOUND => Outcome::NotFound,
        StatusCode::CONFLICT => Outcome::Conflict,
        status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => Outcome::Unknown,
        _ => bail!("unexpected response to {request:?}: {status}: {body}"),
    })
}
