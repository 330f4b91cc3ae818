//! `corten why`: a fresh cluster, a crash loop, a restricted user and bad input. `long_why` covers the other causes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::{Value, json};

/// Timeout sized for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_crash_loop_is_explained_within_the_permissions_of_the_user() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = crash_loop(&sandbox).and_then(|()| restricted_user(&sandbox)).and_then(|()| bad_input(&sandbox))
    {
        panic!("{error:?}\n{}", sandbox.log_tail());
    }
}

pub(super) fn why(sandbox: &Sandbox, args: &[&str]) -> Program {
    sandbox.inside([sandbox.program()]).args(["why"]).args(args).env("KUBECONFIG", sandbox.kubeconfig())
}

pub(super) fn report(sandbox: &Sandbox, args: &[&str]) -> Result<Value> {
    let output = why(sandbox, args).args(["-o", "json"]).output()?;
    serde_json::from_str(&output.stdout).with_context(|| output.all())
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn causes(item: &Value) -> Vec<&str> {
    items(&item["findings"]).filter_map(|finding| finding["cause"].as_str()).collect()
}

pub(super) fn apply(sandbox: &Sandbox, object: &Value) -> Result<()> {
    sandbox.kubectl(["apply", "-f", "-"]).input(object.to_string()).run().map(drop)
}

fn expect(sandbox: &Sandbox, args: &[&str], code: i32, parts: &[&str]) -> Result<String> {
    let output = why(sandbox, args).output()?;
    let text = output.all();
    ensure!(output.code == code && parts.iter().all(|part| text.contains(part)), "{args:?}: {}\n{text}", output.code);
    Ok(text)
}

fn crash_loop(sandbox: &Sandbox) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    expect(sandbox, &[], 0, &["Nothing is unhealthy in the cluster."])?;
    expect(sandbox, &["no", sandbox.node_name()], 0, &["is healthy."])?;
    let create = "create deployment web --replicas=2 --image=localhost/testbox:v1 -- /testbox cat /no-config";
    sandbox.kubectl(create.split(' ')).run()?;
    let parts = ["[CrashLoop]", "deployment/web → replicaset/web-", "(and 1 more)", "exit code 1", "| testbox: "];
    eventually("the crash loop is explained", TIMEOUT, || expect(sandbox, &["deploy/web"], 3, &parts))?;
    expect(sandbox, &["-n", "kube-system"], 0, &["Nothing is unhealthy in namespace kube-system."]).map(drop)
}

fn restricted_user(sandbox: &Sandbox) -> Result<()> {
    let kubectl = |line: &str| sandbox.kubectl(line.split(' ')).run();
    kubectl("create serviceaccount dev")?;
    kubectl("create role deployments --verb=get,list --resource=deployments,replicasets,events")?;
    kubectl("create role pods --verb=get,list --resource=pods")?;
    kubectl("create rolebinding deployments --role=deployments --serviceaccount=default:dev")?;
    let mut config: Value = serde_json::from_str(&kubectl("config view --raw -o json")?)?;
    config["users"][0]["user"] = json!({"token": kubectl("create token dev")?.trim()});
    let file = sandbox.dir().join("dev.conf");
    std::fs::write(&file, config.to_string())?;
    let flag = format!("--kubeconfig={}", file.display());
    expect(sandbox, &[&flag, "deploy/web"], 4, &["cannot read pods in namespace default: forbidden"])?;
    expect(sandbox, &[&flag], 4, &["what could be read", "with -n"])?;
    expect(sandbox, &[&flag, "service/kubernetes"], 1, &["forbidden"])?;
    kubectl("create rolebinding pods --role=pods --serviceaccount=default:dev")?;
    let parts = ["[CrashLoop]", "pods/log in namespace default: forbidden"];
    let text = eventually("the user sees the cause", TIMEOUT, || expect(sandbox, &[&flag, "deploy/web"], 3, &parts))?;
    ensure!(!text.contains("no-config"), "{text}");
    let pod = kubectl("get pods -o jsonpath={.items[0].metadata.name}")?;
    let sockets = format!("/api/v1/namespaces/default/pods/{pod}/log?sockets=true");
    let sockets = || sandbox.kubectl([&flag, "get", "--raw", &sockets]);
    ensure!(sockets().fail()?.contains("pods/log"));
    kubectl("create rolebinding view --clusterrole=view --serviceaccount=default:dev")?;
    ensure!(sockets().run()?.contains(r#""tcp":[]"#));
    expect(sandbox, &[&flag], 3, &["[CrashLoop]", "1 object is unhealthy in namespace default."])?;
    expect(sandbox, &[&flag, "-A"], 4, &["what could be read of the cluster", "with -n"])?;
    Ok(())
}

fn bad_input(sandbox: &Sandbox) -> Result<()> {
    expect(sandbox, &["deplyment/web"], 1, &["did you mean deployment?"])?;
    expect(sandbox, &["deployment/gone"], 1, &["deployments \"gone\" not found in namespace \"default\""])?;
    expect(sandbox, &["pods"], 1, &["write pods/NAME"])?;
    expect(sandbox, &["-A", "deployment/web"], 1, &["with -n"])?;
    expect(sandbox, &["-n", "gone"], 1, &["namespaces \"gone\" not found"])?;
    for query in ["color=red", "name=web", "resource=pods&name=web", "namespace=a%2Fb"] {
        let output = sandbox.kubectl(["get", "--raw", &format!("/corten/v1/why?{query}")]).fail()?;
        ensure!(output.contains("BadRequest"), "{query}: {output}");
    }
    Ok(())
}
