//! An example of a feature with a stored record, a leader's job and a feed: a notice for all nodes, until it expires.

use std::sync::Arc;

use corten_admin_api::Route;
use corten_api::status::Status;
use corten_apiserver::{FeedSource, Response, RouteRequest};
use corten_base::Timestamp;
use corten_client::Feed;
use corten_jobs::{Job, Next, RunsOn, async_trait};
use corten_store::{Changes, Record};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{ServerContext, unavailable};

/// A real feature declares its own route.
pub(super) const ROUTE: Route = corten_admin_api::routes::NODE_MAINTENANCE;
pub(super) static NOTICE: Record<Notice> = Record::new("the notice", "/registry/corten/notice/v1", 1);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Notice {
    pub(super) text: String,
    pub(super) until: Option<Timestamp>,
}

/// Starts the servers' part.
pub(super) fn start(cx: &Arc<ServerContext>) {
    cx.serve(ROUTE, cx, handle);
    cx.jobs.add("notice", RunsOn::Leader, Subscription::new(cx));
}

/// Starts a node's part.
pub(super) fn follow(client: kube::Client) -> Feed<Notice> {
    Feed::new(client, &[ROUTE.path()])
}

async fn handle(cx: Arc<ServerContext>, request: RouteRequest) -> Result<Response, Status> {
    if request.method == http::Method::GET {
        request.node("only nodes follow the notice")?;
        return cx.api()?.feed(Box::new(Subscription::new(&cx)));
    }
    cx.require_administrator(&request.user, "set the notice")?;
    let new: Notice = request.json()?;
    cx.read().await?;
    NOTICE.update(&cx.store, |notice| notice.clone_from(&new)).await.map_err(unavailable)?;
    Ok(request.respond(&json!(new)))
}

struct Subscription {
    cx: Arc<ServerContext>,
    changes: Changes,
}

impl Subscription {
    fn new(cx: &Arc<ServerContext>) -> Self {
        Self { cx: Arc::clone(cx), changes: Changes::of(&cx.store, &[NOTICE.key()]) }
    }
}

#[async_trait]
impl FeedSource for Subscription {
    async fn current(&mut self) -> Result<Value, Status> {
        Ok(json!(NOTICE.read(&self.cx.store.snapshot()).map_err(unavailable)?.unwrap_or_default()))
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

#[async_trait]
impl Job for Subscription {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let now = self.cx.clock.now();
        let expire = |notice: &mut Notice| match notice.until {
            Some(until) if until > now => Next::After(until.duration_since(now).unsigned_abs()),
            _ => {
                *notice = Notice::default();
                Next::OnChange
            }
        };
        Ok(NOTICE.update(&self.cx.store, expire).await?)
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}
