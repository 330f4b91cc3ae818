//! Controllers beside upstream: a large Deployment, and garbage collection of many dependents.

use anyhow::Result;
use http::Method;
use serde_json::json;

use super::clients::{Watcher, fill};
use super::comparison::{Comparison, Goals, Row};
use super::control_plane::{ControlPlane, Cost, WITHOUT_HEARTBEATS};
use super::load::PROTOBUF;
use super::objects::{create_nodes, deployment};

const PODS_PER_NODE: usize = 50;

/// Options of the controller benchmark.
#[derive(clap::Args)]
pub(crate) struct WorkloadsArgs {
    #[command(flatten)]
    comparison: Comparison,
    /// Replicas of the Deployment
    #[arg(long, default_value_t = 1000)]
    replicas: usize,
    /// Number of dependents of the deleted owner
    #[arg(long, default_value_t = 5000)]
    dependents: usize,
}

/// Runs the benchmark. Returns a Markdown table.
pub(crate) fn workloads(args: &WorkloadsArgs) -> Result<String> {
    args.comparison.table(|server| {
        server.run(WITHOUT_HEARTBEATS, async |plane| {
            plane.create_namespace("bench").await?;
            create_nodes(&plane.target, args.replicas.div_ceil(PODS_PER_NODE)).await?;
            let (goals, cost) = (Goals { min_rate: Some(5.0), max_cpu: None }, scale_up(plane, args.replicas).await?);
            let mut rows = vec![Row { name: "pods of a Deployment, created and bound".into(), goals, cost }];
            for policy in ["Background", "Foreground"] {
                let cost = collect_garbage(plane, args.dependents, policy).await?;
                rows.push(Row { name: format!("dependents deleted, {policy}"), goals: Goals::default(), cost });
            }
            Ok(rows)
        })
    })
}

async fn scale_up(plane: &ControlPlane<'_>, replicas: usize) -> Result<Cost> {
    let mut connection = plane.target.connect().await?;
    let mut bound = Watcher::open(&plane.target, "/api/v1/pods", "fieldSelector=spec.nodeName!%3D", PROTOBUF).await?;
    let work = async {
        connection
            .json(Method::POST, "/apis/apps/v1/namespaces/bench/deployments", &deployment("web", replicas))
            .await?;
        bound.wait_for(replicas).await
    };
    plane.measure(work).await
}

async fn collect_garbage(plane: &ControlPlane<'_>, count: usize, policy: &str) -> Result<Cost> {
    const MAPS: &str = "/api/v1/namespaces/bench/configmaps";
    let (mut connection, name) = (plane.target.connect().await?, policy.to_lowercase());
    let owner = connection.json(Method::POST, MAPS, &json!({"metadata": {"name": name}})).await?;
    let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": owner["metadata"]["uid"],
        "blockOwnerDeletion": true});
    let dependent = |number| json!({"metadata": {"name": format!("{name}-{number}"), "ownerReferences": [reference]}});
    fill(&plane.target, MAPS, count, dependent).await?;
    let query = format!("fieldSelector=metadata.name!%3D{name}");
    let mut deleted = Watcher::open(&plane.target, MAPS, &query, PROTOBUF).await?;
    let work = async {
        connection.json(Method::DELETE, &format!("{MAPS}/{name}"), &json!({"propagationPolicy": policy})).await?;
        deleted.wait_for(count).await
    };
    plane.measure(work).await
}
