//! `POST /corten/build`, for `corten build`.
//!
//! The request names its contexts by path, and the builder reads them in place. This grants nothing new: a client of the
//! socket can mount any directory into a container. The response is one JSON message per line.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_build::{Event, Outcome};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::Builds;
use super::job::Job;
use super::options::{self, Options};
use super::progress::{self, Update, Updates, warning_text};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

/// The request's body. File contents are in Base64.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    dockerfile: String,
    dockerignore: Option<String>,
    /// Absolute paths by context name.
    directories: BTreeMap<String, PathBuf>,
    options: Options,
    tags: Vec<String>,
    secrets: BTreeMap<String, String>,
}

pub(super) async fn build(builds: &Arc<Builds>, mut request: Request) -> Result<Response> {
    let body: Body = request.json().await?;
    if let Some(path) = body.directories.values().find(|path| !path.is_absolute() || !path.is_dir()) {
        return Err(Error::bad_request(format!("the daemon cannot find the context directory {}", path.display())));
    }
    let build = corten_build::Request {
        dockerfile: decode(&body.dockerfile)?,
        dockerignore: body.dockerignore.as_deref().map(decode).transpose()?,
        tags: options::tags(body.tags.iter().map(String::as_str))?,
        ..options::parse(&body.options, &BTreeMap::new(), builds.networks.host_gateway())?
    };
    let secrets = body.secrets.into_iter().map(|(id, data)| Ok((id, decode(&data)?))).collect::<Result<_>>()?;
    let done = CancellationToken::new();
    let (reporter, updates) = progress::channel(done.clone());
    let ((response, sender), shutdown) = (response::stream(response::JSON), builds.cancel.clone());
    // Clients of earlier releases do not know the message that asks for credentials.
    let login_client = request.flag("logins").then(|| sender.clone());
    let job = Job { directories: body.directories, secrets, login_client, ..Job::new(builds, reporter) };
    tokio::spawn(async move {
        let built = Box::pin(async {
            let _done = done.drop_guard();
            job.run(build).await
        });
        let (result, ()) = tokio::select! {
            both = futures::future::join(built, forward(updates, &sender)) => both,
            () = sender.closed() => return,
            () = shutdown.cancelled() => return,
        };
        let last = match result {
            Ok(built) => json!({"type": "built", "id": built.id}),
            Err(error) => {
                let location = error.location.map(|at| json!({"line": at.line, "endLine": at.end_line}));
                json!({"type": "failed", "message": error.message, "location": location})
            }
        };
        sender.send_json(&last).await;
    });
    Ok(response)
}

fn decode(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD.decode(text).map_err(|_| Error::bad_request("invalid Base64 in the request"))
}

async fn forward(mut updates: Updates, sender: &response::Sender) {
    while let Some(update) = updates.next().await {
        if let Some(message) = message(update) {
            sender.send_json(&message).await;
        }
    }
}

/// Clients ignore messages about steps that they have not seen start.
fn message(update: Update) -> Option<Value> {
    let Update::Event(event) = update else { return None };
    Some(match event {
        Event::Started(step) if step.is_metadata => return None,
        Event::StageStored { .. } => return None,
        Event::Started(step) => json!({"type": "started", "step": step.id, "name": step.name}),
        Event::Log { step, data, .. } => json!({"type": "log", "step": step, "data": BASE64_STANDARD.encode(data)}),
        Event::Finished { step, outcome } => {
            let error = if let Outcome::Failed(message) = &outcome { Some(message) } else { None };
            json!({"type": "finished", "step": step, "cached": outcome == Outcome::Cached, "error": error})
        }
        Event::Warning { message, location } => {
            json!({"type": "warning", "message": warning_text(&message, location.as_ref())})
        }
    })
}
