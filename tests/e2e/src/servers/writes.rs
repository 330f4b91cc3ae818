//! A client that keeps writing to whichever server responds.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_testkit::Sandbox;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Api, block_on};

const PATH: &str = "/api/v1/namespaces/default/configmaps";
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The client then turns to the next server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_WRITES: usize = 20_000;

/// The client's measurements.
#[derive(Debug, Default)]
pub struct Writes {
    /// The number of acknowledged writes.
    pub count: usize,
    /// The longest time from the first attempt of a write to its acknowledgement.
    pub longest_pause: Duration,
}

impl Writes {
    /// Writes from `client` while `work` runs. Fails if an acknowledged write is missing afterwards.
    pub fn during(
        client: &Sandbox,
        servers: &[Sandbox],
        interval: Duration,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<Self> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| block_on(client, async || write(servers, interval, &is_done).await));
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
            is_done.store(true, Ordering::Relaxed);
            let writes = writer.join();
            let resume = |panic| std::panic::resume_unwind(panic);
            result.unwrap_or_else(resume).and(writes.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }
}

async fn write(servers: &[Sandbox], interval: Duration, is_done: &AtomicBool) -> Result<Writes> {
    let mut apis = Vec::new();
    for server in servers {
        apis.push(Api::new(server, REQUEST_TIMEOUT).await?);
    }
    let label = format!("writes-{}", fastrand::u32(..));
    let mut writes = Writes::default();
    let mut since = Instant::now();
    while !is_done.load(Ordering::Relaxed) && writes.count < MAX_WRITES {
        let object = json!({"metadata": {"name": format!("{label}-{}", writes.count), "labels": {&label: ""}}});
        let status = apis[0].send(Method::POST, PATH, &object).await.map(|response| response.status);
        // An attempt without a response may have succeeded.
        if matches!(status, Ok(StatusCode::CREATED | StatusCode::CONFLICT)) {
            writes.count += 1;
            writes.longest_pause = writes.longest_pause.max(since.elapsed());
            tokio::time::sleep(interval).await;
            since = Instant::now();
        } else {
            apis.rotate_left(1);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    let reader = Api::new(&servers[0], 30 * REQUEST_TIMEOUT).await?;
    let list = reader.call(Method::GET, &format!("{PATH}?labelSelector={label}"), &Value::Null).await?;
    let stored = list["items"].as_array().map_or(0, Vec::len);
    ensure!(writes.count > 0 && stored >= writes.count, "{stored} objects are left of {writes:?}");
    Ok(writes)
}
