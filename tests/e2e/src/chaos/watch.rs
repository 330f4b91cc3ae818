//! Watches that resume from their last event after every interruption.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::Value;

use super::Run;
use super::history::{self, Change, END_MARKER, Event, PATH, Watch};
use crate::servers::Api;

const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// How long the roaming watch stays on one server.
const VISIT: Duration = Duration::from_millis(700);

/// Why a connection ended.
#[derive(PartialEq)]
enum End {
    Marker,
    Interrupted,
    Compacted,
}

/// Watches one server until the end marker. Starts a new watch from a list if the server cannot resume.
pub(super) async fn pinned(api: &Api, server: usize, first: u64, run: &Run) -> Result<Vec<Watch>> {
    let (mut watches, mut after) = (Vec::new(), first);
    loop {
        let (mut received, mut end) = (Vec::new(), End::Interrupted);
        while end == End::Interrupted {
            end = receive(api, after, &mut received, run).await?;
        }
        let events = received.into_iter().map(|(event, _)| event).collect();
        watches.push(Watch { server, after, events, is_complete: end == End::Marker });
        if end == End::Marker {
            return Ok(watches);
        }
        let list = loop {
            match api.call(Method::GET, PATH, &Value::Null).await {
                Ok(list) => break list,
                Err(_) => tokio::time::sleep(RECONNECT_DELAY).await,
            }
        };
        if list["items"].as_array().is_some_and(|items| items.iter().any(is_marker)) {
            return Ok(watches);
        }
        after = history::revision(&list)?;
    }
}

/// Watches the servers in turn until the end marker, and returns every event with the time of its arrival.
pub(super) async fn roaming(apis: &[Api], first: u64, run: &Run) -> Result<Vec<(Event, Duration)>> {
    let (mut events, mut refusals) = (Vec::new(), 0);
    for api in apis.iter().cycle() {
        match tokio::time::timeout(VISIT, receive(api, first, &mut events, run))
            .await
            .unwrap_or(Ok(End::Interrupted))?
        {
            End::Marker => break,
            End::Interrupted => refusals = 0,
            End::Compacted => refusals += 1,
        }
        ensure!(refusals < apis.len(), "no server can resume a watch after {:?}", events.last());
    }
    Ok(events)
}

/// Appends the events of one connection, which resumes after the last of `events`, or else after `first`.
async fn receive(api: &Api, first: u64, events: &mut Vec<(Event, Duration)>, run: &Run) -> Result<End> {
    tokio::time::sleep(RECONNECT_DELAY).await;
    let after = events.last().map_or(first, |(event, _)| event.version.revision);
    let mut body = match api.stream(&format!("{PATH}?watch=true&resourceVersion={after}")).await {
        Ok(response) if response.status() == StatusCode::OK => response.into_body(),
        Ok(response) if response.status() == StatusCode::GONE => return Ok(End::Compacted),
        _ => return Ok(End::Interrupted),
    };
    let mut buffer = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        buffer.extend(frame.into_data().unwrap_or_default());
        while let Some(length) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Value = serde_json::from_slice(&buffer[..length])?;
            buffer.drain(..=length);
            let object = &line["object"];
            let change = match line["type"].as_str() {
                Some("ADDED") if is_marker(object) => return Ok(End::Marker),
                Some("ADDED") => Change::Added,
                Some("MODIFIED") => Change::Modified,
                Some("DELETED") => Change::Deleted,
                Some("ERROR") if object["code"] == 410 => return Ok(End::Compacted),
                Some("ERROR") => return Ok(End::Interrupted),
                _ => bail!("unexpected watch event: {line}"),
            };
            if let Some(key) = history::key(object) {
                events.push((Event { key, change, version: history::version(object)? }, run.start.elapsed()));
            }
        }
    }
    Ok(End::Interrupted)
}

fn is_marker(object: &Value) -> bool {
    object["metadata"]["name"] == END_MARKER
}
