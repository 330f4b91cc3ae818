//! API requests beside upstream: creates, gets, lists, applies and watch fan-out.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use corten_api::protobuf::Protobuf;
use futures::future::{try_join, try_join_all};
use http::Method;
use serde_json::{Value, json};

use super::clients::{Call, Clients, Watcher};
use super::comparison::{Comparison, Goals, Row};
use super::control_plane::{ControlPlane, Cost};
use super::load::{JSON, PROTOBUF, Protocol, Target};
use super::objects::{config_map, gated_pod};

const GOALS: Goals = Goals { min_rate: Some(5.0), max_cpu: Some(0.1) };
const OBJECTS: usize = 5000;
const LIST_CLIENTS: usize = 4;
const WATCHERS: usize = 100;
const UPDATERS: usize = 4;
const UPDATES: usize = 1000;
/// Reads are repeated for at least this long.
const READ_TIME: Duration = Duration::from_secs(2);

/// Options of the API benchmark.
#[derive(clap::Args)]
pub(crate) struct ApiArgs {
    #[command(flatten)]
    comparison: Comparison,
    /// HTTP version of the clients
    #[arg(long, value_enum, default_value_t = Protocol::Http2)]
    protocol: Protocol,
    /// Measure only the rows whose names contain this, such as "Pod, JSON: create"
    #[arg(default_value = "")]
    filter: String,
}

/// A kind in an encoding.
struct Case {
    kind: &'static str,
    object: fn(usize) -> Value,
    encoding: &'static str,
    media_type: &'static str,
}

const CASES: [Case; 4] = [
    Case { kind: "ConfigMap", object: config_map, encoding: "JSON", media_type: JSON },
    Case { kind: "ConfigMap", object: config_map, encoding: "protobuf", media_type: PROTOBUF },
    Case { kind: "Pod", object: gated_pod, encoding: "JSON", media_type: JSON },
    Case { kind: "Pod", object: gated_pod, encoding: "protobuf", media_type: PROTOBUF },
];

/// Runs the benchmark. Returns a Markdown table.
pub(crate) fn api(args: &ApiArgs) -> Result<String> {
    args.comparison.table(|server| {
        server.run(&[], async |plane| {
            plane.target = Target::from_sandbox(plane.sandbox, args.protocol).await?;
            let mut rows = Vec::new();
            for case in &CASES {
                rows.extend(case.measure(plane, &args.filter).await?);
            }
            Ok(rows)
        })
    })
}

impl Case {
    async fn measure(&self, plane: &ControlPlane<'_>, filter: &str) -> Result<Vec<Row>> {
        let name = |verb: &str| format!("{}, {}: {verb}", self.kind, self.encoding);
        let mut verbs = vec!["create", "get", "list", "apply", "watch"];
        verbs.retain(|verb| name(verb).contains(filter));
        if verbs.is_empty() {
            return Ok(Vec::new());
        }
        let namespace = format!("{}-{}", self.kind, self.encoding).to_lowercase();
        plane.create_namespace(&namespace).await?;
        let path = format!("/api/v1/namespaces/{namespace}/{}s", self.kind.to_lowercase());
        let mut clients = Clients::connect(&plane.target).await?;
        let creates = (0..OBJECTS).map(|number| self.create(&path, number)).collect::<Result<_>>()?;
        let created = plane.measure(clients.send(self.media_type, &creates)).await?;
        let mut rows = Vec::new();
        for verb in verbs {
            let cost = match verb {
                "create" => created,
                "get" => {
                    let get = |number| Call::empty(Method::GET, format!("{path}/object-{number}"));
                    plane.measure(self.repeat(&mut clients, (0..OBJECTS).map(get).collect())).await?
                }
                "list" => {
                    let mut clients = Clients::with_count(&plane.target, LIST_CLIENTS).await?;
                    let lists = (0..2 * LIST_CLIENTS).map(|_| Call::empty(Method::GET, path.clone())).collect();
                    plane.measure(self.repeat(&mut clients, lists)).await?
                }
                "apply" => {
                    let applies = (0..OBJECTS).map(|number| self.apply(&path, number)).collect();
                    plane.measure(clients.send(self.media_type, &applies)).await?
                }
                _ => self.fan_out(plane, &path).await?,
            };
            rows.push(Row { name: name(verb), goals: GOALS, cost });
        }
        Ok(rows)
    }

    fn create(&self, path: &str, number: usize) -> Result<Call> {
        let mut call = Call::post(path, &(self.object)(number));
        if self.media_type == PROTOBUF {
            call.body = Protobuf::shared().encode("v1", self.kind, &call.body)?.into();
        }
        Ok(call)
    }

    /// Applies the whole object with a new label. Only the response can be protobuf.
    fn apply(&self, path: &str, number: usize) -> Call {
        let mut object = (self.object)(number);
        object["metadata"]["labels"]["applied"] = "yes".into();
        Call { method: Method::PATCH, ..Call::post(&format!("{path}/object-{number}?fieldManager=bench"), &object) }
    }

    async fn repeat(&self, clients: &mut Clients, calls: Arc<[Call]>) -> Result<usize> {
        let (start, mut count) = (Instant::now(), 0);
        while start.elapsed() < READ_TIME {
            count += clients.send(self.media_type, &calls).await?;
        }
        Ok(count)
    }

    /// Measures the events delivered to many watchers while a few clients patch objects as fast as possible.
    async fn fan_out(&self, plane: &ControlPlane<'_>, path: &str) -> Result<Cost> {
        let open = |_| Watcher::open(&plane.target, path, "", self.media_type);
        let mut watchers = try_join_all((0..WATCHERS).map(open)).await?;
        let mut updaters = Clients::with_count(&plane.target, UPDATERS).await?;
        let patch = json!({"metadata": {"annotations": {"patched": "yes"}}});
        let update = |number| Call { method: Method::PATCH, ..Call::post(&format!("{path}/object-{number}"), &patch) };
        let updates = (0..UPDATES).map(update).collect();
        let delivered = try_join_all(watchers.iter_mut().map(|watcher| watcher.wait_for(UPDATES)));
        let both = try_join(delivered, updaters.send(self.media_type, &updates));
        plane.measure(async { Ok(both.await?.0.iter().sum()) }).await
    }
}
