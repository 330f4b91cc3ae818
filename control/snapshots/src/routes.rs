//! Serves downloads of snapshots, and the state of their schedule.

use std::convert::Infallible;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_admin_api::routes::{SNAPSHOT, SNAPSHOT_SCHEDULE};
use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_server::{forbidden, require_method, require_no_path, unavailable};
use http::Method;
use http::header::{CONTENT_TYPE, WARNING};
use http_body_util::{BodyExt, StreamBody};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use crate::snapshots::{STALE, Snapshots};

const MAX_DOWNLOADS: usize = 2;
const CHUNK_BYTES: usize = 256 << 10;
/// A download is abandoned if its client reads nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A route's state: the snapshots, and the permits of its requests.
type Limited = (Arc<Snapshots>, Arc<Semaphore>);

pub(crate) fn serve(snapshots: &Arc<Snapshots>) {
    let limited = |permits| Arc::new((Arc::clone(snapshots), Arc::new(Semaphore::new(permits))));
    snapshots.cx.serve(SNAPSHOT, &limited(MAX_DOWNLOADS), download);
    snapshots.cx.serve(SNAPSHOT_SCHEDULE, &limited(1), describe);
}

/// Serves the schedule's status, and the list of its files.
async fn describe(state: Arc<Limited>, request: RouteRequest) -> Result<Response, Status> {
    let (snapshots, listings) = Limited::clone(&state);
    require_method(&request, &[Method::GET, Method::HEAD])?;
    let document = match &request.path[..] {
        [] => serde_json::json!(*snapshots.status.borrow()),
        [name] if name == "files" => {
            let permit = listings.acquire_owned().await.map_err(Status::internal)?;
            let list = move || {
                let _permit = permit;
                snapshots.cx.config.current().options.backup().list()
            };
            let files = corten_base::blocking(list).await.map_err(Status::internal)?;
            serde_json::json!(files.map_err(unavailable)?)
        }
        _ => return Err(Status::no_such_path()),
    };
    Ok(request.respond(&document))
}

async fn download(state: Arc<Limited>, request: RouteRequest) -> Result<Response, Status> {
    let (snapshots, downloads) = Limited::clone(&state);
    let denied = |status: Status| forbidden(format!("a snapshot contains the cluster's keys: {}", status.message));
    snapshots.cx.require_administrator(&request.user, "download one").map_err(denied)?;
    require_no_path(&request)?;
    require_method(&request, &[Method::GET])?;
    let busy = |_| Status::failure(429, "TooManyRequests", "other snapshots are being downloaded: try again later");
    let permit = downloads.try_acquire_owned().map_err(busy)?;
    let (backup, is_current) = snapshots.take().await.map_err(unavailable)?;
    let (sender, mut receiver) = mpsc::channel(2);
    let mut output =
        BufWriter::with_capacity(CHUNK_BYTES, BodyWriter { sender: Some(sender), runtime: Handle::current() });
    let write = move || {
        let _permit = permit;
        // The client notices the missing end.
        if let Err(error) = backup.write(&mut output, None) {
            tracing::warn!(%error, "a snapshot download was interrupted");
        }
    };
    std::thread::Builder::new().name("snapshot".to_owned()).spawn(write).map_err(Status::internal)?;
    let chunks = futures::stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|chunk| chunk.map(|chunk| Ok::<_, Infallible>(http_body::Frame::data(chunk))))
    });
    let mut response = http::Response::builder().header(CONTENT_TYPE, "application/octet-stream");
    if !is_current {
        response = response.header(WARNING, format!("299 - \"{STALE}\""));
    }
    response.body(StreamBody::new(chunks).boxed_unsync()).map_err(Status::internal)
}

/// Feeds a response body from a blocking thread.
struct BodyWriter {
    /// `None` after a failure.
    sender: Option<mpsc::Sender<Bytes>>,
    runtime: Handle,
}

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sender = self.sender.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let sent = self.runtime.block_on(sender.send_timeout(Bytes::copy_from_slice(bytes), STALL_TIMEOUT));
        sent.map_err(|_| io::Error::other("the client stopped reading"))?;
        self.sender = Some(sender);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
