//! `POST /build`: a tar of the context comes in, and JSON messages go out.

mod output;
mod query;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_base::blocking;
use corten_build::{ErrorKind, MAIN_CONTEXT, NoCache, Output, parse_ignore_file};
use output::{Format, Text};
use query::{Context, Query};
use serde_json::Value;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::buildkit::{self, Trace};
use super::job::{self, Job};
use super::progress::{self, Reporter};
use super::workspaces::{self, Workspace};
use super::{backend, remote, session};
use crate::build::Builds;
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

/// Output that a quiet build keeps, to show it if the build fails.
const MAX_WITHHELD_BYTES: usize = 1 << 20;
/// Time after which the response starts without progress, because only then is a disconnected client noticed.
const MAX_HEAD_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn build(builds: &Arc<Builds>, request: Request) -> Result<Response> {
    let query = Query::parse(&request, builds.networks.host_gateway());
    let workspace = backend(builds).await?.workspaces.temporary()?;
    let mut body = request.into_reader();
    let received = blocking(move || {
        let extracted = query.and_then(|query| {
            if matches!(query.context, Context::Body) {
                workspace.extract(&mut body).map(|()| query)
            } else {
                Ok(query)
            }
        });
        workspaces::discard(body);
        extracted.map(|query| (query, workspace))
    });
    let (query, workspace) = received.await??;
    let cancel = builds.cancel.child_token();
    let registration = query.build_id.as_ref().map(|id| builds.cancellable.insert(id, cancel.clone())).transpose()?;
    let (sender, response) = oneshot::channel();
    let responded = Box::pin(respond(Arc::clone(builds), query, workspace, cancel, sender));
    tokio::spawn(async move {
        responded.await;
        drop(registration);
    });
    response.await.map_err(|_| Error::internal("the build ended unexpectedly"))?
}

async fn respond(
    builds: Arc<Builds>,
    query: Query,
    workspace: Workspace,
    cancel: CancellationToken,
    head: oneshot::Sender<Result<Response>>,
) {
    let (response, sender) = response::stream(response::JSON);
    let withheld = query.is_quiet.then(VecDeque::new);
    let mut stream = Stream { head: Some((head, response)), sender: sender.clone(), withheld, withheld_bytes: 0 };
    let mut format =
        if query.is_buildkit { Format::BuildKit(Trace::new(&builds.config)) } else { Format::Text(Text::default()) };
    let names: Vec<String> = query.exports.tags.iter().map(corten_image::ImageRef::familiar).collect();
    let done = CancellationToken::new();
    let (reporter, mut updates) = progress::channel(done.clone());
    let built = Box::pin(async {
        let _done = done.drop_guard();
        let result = cancel.run_until_cancelled(run(&builds, query, workspace, reporter)).await;
        result.unwrap_or_else(|| Err(Error::internal("the build was cancelled: context canceled").into()))
    });
    let forwarded = async {
        loop {
            let messages = tokio::select! {
                update = updates.next() => match update {
                    Some(update) => format.update(update),
                    None => break,
                },
                () = tokio::time::sleep(MAX_HEAD_DELAY), if stream.head.is_some() => Vec::new(),
            };
            stream.send(messages).await;
        }
    };
    let (result, ()) = tokio::select! {
        both = futures::future::join(built, forwarded) => both,
        () = sender.closed() => return,
    };
    let withheld = stream.withheld.take();
    match result {
        Ok(None) => stream.send(Vec::new()).await,
        Ok(Some(id)) if withheld.is_some() => stream.send(vec![output::stream(&format!("{id}\n"))]).await,
        Ok(Some(id)) => stream.send(format.success(&id, &names)).await,
        Err(error) => {
            let is_invalid = matches!(error.kind, ErrorKind::Syntax | ErrorKind::Invalid);
            if let Some((head, _)) = stream.head.take() {
                let error = if is_invalid { Error::bad_request } else { Error::internal }(output::describe(&error));
                let _ = head.send(Err(error));
                return;
            }
            for line in withheld.unwrap_or_default() {
                sender.send(line).await;
            }
            stream.send(vec![format.failure(&error)]).await;
        }
    }
}

