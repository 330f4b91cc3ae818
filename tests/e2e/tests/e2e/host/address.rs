//! A node whose address changes while it runs.

use corten_testkit::eventually;
use serde_json::json;

use super::{TIMEOUT, assert_contains, check, ip, start_pod, wait_for};

#[test]
fn the_cluster_follows_a_new_address_without_restarting_containers() {
    check(|sandbox| {
        let registries = sandbox.dir().join("registries.yaml");
        std::fs::write(&registries, "")?;
        sandbox.up().args(["--detach", "--max-pods=17", "--private-registry"]).args([&registries]).run()?;
        std::fs::write(&registries, "an unfinished edit: [")?;
        start_pod(sandbox, "web", json!({}), json!({}))?;
        start_pod(sandbox, "host", json!({"hostNetwork": true}), json!({"args": ["serve"]}))?;
        sandbox.kubectl(["expose", "pod/web", "--type=LoadBalancer", "--port=80", "--target-port=8080"]).run()?;
        let pid = sandbox.pid()?;
        let transition = ".status.conditions[?(@.type=='Ready')].lastTransitionTime";
        let ready_since = sandbox.kubectl(["get", "node/node-1", &format!("-ojsonpath={{{transition}}}")]).run()?;
        for (old, new) in [(sandbox.address(), "172.30.0.2"), ("172.30.0.2", "172.30.1.3")] {
            ip(sandbox, &format!("addr del {old}/24 dev eth0"))?;
            ip(sandbox, &format!("addr add {new}/24 dev eth0"))?;
            wait_for(sandbox, "node/node-1", ".status.addresses[?(@.type=='InternalIP')].address", new)?;
            wait_for(sandbox, "endpointslice/kubernetes", ".endpoints[*].addresses[*]", new)?;
            wait_for(sandbox, "service/web", ".status.loadBalancer.ingress[*].ip", new)?;
            wait_for(sandbox, "pod/web", ".status.hostIPs[*].ip", new)?;
            wait_for(sandbox, "pod/host", ".status.podIPs[*].ip", new)?;
            assert_contains(&std::fs::read_to_string(sandbox.kubeconfig())?, &format!("https://{new}:6443"));
            eventually("the load balancer responds", TIMEOUT, || {
                sandbox.testbox(["get", &format!("http://{new}/")]).run()
            })?;
            sandbox.kubectl(["exec", "web", "--", "/testbox", "get", "http://web.default/"]).run()?;
        }
        assert_eq!(sandbox.pid()?, pid);
        wait_for(sandbox, "node/node-1", transition, &ready_since)?;
        wait_for(sandbox, "node/node-1", ".status.capacity.pods", "17")?;
        wait_for(sandbox, "pods", ".items[*].status.containerStatuses[0].restartCount", "0 0")
    });
}
