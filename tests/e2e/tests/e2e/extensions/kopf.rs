//! A kopf operator that runs as a pod, with the permissions of its ServiceAccount.

use corten_e2e::cluster::{apply, manifest};
use corten_testkit::Sandbox;
use serde_json::json;

use super::{check, import, run, wait_for};

const HANDLED: &str = "{\"spec\":{\"color\":\"red\",\"replicas\":1}}\n";

#[test]
fn operator_handles_create_update_and_delete() {
    let Some(image) = Sandbox::tool("CORTEN_KOPF_IMAGE") else { return };
    check(|sandbox| {
        import(sandbox, &image)?;
        let in_demo =
            |args: &[&str], file: &str| sandbox.kubectl(["-n", "demo"]).args(args).args([manifest(file)]).run();
        in_demo(&["create", "configmap", "handlers", "--from-file"], "extensions/kopf/handlers.py")?;
        in_demo(&["apply", "-f"], "extensions/kopf/operator.yaml")?;
        apply(sandbox, "extensions/widgets.yaml")?;
        run(sandbox, "wait --for=condition=Established crd/widgets.example.com")?;

        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"color": "red"}});
        sandbox.kubectl(["-n", "demo", "create", "-f", "-"]).input(widget.to_string()).run()?;
        wait_for(sandbox, "get widget a -ojsonpath={.status.handled}", "create red")?;
        assert_eq!(run(sandbox, "get configmap a -ojsonpath={.data.color},{..ownerReferences[0].kind}")?, "red,Widget");
        // kopf records the handled state after the status.
        wait_for(sandbox, r"get widget a -ojsonpath={..kopf\.zalando\.org/last-handled-configuration}", HANDLED)?;

        run(sandbox, r#"patch widget a --type=merge -p {"spec":{"color":"blue"}}"#)?;
        wait_for(sandbox, "get widget a -ojsonpath={.status.handled}", "update blue")?;
        assert_eq!(run(sandbox, "get configmap a -ojsonpath={.data.color}")?, "blue");

        // The finalizer holds the object while the operator is stopped.
        run(sandbox, "scale deployment/operator --replicas=0")?;
        wait_for(sandbox, "get pods -oname", "")?;
        run(sandbox, "delete widget a --wait=false")?;
        assert!(run(sandbox, "get widget a -ojsonpath={.metadata.finalizers}")?.contains("kopf.zalando.org"));
        run(sandbox, "scale deployment/operator --replicas=1")?;
        wait_for(sandbox, "get widgets -oname", "")?;
        run(sandbox, "get configmap a-deleted")?;
        // The garbage collector follows the owner reference to a kind that was added after its start.
        wait_for(sandbox, "get configmap a --ignore-not-found -oname", "")
    });
}