/// Returns the image ID, if the result is an image.
async fn run(
    builds: &Arc<Builds>,
    query: Query,
    workspace: Workspace,
    reporter: Reporter,
) -> corten_build::Result<Option<String>> {
    let Query { mut build, exports, .. } = query;
    let mut job = Job { logins: query.logins, ..Job::new(builds, reporter.clone()) };
    if let Some(id) = &query.session {
        job.session = Some(session::find(builds, id).await?);
    }
    match query.context {
        Context::Body => drop(job.directories.insert(MAIN_CONTEXT.to_owned(), workspace.path().to_owned())),
        Context::Session => buildkit::load_dockerfile(&job, buildkit::DOCKERFILE_CONTEXT, &mut build).await?,
        Context::Remote(remote) => {
            if job.fetch(MAIN_CONTEXT, remote, &build).await? {
                remote::FILE_NAME.clone_into(&mut build.dockerfile_name);
            }
        }
    }
    if let Some(context) = job.directories.get(MAIN_CONTEXT) {
        if !job::load_dockerfile(context, &mut build).await? {
            return Err(
                Error::internal(format!("Cannot locate specified Dockerfile: {}", build.dockerfile_name)).into()
            );
        }
        build.dockerignore = Some(leftovers(context, &build.dockerfile_name).await?);
    }
    job.workspaces.lock().push(workspace);
    if !query.cache_from.is_empty() && !has_any_image(builds, query.cache_from).await? {
        reporter.warn("the cache is not used, because none of the cache-from images is present".to_owned()).await;
        build.no_cache = NoCache::All;
    }
    let session = job.session.clone();
    let built = Box::pin(job.run(exports.apply(build))).await?;
    Box::pin(exports.send(builds, session.as_ref(), &built, &reporter)).await?;
    Ok((exports.output == Output::Image).then_some(built.id))
}

async fn has_any_image(builds: &Builds, names: Vec<String>) -> Result<bool> {
    let store = builds.config.store.clone();
    Ok(blocking(move || names.iter().any(|name| matches!(store.catalog().resolve(name), Ok(Some(_))))).await?)
}

/// Returns ignore patterns for the two files that clients send even if they are ignored. They have applied the rest.
async fn leftovers(context: &Path, dockerfile: &str) -> corten_build::Result<Vec<u8>> {
    let patterns = parse_ignore_file(&job::read_file(context, ".dockerignore").await?.unwrap_or_default())?;
    let ignored = [".dockerignore", dockerfile.trim_start_matches("./")]
        .into_iter()
        .filter(|name| patterns.matches(Path::new(name)));
    Ok(ignored.flat_map(|name| format!("/{}\n", corten_build_api::glob::escape(name)).into_bytes()).collect())
}

/// The response. Its head is sent with the first progress, so that an earlier error gets a status code.
struct Stream {
    head: Option<(oneshot::Sender<Result<Response>>, Response)>,
    sender: response::Sender,
    /// The latest lines of a quiet build.
    withheld: Option<VecDeque<String>>,
    withheld_bytes: usize,
}

impl Stream {
    async fn send(&mut self, messages: Vec<Value>) {
        if let Some((head, response)) = self.head.take() {
            let _ = head.send(Ok(response));
        }
        // Some clients take each chunk for one message.
        for line in messages.into_iter().map(|message| format!("{message}\r\n")) {
            let Some(withheld) = &mut self.withheld else {
                self.sender.send(line).await;
                continue;
            };
            self.withheld_bytes += line.len();
            withheld.push_back(line);
            while self.withheld_bytes > MAX_WITHHELD_BYTES {
                self.withheld_bytes -= withheld.pop_front().map_or(0, |line| line.len());
            }
        }
    }
}
