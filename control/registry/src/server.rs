//! The path of a request to its handler: authentication, routing, authorization and the limit on concurrent requests.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use corten_admin_api::repositories::Pruned;
use corten_base::Random;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;
use http::request::Parts;
use http_body::Body as _;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::cluster::{FORWARDED_FOR, Ledger, Repair, Replica};
use crate::collector::Collector;
use crate::error::{Code, Result};
use crate::handlers::{Handlers, Request};
use crate::names::Name;
use crate::prune::{Prune, enforce_retention, prune_selected};
use crate::response::{self, Response};
use crate::route::{Route, route};
use crate::storage::Storage;
use crate::uploads::Uploads;
use crate::{Body, Cluster, Incoming, Limits, User, Verb, Workloads};

/// A registry, without its transport.
pub struct Registry {
    pub(crate) handlers: Arc<Handlers>,
    /// The request slots of each tenant that has a request in progress.
    slots: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Registry {
    /// Creates the registry of the image store in `images_dir`, and collects its garbage until `cancel` fires. Only
    /// one registry may use a store at a time. Without a `cluster`, it is never replicated.
    #[must_use]
    pub fn start(
        images_dir: PathBuf,
        limits: Limits,
        workloads: Arc<dyn Workloads>,
        cluster: Option<Cluster>,
        random: Random,
        cancel: CancellationToken,
    ) -> Self {
        let storage = Storage::new(images_dir, limits.reserve.clone());
        let store = cluster.as_ref().map(|cluster| cluster.store.clone());
        let ledger = cluster.map(|cluster| Arc::new(Ledger::new(cluster)));
        let shared = ledger.clone();
        let collector = Collector::new(
            workloads,
            Box::new(move |repository, manifests| {
                shared.as_ref().map_or(Ok(()), |ledger| ledger.record_removal(repository, manifests))
            }),
        );
        let replica = ledger
            .map(|ledger| Arc::new(Replica::new(ledger, Arc::clone(&storage), Arc::clone(&collector), limits.clone())));
        replica.iter().for_each(Repair::start);
        let collect = Arc::clone(&collector).run(Arc::clone(&storage), limits.push_grace);
        tokio::spawn(cancel.clone().run_until_cancelled_owned(collect));
        let uploads = Uploads::new(limits.clone(), random);
        let list_bytes = Arc::new(Semaphore::new(limits.list_bytes));
        let handlers = Arc::new(Handlers { storage, store, collector, replica, uploads, list_bytes, limits });
        if let Some(retention) = handlers.limits.retention {
            tokio::spawn(cancel.run_until_cancelled_owned(enforce_retention(Arc::clone(&handlers), retention)));
        }
        Self { handlers, slots: Mutex::default() }
    }

    /// Prunes the selected repositories in which the user may delete.
    pub async fn prune(&self, user: &dyn User, request: &Prune) -> std::io::Result<Vec<Pruned>> {
        Ok(prune_selected(&self.handlers, self.repositories(user, Verb::Delete).await?, user, request).await)
    }

    /// Records that the content of a namespace's repositories belongs to the Namespace with this UID, which is about to
    /// be removed. Content that an earlier one has left keeps its owner.
    pub async fn orphan(&self, namespace: &str, uid: &str) -> std::io::Result<()> {
        self.handlers.orphan(namespace, uid).await
    }

    /// Handles a request for a path under `/v2`. `user` is `None` if the client has no valid credentials.
    pub fn handle(
        &self,
        user: Option<Box<dyn User>>,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'_, http::Response<Body>> {
        async move {
            let (head, mut body) = request.into_parts();
            let response = match self.dispatch(user.as_deref(), &head, &mut body).await {
                Ok(response) => response,
                Err(error) => {
                    if error.code == Code::Unknown {
                        tracing::error!(path = head.uri.path(), error = error.message, "registry request failed");
                    }
                    error.into_response()
                }
            };
            if head.method == Method::HEAD { response.map(|_| Body::default()) } else { response }
        }
        .boxed()
    }

    /// Returns once the registry has content, or is about to receive some.
    pub async fn used(&self) {
        let storage = &self.handlers.storage;
        if !storage.exists() || storage.repositories(|_| Ok(true)).await.is_ok_and(|names| names.is_empty()) {
            let _ = storage.is_written.subscribe().wait_for(|is_written| *is_written).await;
        }
    }

    /// Returns the repositories in which a user may do something.
    pub(crate) async fn repositories(&self, user: &dyn User, verb: Verb) -> Result<Vec<Name>> {
        self.handlers.catch_up_all().await?;
        let mut names = self.handlers.storage.repositories(|_| Ok(true)).await?;
        names.retain(|name| user.authorize(verb, name.as_str()).is_ok());
        Ok(names)
    }

    async fn dispatch(&self, user: Option<&dyn User>, head: &Parts, body: &mut Incoming) -> Result<Response> {
        let user = user.ok_or_else(|| {
            Code::Unauthorized.error("log in with any user name and a current token of the cluster as the password")
        })?;
        let route = route(&head.method, head.uri.path())?;
        if let Route::Repository(name, operation) = &route {
            user.authorize(operation.verb(), name.as_str()).map_err(|why| Code::Denied.error(why))?;
        }
        let forwarded_for = head.headers.get(FORWARDED_FOR).filter(|_| user.is_server());
        let forwarded_for = forwarded_for.and_then(|name| String::from_utf8(hex::decode(name).ok()?).ok());
        // The server that the client talks to has applied the limit, and servers must not wait for each other's slots.
        let slot = if forwarded_for.is_some() { None } else { Some(self.acquire_slot(user.tenant()).await?) };
        let request = Request { user, forwarded_for, head, body };
        let response = match route {
            Route::Version => response::json("application/json", Vec::new(), &serde_json::json!({})),
            Route::Catalog => self.handlers.catalog(request).await?,
            Route::Repository(name, operation) => Box::pin(self.handlers.repository(&name, operation, request)).await?,
        };
        if response.body().is_end_stream() {
            return Ok(response);
        }
        Ok(response.map(|body| {
            let holding = body.map_frame(move |frame| {
                let _held = &slot;
                frame
            });
            holding.boxed_unsync()
        }))
    }

    async fn acquire_slot(&self, user: &str) -> Result<OwnedSemaphorePermit> {
        let Limits { requests_per_user, stall_timeout, .. } = self.handlers.limits;
        let semaphore = {
            let mut slots = self.slots.lock();
            slots.retain(|_, semaphore| semaphore.strong_count() > 0);
            let known = slots.get(user).and_then(Weak::upgrade);
            let semaphore = known.unwrap_or_else(|| Arc::new(Semaphore::new(requests_per_user)));
            slots.insert(user.to_owned(), Arc::downgrade(&semaphore));
            semaphore
        };
        let permit = timeout(stall_timeout, semaphore.acquire_owned()).await.ok().and_then(Result::ok);
        permit
            .ok_or_else(|| Code::TooManyRequests.error(format!("{user} has {requests_per_user} requests in progress")))
    }
}
