//! `/corten/v1/history`: the changes in all servers' journals, and undoing one.
//!
//! A request becomes a [`Call`], which the server that has the records executes as the caller. Users get only masked
//! diffs; whole objects pass only between the journals.

mod access;
mod contents;
mod copies;
mod list;
mod namespace;
mod peers;
mod undo;
mod write;

use std::io;
use std::sync::Arc;

use corten_api::status::Status;
use corten_base::blocking;
use corten_journal::{Header, Journal};
use futures::FutureExt;
use http::Method;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::Server;
use crate::authz::MASTERS;
use crate::handlers::documents::RouteRequest;
use crate::http::request::Query;
use crate::storage;
use list::Filter;
pub use peers::PeerTransport;
use peers::{Action, Call, LOCAL};
use undo::Undo;

/// Each scan holds a segment and a page in memory.
const MAX_SCANS: usize = 2;

/// Configuration of the history.
pub struct HistoryConfig {
    /// This server's journal; `None` if it records nothing.
    pub journal: Option<corten_journal::Config>,
    /// This server's name in error entries.
    pub node_name: String,
    /// Reaches the other servers.
    pub transport: Arc<dyn PeerTransport>,
}

struct History {
    /// The journal, or why there is none.
    journal: Result<Arc<Journal>, String>,
    node_name: String,
    transport: Arc<dyn PeerTransport>,
    scans: Arc<Semaphore>,
}

impl Server {
    /// Opens the journal, which records all later writes, and serves the history. If the journal cannot be opened, the
    /// server runs without it, and every query says so.
    pub async fn start_history(self: &Arc<Self>, config: HistoryConfig) {
        let storage = self.storage();
        let (revision, now) = (storage.store().revision(), storage.clock().now());
        let journal = match config.journal {
            None => Err("it records no history, because its --history-size is 0".to_owned()),
            Some(files) => {
                let dir = files.dir.display().to_string();
                let opened = blocking(move || Journal::open(&files, revision, now)).await.map_err(io::Error::other);
                opened.flatten().map(Arc::new).map_err(|error| {
                    tracing::error!(dir, %error, "cannot open the history journal; changes are not recorded");
                    format!("it records no history, because it cannot open {dir}: {error}")
                })
            }
        };
        if let Ok(journal) = &journal {
            self.handlers.pipeline.set_journal(Arc::clone(journal));
        }
        let scans = Arc::new(Semaphore::new(MAX_SCANS));
        let history = Arc::new(History { journal, node_name: config.node_name, transport: config.transport, scans });
        let server = Arc::downgrade(self);
        let copy = Arc::clone(&history).copy(server.clone(), storage.store().clone()).boxed();
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(copy));
        self.add_route(corten_admin_api::routes::HISTORY, move |request| {
            let (history, server) = (Arc::clone(&history), server.upgrade());
            async move {
                if request.path.first().is_some_and(|name| name == copies::COPIES) {
                    return history.serve_copies(&request).await;
                }
                let document = history.serve(&server.ok_or_else(Status::no_such_path)?, &request).await?;
                Ok(request.respond(&document))
            }
            .boxed()
        });
    }

    /// Makes the journal durable.
    pub async fn flush_history(&self) {
        if let Some(journal) = self.handlers.pipeline.journal() {
            let _ = blocking(move || journal.sync()).await;
        }
    }

    /// Encrypts the journal with a new key. Must follow each rotation of the store's key, which protects that key.
    pub async fn rotate_history_key(&self) -> io::Result<()> {
        let Some(journal) = self.handlers.pipeline.journal() else { return Ok(()) };
        blocking(move || journal.rotate_key()).await?
    }
}

impl History {
    async fn serve(&self, server: &Arc<Server>, request: &RouteRequest) -> Result<Value, Status> {
        let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
        server.storage().store().read_barrier().await.map_err(storage::unavailable)?;
        match (path.as_slice(), &request.method) {
            ([], &Method::GET) => self.list(server, &request.user, Filter::parse(&request.query)?).await,
            ([revision, "undo"], &Method::POST) => {
                self.undo(server, &request.user, Undo::parse(revision, &request.query)?).await
            }
            ([LOCAL], &Method::POST) if request.user.is_in(MASTERS) => {
                let call = serde_json::from_slice(&request.body);
                let call = call.map_err(|error| Status::bad_request(format!("invalid call: {error}")))?;
                Ok(peers::reply(self.execute(server, &call).await))
            }
            ([LOCAL], &Method::POST) => Err(Status::failure(403, "Forbidden", "only servers may call this path")),
            ([] | [LOCAL] | [_, "undo"], _) => Err(Status::method_not_allowed()),
            _ => Err(Status::no_such_path()),
        }
    }

    /// Executes a call on this server's journal.
    async fn execute(&self, server: &Arc<Server>, call: &Call) -> Result<Value, Status> {
        match &call.action {
            Action::List(filter) => Ok(json!(self.list_local(server, &call.user, filter.clone()).await?)),
            Action::Revisions(filter) => self.revisions(server, &call.user, filter.clone()).await,
            Action::Undo(undo) => self.undo_local(server, &call.user, undo).boxed().await,
        }
    }
}

/// Parses a query, in which each of the `known` parameters may appear once.
fn parse_query(text: &str, known: &[&str]) -> Result<Query, Status> {
    let query = Query::parse(Some(text));
    let names = text.split('&').filter(|pair| !pair.is_empty()).filter_map(|pair| pair.split('=').next());
    for name in names {
        if !known.contains(&name) {
            return Err(Status::bad_request(format!("unknown parameter {name:?}: expected {}", known.join(", "))));
        }
        if query.all(name).len() > 1 {
            return Err(Status::bad_request(format!("the parameter {name} is given more than once")));
        }
    }
    Ok(query)
}

fn parse_revision(what: &str, text: &str) -> Result<u64, Status> {
    let revision = text.parse().ok().filter(|revision| *revision > 0);
    revision.ok_or_else(|| Status::bad_request(format!("invalid {what} {text:?}: expected a positive number")))
}

/// Returns the `Ref` of a record's object.
fn reference(header: &Header) -> Value {
    let Header { group, version, kind, namespace, name, .. } = header;
    let api_version = if group.is_empty() { version.clone() } else { format!("{group}/{version}") };
    let mut reference = json!({"apiVersion": api_version, "kind": kind, "name": name});
    if !namespace.is_empty() {
        reference["namespace"] = namespace.as_str().into();
    }
    reference
}

/// Names a record's object in a message.
fn describe(header: &Header) -> String {
    let Header { kind, namespace, name, .. } = header;
    if namespace.is_empty() { format!("{kind} {name}") } else { format!("{kind} {namespace}/{name}") }
}
