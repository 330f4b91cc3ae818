//! The extension `x-corten-ingress`: a host name with a certificate, served by the built-in proxy.

use std::collections::BTreeMap;

use corten_api::well_known::INGRESS_CLASS;
use serde_json::{Value, json};

use super::ports::Ports;
use super::{Service, Translator, names};
use crate::object::Kind;

pub(crate) const KEY: &str = "x-corten-ingress";
pub(crate) const ACME_ANNOTATION: &str = "ingress.corten.dev/acme";
const HTTP_PORT: u16 = 80;

/// Returns the name of the Secret with the certificate of a workload.
pub(crate) fn secret_name(id: &str) -> String {
    format!("{id}-tls")
}

impl Translator<'_> {
    /// Returns the Ingress of a service, its Service, and the policy that admits the proxy.
    pub(super) fn ingress(&mut self, service: &Service<'_>, ports: &mut Ports) -> anyhow::Result<Vec<Value>> {
        let Some(text) = service.node.text(KEY).filter(|text| !text.is_empty()) else { return Ok(Vec::new()) };
        let (is_tls, host, port) = parse(text).ok_or_else(|| {
            service
                .error(KEY, &format!("`{text}` is not [http://]HOST[:CONTAINER_PORT], such as shop.example.com:8080"))
        })?;
        let first = ports.declared.iter().find(|(_, protocol)| protocol == "TCP").map(|(port, _)| *port);
        let port = port.or(first).or_else(|| self.exposed_port(service)).ok_or_else(|| {
            service.error(KEY, &format!("add the container's port, as in {host}:8080, or EXPOSE one in the Dockerfile"))
        })?;
        ports.declare(port, "TCP");
        let (name, owner) =
            (names::dns_label(&format!("{}-ingress", service.id)), format!("{KEY} of {}", service.name));
        self.reserve(format!("the host {host}"), &owner, service.node)?;
        self.reserve(format!("Service {name}"), &owner, service.node)?;
        for port in [80].into_iter().chain(is_tls.then_some(443)) {
            self.reserve(format!("host port {port}/tcp"), KEY, service.node)?;
        }
        let object =
            |kind, spec: Value| self.object(kind, &name, Some(service), BTreeMap::new(), json!({"spec": spec}));
        let path = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": port}}}});
        let rules = json!([{"host": host, "http": {"paths": [path]}}]);
        let mut ingress = object(Kind::Ingress, json!({"ingressClassName": INGRESS_CLASS, "rules": rules}));
        if is_tls {
            ingress["metadata"]["annotations"][ACME_ANNOTATION] = json!("true");
            ingress["spec"]["tls"] = json!([{"hosts": [host], "secretName": secret_name(&service.id)}]);
        }
        let mut objects =
            vec![object(Kind::Service, json!({"selector": service.selector(), "ports": [{"port": port}]})), ingress];
        // A service without networks is not isolated, and a policy would change that.
        if !super::network::networks(service.node).is_empty() {
            let proxy = json!({
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
                "podSelector": {"matchLabels": {"k8s-app": "corten-ingress"}},
            });
            let (selector, allowed) =
                (json!({"matchLabels": service.selector()}), json!([{"from": [proxy], "ports": [{"port": port}]}]));
            objects.push(object(
                Kind::Policy,
                json!({"podSelector": selector, "policyTypes": ["Ingress"], "ingress": allowed}),
            ));
        }
        Ok(objects)
    }

    /// Returns the only TCP port that a service's image exposes, or else port 80 if that is among them.
    fn exposed_port(&self, service: &Service<'_>) -> Option<u16> {
        let exposed = self.image_config(service).exposed_ports.into_keys();
        let ports: Vec<u16> = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
        match ports[..] {
            [port] => Some(port),
            _ => (self.target.images_pending || ports.contains(&HTTP_PORT)).then_some(HTTP_PORT),
        }
    }
}

/// Returns whether the host has TLS, its name, and the container's port.
pub(crate) fn parse(text: &str) -> Option<(bool, String, Option<u16>)> {
    let text = text.to_ascii_lowercase();
    let (scheme, rest) = text.trim_end_matches('/').split_once("://").unwrap_or(("https", &text));
    let (host, port) = match rest.split_once(':') {
        Some((host, port)) => (host, Some(port.parse().ok().filter(|port| *port > 0)?)),
        None => (rest, None),
    };
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
    (matches!(scheme, "http" | "https") && host.split('.').all(is_label))
        .then(|| (scheme == "https", host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use crate::translate::tests::convert;

    #[test]
    fn the_key_names_a_host_and_a_port() {
        for (keys, expected) in [
            ("x-corten-ingress: Shop.test, expose: [81, 82]", r#""shop.test" 81 "a-tls""#),
            ("x-corten-ingress: 'http://shop.test:82'", r#""shop.test" 82 null"#),
            ("x-corten-ingress: shop.test", "add the container's port"),
            ("x-corten-ingress: shop.test/path", "is not [http://]HOST"),
            ("x-corten-ingress: shop.test, ports: ['443:81']", "both need host port 443"),
        ] {
            let found = convert(&format!("services: {{a: {{image: i, {keys}}}}}")).map(|manifests| {
                let spec =
                    manifests.objects().find(|object| object.kind() == super::Kind::Ingress).unwrap().spec_json();
                let port = &spec["rules"][0]["http"]["paths"][0]["backend"]["service"]["port"]["number"];
                format!("{} {port} {}", spec["rules"][0]["host"], spec["tls"][0]["secretName"])
            });
            let (Ok(found) | Err(found)) = found;
            assert!(found.contains(expected), "{keys}: {found}");
        }
    }
}
