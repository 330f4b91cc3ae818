//! Helm, with a chart that has CRDs, and admission and conversion webhooks in a pod.

use std::path::Path;

use corten_e2e::cluster::manifest;
use corten_testkit::{Program, Sandbox};
use serde_json::{Value, json};

use super::{TIMEOUT, check, import, run, wait_for};

#[test]
fn chart_with_crds_and_webhooks_is_installed_upgraded_and_removed() {
    let Some(program) = Sandbox::tool("CORTEN_HELM") else { return };
    let Some(image) = Sandbox::tool("CORTEN_KOPF_IMAGE") else { return };
    check(|sandbox| {
        import(sandbox, &image)?;
        let helm = |args: &[&str]| helm(sandbox, &program, args);
        let chart = manifest("extensions/chart");
        let only_ready_pods = "get endpointslices -ojsonpath={..conditions.ready}";

        helm(&["install", "gadgets"]).args([&chart]).run()?;
        wait_for(sandbox, only_ready_pods, "true")?;
        assert_eq!(run(sandbox, "get profile default -ojsonpath={.maxSize}")?, "10");
        create(sandbox, "v1", "old", &json!({})).run()?;
        assert_eq!(run(sandbox, "get gadget old -ojsonpath={.spec}")?, r#"{"size":10}"#);
        let denial = create(sandbox, "v1", "large", &json!({"size": 15})).fail()?;
        assert!(denial.contains(r#""validating.example.com" denied the request: the maximum size is 10"#), "{denial}");

        helm(&["upgrade", "gadgets", "--set=maxSize=20,v2=true"]).args([&chart]).run()?;
        wait_for(sandbox, only_ready_pods, "true")?;
        assert_eq!(run(sandbox, "get profile default -ojsonpath={.maxSize}")?, "20");
        // The admission webhooks are registered only for v1, so these are converted for them.
        create(sandbox, "v2", "large", &json!({"length": 15})).run()?;
        create(sandbox, "v2", "new", &json!({})).run()?;
        let denial = create(sandbox, "v2", "huge", &json!({"length": 25})).fail()?;
        assert!(denial.contains("the maximum size is 20"), "{denial}");
        assert_eq!(run(sandbox, "get gadgets.v1.example.com -ojsonpath={..spec.size}")?, "15 20 10");
        assert_eq!(run(sandbox, "get gadgets.v2.example.com -ojsonpath={..spec.length}")?, "15 20 10");
        assert_eq!(run(sandbox, "get crd gadgets.example.com -ojsonpath={.status.storedVersions}")?, r#"["v1","v2"]"#);

        // Helm removes the webhook's pod before the CRD, so no remaining object may need conversion.
        run(sandbox, "delete gadget old")?;
        helm(&["uninstall", "gadgets"]).run()?;
        wait_for(
            sandbox,
            "get pods,profiles,mutatingwebhookconfigurations,validatingwebhookconfigurations -oname",
            "",
        )?;
        // Helm keeps the definitions of the directory crds.
        wait_for(sandbox, "get crds -ojsonpath={..spec.names.kind}", "Profile")
    });
}

#[test]
fn chart_replaces_the_built_in_metrics_api_until_it_is_removed() {
    let Some(program) = Sandbox::tool("CORTEN_HELM") else { return };
    check(|sandbox| {
        let backend = "get apiservice v1beta1.metrics.k8s.io -ojsonpath={.spec.service.name},{..conditions[0].reason}";
        wait_for(sandbox, backend, ",Local")?;
        helm(sandbox, &program, &["install", "metrics"]).args([manifest("extensions/metrics-chart")]).run()?;
        wait_for(sandbox, backend, "metrics-server,ServiceNotFound")?;
        helm(sandbox, &program, &["uninstall", "metrics"]).run()?;
        wait_for(sandbox, backend, ",Local")?;
        run(sandbox, "get --raw /apis/metrics.k8s.io/v1beta1/nodes").map(drop)
    });
}

fn helm(sandbox: &Sandbox, program: &Path, args: &[&str]) -> Program {
    let helm = sandbox.inside([program]).args(args).args(["--namespace=demo", "--wait", "--timeout=80s"]);
    helm.env("KUBECONFIG", sandbox.kubeconfig()).env("HOME", sandbox.dir()).env("NO_PROXY", "*").timeout(TIMEOUT)
}

fn create(sandbox: &Sandbox, version: &str, name: &str, spec: &Value) -> Program {
    let gadget = json!({"apiVersion": format!("example.com/{version}"), "kind": "Gadget", "metadata": {"name": name}, "spec": spec});
    sandbox.kubectl(["-n", "demo", "create", "-f", "-"]).input(gadget.to_string())
}
