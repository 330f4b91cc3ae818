//! Every server serves the same custom resources.

use corten_e2e::cluster::{TIMEOUT, apply, kubectl};
use corten_e2e::servers::leader;
use corten_testkit::Sandbox;
use serde_json::json;

use super::{assert_mentions, check, create_namespace};

const WIDGETS: &str = "/apis/example.com/v1/namespaces/demo/widgets";

#[test]
fn definitions_are_served_changed_and_removed_on_all_servers() {
    check(3, |lan| {
        lan.start_servers(3, &[])?;
        create_namespace(lan.server())?;
        let first = leader(&lan.hosts)?;
        let [leading, second, third] = [0, 1, 2].map(|distance| &lan.hosts[(first + distance) % 3]);
        let raw = |server: &Sandbox, path: &str| server.kubectl(["get", "--raw", path]);
        let create = |server: &Sandbox, replicas: u32| {
            let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget",
                "metadata": {"generateName": "widget-"}, "spec": {"replicas": replicas}});
            server.kubectl(["create", "--raw", WIDGETS, "-f", "-"]).input(widget.to_string())
        };

        // No retries: what one server has confirmed holds for the next request to any other.
        apply(second, "extensions/widgets.yaml")?;
        kubectl(second, &["wait", "--for=condition=Established", "crd/widgets.example.com"])?;
        for server in [third, leading, second] {
            create(server, 10).run()?;
            assert_mentions(&raw(server, "/apis/example.com/v1").run()?, &["widgets/scale"]);
            assert_mentions(&raw(server, "/openapi/v3/apis/example.com/v1").run()?, &["Number of copies."]);
        }

        // The schema changes while the leader is down, and it catches up.
        leading.kill()?;
        leader(&lan.hosts)?;
        let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/replicas/maximum";
        let patch = json!([{"op": "add", "path": path, "value": 5}]).to_string();
        kubectl(third, &["patch", "crd/widgets.example.com", "--type=json", "-p", &patch])?;
        leading.resume()?;
        for server in [leading, second, third] {
            assert_mentions(&create(server, 6).fail()?, &["should be less than or equal to 5"]);
            assert_eq!(kubectl(server, &["get", "widgets", "-oname"])?.lines().count(), 3);
        }

        kubectl(leading, &["delete", "crd/widgets.example.com", &format!("--timeout={TIMEOUT:?}")])?;
        for server in [second, third, leading] {
            assert_mentions(&raw(server, WIDGETS).fail()?, &["NotFound"]);
        }
        Ok(())
    });
}
