//! `POST /corten/build`, for `corten build`.
//!
//! The request names its contexts by path, and the builder reads them in place. This grants nothing new: a client of the
//! socket can mount any directory into a container. The response is one JSON message per line.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_build::{Event, Outcome};
use corten_build_api::{Location, Message, Start};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::Builds;
use super::job::Job;
use super::options;
use super::progress::{self, Update, Updates, warning_text};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

pub(super) async fn build(builds: &Arc<Builds>, mut request: Request) -> Result<Response> {
    let body: Start = request.json().await?;
    if let Some(path) = body.directories.values().find(|path| !path.is_absolute() || !path.is_dir()) {
        return Err(Error::bad_request(format!("the daemon cannot find the context directory {}", path.display())));
    }
    let (build, secrets) = parse(&body, builds.networks.host_gateway())?;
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
        sender.send_json(&json!(result.map_or_else(failure, |built| Message::Built { id: built.id }))).await;
    });
    Ok(response)
}

/// Returns the request and its secrets.
pub(super) fn parse(
    body: &Start,
    host_gateway: Option<Ipv4Addr>,
) -> Result<(corten_build::Request, BTreeMap<String, Vec<u8>>)> {
    let request = corten_build::Request {
        dockerfile: decode(&body.dockerfile)?,
        dockerignore: body.dockerignore.as_deref().map(decode).transpose()?,
        tags: options::tags(body.tags.iter().map(String::as_str))?,
        ..options::parse(&body.options, &BTreeMap::new(), host_gateway)?
    };
    Ok((request, body.secrets.iter().map(|(id, data)| Ok((id.clone(), decode(data)?))).collect::<Result<_>>()?))
}

fn decode(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD.decode(text).map_err(|_| Error::bad_request("invalid Base64 in the request"))
}

async fn forward(mut updates: Updates, sender: &response::Sender) {
    while let Some(update) = updates.next().await {
        if let Update::Event(event) = update
            && let Some(message) = message(event)
        {
            sender.send_json(&json!(message)).await;
        }
    }
}

/// Clients ignore messages about steps that they have not seen start.
pub(super) fn message(event: Event) -> Option<Message> {
    Some(match event {
        Event::Started(step) if step.is_metadata => return None,
        Event::StageStored { .. } => return None,
        Event::Started(step) => Message::Started { step: step.id, name: step.name },
        Event::Log { step, data, .. } => Message::Log { step, data: BASE64_STANDARD.encode(data) },
        Event::Finished { step, outcome: Outcome::Failed(why) } => {
            Message::Finished { step, cached: false, error: Some(why) }
        }
        Event::Finished { step, outcome } => {
            Message::Finished { step, cached: outcome == Outcome::Cached, error: None }
        }
        Event::Warning { message, location } => Message::Warning { message: warning_text(&message, location.as_ref()) },
    })
}

pub(super) fn failure(error: corten_build::Error) -> Message {
    let location = error.location.map(|at| Location { line: at.line, end_line: at.end_line });
    Message::Failed { message: error.message, location }
}
