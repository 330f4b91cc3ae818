//! Many concurrent clients.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use bytes::{Buf, Bytes};
use corten_api::protobuf::{MAGIC, Protobuf};
use futures::future::try_join_all;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::Value;
use tokio::task::JoinSet;

use super::control_plane::TIMEOUT;
use super::load::{Connection, JSON, PROTOBUF, Target};

const CLIENTS: usize = 64;

/// A request that was encoded before the measurement.
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) body: Bytes,
}

impl Call {
    pub(super) fn post(path: &str, object: &Value) -> Self {
        Self { method: Method::POST, path: path.to_owned(), body: object.to_string().into() }
    }

    pub(super) fn empty(method: Method, path: String) -> Self {
        Self { method, path, body: Bytes::new() }
    }
}

/// Clients with a connection each.
pub(super) struct Clients(Vec<Connection>);

impl Clients {
    pub(super) async fn connect(target: &Target) -> Result<Self> {
        Self::with_count(target, CLIENTS).await
    }

    pub(super) async fn with_count(target: &Target, count: usize) -> Result<Self> {
        Ok(Self(try_join_all((0..count).map(|_| target.connect())).await?))
    }

    /// Deals the calls out to the clients in turn, sends them, and returns their number.
    pub(super) async fn send(&mut self, media_type: &'static str, calls: &Arc<[Call]>) -> Result<usize> {
        let (count, mut tasks) = (self.0.len(), JoinSet::new());
        for (first, mut connection) in self.0.drain(..).enumerate() {
            let calls = Arc::clone(calls);
            tasks.spawn(async move {
                for Call { method, path, body } in calls.iter().skip(first).step_by(count) {
                    connection.fetch(method.clone(), path, media_type, body.clone()).await?;
                }
                Ok(connection)
            });
        }
        self.0 = tasks.join_all().await.into_iter().collect::<Result<_>>()?;
        Ok(calls.len())
    }
}

/// Creates `count` objects, and returns the rate per second.
pub(super) async fn fill(target: &Target, path: &str, count: usize, object: impl Fn(usize) -> Value) -> Result<f64> {
    let calls = (0..count).map(|number| Call::post(path, &object(number))).collect();
    let (mut clients, start) = (Clients::connect(target).await?, Instant::now());
    Ok(clients.send(JSON, &calls).await? as f64 / start.elapsed().as_secs_f64())
}

/// A watch whose events are counted without decoding them.
pub(super) struct Watcher {
    connection: Connection,
    /// The request, up to the resource version.
    path: String,
    /// Where the current response began.
    version: String,
    body: Incoming,
    /// `None` for JSON, which has an event per line.
    frames: Option<Frames>,
    seen: usize,
}

impl Watcher {
    /// Watches a collection for the changes from now on. `query` has further parameters.
    pub(super) async fn open(target: &Target, collection: &str, query: &str, media_type: &str) -> Result<Self> {
        let mut connection = target.connect().await?;
        let list = connection.json(Method::GET, &format!("{collection}?limit=1"), &Value::Null).await?;
        let version = list["metadata"]["resourceVersion"].as_str().context("the list has no version")?.to_owned();
        let path = format!("{collection}?watch=true&{query}&resourceVersion=");
        let body = connection.send(Method::GET, &format!("{path}{version}"), media_type, Bytes::new()).await?;
        Ok(Self { connection, path, version, body, frames: (media_type == PROTOBUF).then(Frames::default), seen: 0 })
    }

    /// Continues after the last event. Upstream ends the watches that it cannot serve fast enough.
    async fn resume(&mut self) -> Result<()> {
        let event = self.frames.replace(Frames::default()).context("the watch ended")?.last.concat();
        // A watch can end before its first event.
        if let Some(start) = memchr::memmem::find(&event, MAGIC) {
            let object = Protobuf::shared().decode(&event[start..], None)?.value;
            self.version = object["metadata"]["resourceVersion"].as_str().with_context(|| object.to_string())?.into();
        }
        let path = format!("{}{}", self.path, self.version);
        self.body = self.connection.send(Method::GET, &path, PROTOBUF, Bytes::new()).await?;
        Ok(())
    }

    /// Reads until `count` events have arrived in total, and returns that number.
    pub(super) async fn wait_for(&mut self, count: usize) -> Result<usize> {
        let read = async {
            while self.seen < count {
                let Some(frame) = self.body.frame().await else {
                    self.resume().await?;
                    continue;
                };
                let data = frame?.into_data().unwrap_or_default();
                self.seen += match &mut self.frames {
                    Some(frames) => frames.count(data),
                    None => memchr::memchr_iter(b'\n', &data).count(),
                };
            }
            Ok(count)
        };
        let result = tokio::time::timeout(TIMEOUT, read).await.context("timed out").flatten();
        result.with_context(|| format!("{} of {count} events arrived", self.seen))
    }
}

/// Finds the ends of frames that begin with their length.
#[derive(Default)]
struct Frames {
    header_bytes: usize,
    remaining: usize,
    /// The parts of the incomplete frame, and of the one before it.
    current: Vec<Bytes>,
    last: Vec<Bytes>,
}

impl Frames {
    fn count(&mut self, mut data: Bytes) -> usize {
        let mut count = 0;
        while !data.is_empty() {
            if self.header_bytes < 4 {
                self.remaining = self.remaining << 8 | usize::from(data.get_u8());
                self.header_bytes += 1;
                continue;
            }
            let length = self.remaining.min(data.len());
            self.current.push(data.split_to(length));
            self.remaining -= length;
            if self.remaining == 0 {
                (self.header_bytes, count) = (0, count + 1);
                self.last.clear();
                self.last.append(&mut self.current);
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_counted_across_chunks() {
        let stream = [&[0, 0, 1, 4][..], &[0; 260], &[0, 0, 0, 1, 9], &[0, 0, 0, 2, 9]].concat();
        for size in [1, 3, 7, 1000] {
            let mut frames = Frames::default();
            assert_eq!(stream.chunks(size).map(|chunk| frames.count(Bytes::copy_from_slice(chunk))).sum::<usize>(), 2);
            assert_eq!(frames.last.concat(), [9]);
        }
    }
}
