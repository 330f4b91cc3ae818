//! Wall time of `corten why`, from starting the process to its exit, on a cluster with many pods.
//!
//! The pods run on hollow nodes, in 100 Deployments of one namespace, each with a Service. One more Deployment cannot
//! be scheduled, and one crashes on the real node.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_testkit::{Background, Program, Sandbox, eventually};
use serde_json::{Value, json};

use super::DashboardArgs;
use crate::figures::{Figure, Figures, percentile};

const ONE: Figure = Figure::at_most(10, "`corten why deployment/NAME` among 10,000 pods", "ms", 200.0);
const ALL: Figure = Figure::at_most(11, "`corten why` for the whole cluster of 10,000 pods", "ms", 200.0);

const DEPLOYMENTS: usize = 100;
const REPLICAS: usize = 100;
const SAMPLES: usize = 9;
const TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn measure(args: &DashboardArgs, figures: &mut Figures) -> Result<()> {
    let sandbox = Sandbox::new().context("this machine cannot run a cluster")?;
    let pending = deployment("pending", REPLICAS, "accelerator", "gpu");
    let crashing = deployment("crashing", 1, "kubernetes.io/hostname", sandbox.node_name());
    let _fleet = start(&sandbox, DEPLOYMENTS, vec![pending, crashing])?;
    // Lets the writes of events and EndpointSlices end.
    std::thread::sleep(Duration::from_secs(15));
    let time = |arguments: &[&str], expected: &str| {
        let start = Instant::now();
        let output = corten(&sandbox, "why").args(arguments).output()?;
        let elapsed = start.elapsed().as_secs_f64() * 1000.0;
        ensure!(output.stdout.contains(expected) && !output.stdout.contains("Incomplete"), "{}", output.all());
        Ok(elapsed)
    };
    let cases: [(_, &[&str], _); 2] =
        [(ONE, &["deployment/crashing"], "[CrashLoop]"), (ALL, &[], "2 objects are unhealthy")];
    for _ in 0..args.runs {
        for (figure, arguments, expected) in cases {
            let mut times = (0..SAMPLES).map(|_| time(arguments, expected)).collect::<Result<Vec<f64>>>()?;
            times.sort_by(f64::total_cmp);
            figures.add(figure, percentile(&times, 50));
        }
    }
    Ok(())
}

/// Starts a server with hollow nodes, Deployments on them, and `items`. Returns the process of the nodes.
pub(super) fn start(sandbox: &Sandbox, deployments: usize, mut items: Vec<Value>) -> Result<Background> {
    sandbox.import("v1")?;
    sandbox.start()?;
    let nodes = (deployments * 6 / 5).to_string();
    let hollow = corten(sandbox, "hollow").args(["--nodes", &nodes, "--data-dir"]).args([sandbox.dir().join("hollow")]);
    let fleet = sandbox.in_background(&hollow, &sandbox.dir().join("hollow.log"))?;
    let names = (0..deployments).map(|number| format!("app-{number}"));
    items.extend(names.flat_map(|name| [deployment(&name, REPLICAS, "corten.dev/hollow", "true"), service(&name)]));
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    sandbox.kubectl(["create", "-f", "-"]).input(list.to_string()).timeout(TIMEOUT).run()?;
    eventually("the pods are ready", TIMEOUT, || {
        let ready = sandbox.kubectl(["get", "deployments", "-o", "jsonpath={.items[*].status.readyReplicas}"]).run()?;
        let ready: usize = ready.split_whitespace().filter_map(|count| count.parse::<usize>().ok()).sum();
        ensure!(ready >= deployments * REPLICAS, "{ready} pods are ready");
        Ok(())
    })?;
    Ok(fleet)
}

fn corten(sandbox: &Sandbox, verb: &str) -> Program {
    sandbox.inside([sandbox.program()]).args([verb, "--kubeconfig"]).args([sandbox.kubeconfig()])
}

/// The container of the Deployment named `crashing` exits at once.
fn deployment(name: &str, replicas: usize, node_label: &str, value: &str) -> Value {
    let args = if name == "crashing" { ["exit", "1"] } else { ["sleep", "86400"] };
    let container =
        json!({"name": "app", "image": "localhost/testbox:v1", "args": args, "ports": [{"containerPort": 8080}]});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": {
            "metadata": {"labels": {"app": name}},
            "spec": {"nodeSelector": {node_label: value}, "containers": [container]}}}})
}

fn service(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]}})
}
