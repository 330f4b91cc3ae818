//! Traefik as a pod, configured by its custom resources.

use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{create_pod, manifest};
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

use super::{TIMEOUT, check, run};

/// Traefik starts only when it can list all of these.
const KINDS: [&str; 10] = [
    "IngressRoute",
    "IngressRouteTCP",
    "IngressRouteUDP",
    "Middleware",
    "MiddlewareTCP",
    "ServersTransport",
    "ServersTransportTCP",
    "TLSOption",
    "TLSStore",
    "TraefikService",
];

#[test]
fn ingress_route_and_middleware_route_requests() {
    let Some(program) = Sandbox::tool("CORTEN_TRAEFIK") else { return };
    check(|sandbox| {
        sandbox.import("v1")?;
        let definitions = json!({"apiVersion": "v1", "kind": "List", "items": KINDS.map(definition)});
        sandbox.kubectl(["create", "-f", "-"]).input(definitions.to_string()).run()?;
        run(sandbox, "wait --for=condition=Established crd --all")?;
        let objects = fs::read_to_string(manifest("extensions/traefik.yaml"))?
            .replace("TRAEFIK_PATH", &program.to_string_lossy());
        sandbox.kubectl(["-n", "demo", "apply", "-f", "-"]).input(objects).run()?;
        let containers = json!([{"name": "main", "image": "localhost/testbox:v1"}]);
        create_pod(sandbox, "backend", &json!({"containers": containers}))?;
        run(sandbox, "label pod backend app=backend")?;
        run(sandbox, "expose pod backend --port=8080")?;

        // The backend serves only /hostname, so the Middleware has removed the prefix.
        expect(sandbox, "/shop/hostname", "backend\n200")?;
        run(sandbox, r#"patch middleware strip --type=merge -p {"spec":{"stripPrefix":{"prefixes":["/store"]}}}"#)?;
        expect(sandbox, "/store/hostname", "backend\n200")?;
        run(sandbox, "delete ingressroute shop")?;
        expect(sandbox, "/store/hostname", "404 page not found\n404")
    });
}

/// Returns a definition that accepts any fields.
fn definition(kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.traefik.io")},
        "spec": {
            "group": "traefik.io",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1alpha1", "served": true, "storage": true, "schema": schema}],
        },
    })
}

/// Waits until Traefik's Service returns this body, followed by the status.
fn expect(sandbox: &Sandbox, path: &str, expected: &str) -> Result<()> {
    let url = format!("http://{}{path}", run(sandbox, "get service traefik -ojsonpath={.spec.clusterIP}")?);
    eventually(&format!("{path} returns {expected:?}"), TIMEOUT, || {
        let response = sandbox.inside(["curl", "-sS", "-m2", "--noproxy", "*", "-w", "%{http_code}", &url]).run()?;
        ensure!(response == expected, "{response:?}");
        Ok(())
    })
}
