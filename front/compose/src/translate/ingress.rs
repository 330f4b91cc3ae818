//! The objects with which the built-in proxy serves the routes of a service.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::well_known::INGRESS_CLASS;
use serde_json::{Value, json};

use super::ports::Ports;
use super::routes::{KEY, Route};
use super::{Service, Translator, names};
use crate::object::Kind;

pub(crate) const ACME_ANNOTATION: &str = "ingress.corten.dev/acme";
pub(crate) const REDIRECT_ANNOTATION: &str = "ingress.corten.dev/permanent-redirect";
const HTTP_PORT: u16 = 80;

impl Translator<'_> {
    /// Returns the Ingresses of a service, their Service, and the policy that admits the proxy.
    pub(super) fn ingress(&mut self, service: &Service<'_>, ports: &mut Ports) -> anyhow::Result<Vec<Value>> {
        let routes = Vec::from_iter(self.manifests.routes.iter().filter(|it| it.service == service.name).cloned());
        let (redirects, proxied): (Vec<&Route>, Vec<&Route>) = routes.iter().partition(|it| it.redirect.is_some());
        let Some(first) = proxied.first() else {
            return if routes.is_empty() {
                Ok(Vec::new())
            } else {
                Err(service.error(KEY, "all of its names redirect"))
            };
        };
        let declared = ports.declared.iter().find(|(_, protocol)| protocol == "TCP").map(|(port, _)| *port);
        let default = first.address.port.or(declared).or_else(|| self.exposed_port(service)).ok_or_else(|| {
            let host = &first.address.host;
            service.error(KEY, &format!("add the container's port, as in {host}:8080, or EXPOSE one in the Dockerfile"))
        })?;
        let port_of = |route: &Route| route.address.port.unwrap_or(default);
        proxied.iter().for_each(|route| ports.declare(port_of(route), "TCP"));
        let name = names::dns_label(&format!("{}-ingress", service.id));
        self.reserve(format!("Service {name}"), &format!("{KEY} of {}", service.name), service.node)?;
        for port in [80].into_iter().chain(routes.iter().any(|route| route.address.is_tls).then_some(443)) {
            self.reserve(format!("host port {port}/tcp"), KEY, service.node)?;
        }
        let object = |kind, name: &str, spec: Value| {
            self.object(kind, name, Some(service), BTreeMap::new(), json!({"spec": spec}))
        };
        let ingress = |own_name: &str, routes: &[&Route]| {
            let rule = |route: &&Route| {
                let backend = json!({"service": {"name": name, "port": {"number": port_of(route)}}});
                let path = json!({"path": route.address.path, "pathType": "Prefix", "backend": backend});
                json!({"host": route.address.host, "http": {"paths": [path]}})
            };
            let rules: Value = routes.iter().map(rule).collect();
            let mut ingress =
                object(Kind::Ingress, own_name, json!({"ingressClassName": INGRESS_CLASS, "rules": rules}));
            let secrets: BTreeMap<_, _> =
                routes.iter().filter_map(|it| Some((&it.address.host, it.secret.as_ref()?))).collect();
            if !secrets.is_empty() {
                ingress["metadata"]["annotations"][ACME_ANNOTATION] = json!("true");
                ingress["spec"]["tls"] =
                    secrets.iter().map(|(host, secret)| json!({"hosts": [host], "secretName": secret})).collect();
            }
            ingress
        };
        let numbers: BTreeSet<u16> = proxied.iter().map(|route| port_of(route)).collect();
        let listed = |port: &u16| json!({"name": (numbers.len() > 1).then(|| format!("tcp-{port}")), "port": port});
        let spec = json!({"selector": service.selector(), "ports": Value::from_iter(numbers.iter().map(listed))});
        let mut objects = vec![object(Kind::Service, &name, spec), ingress(&name, &proxied)];
        for route in redirects {
            let hash = names::hash(route.address.name().as_bytes());
            let mut object = ingress(&names::dns_label(&format!("{}-redirect-{hash}", service.id)), &[route]);
            let annotations = &mut object["metadata"]["annotations"];
            annotations[REDIRECT_ANNOTATION] = json!(route.redirect.as_ref().map(|url| format!("{url}$request_uri")));
            // Unlike 301, it keeps the method and the body.
            annotations[format!("{REDIRECT_ANNOTATION}-code")] = json!("308");
            objects.push(object);
        }
        // A service without networks is not isolated, and a policy would change that.
        if !super::network::networks(service.node).is_empty() {
            let proxy = json!({
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
                "podSelector": {"matchLabels": {"k8s-app": "corten-ingress"}},
            });
            let open: Value = numbers.iter().map(|port| json!({"port": port})).collect();
            let (selector, allowed) =
                (json!({"matchLabels": service.selector()}), json!([{"from": [proxy], "ports": open}]));
            let spec = json!({"podSelector": selector, "policyTypes": ["Ingress"], "ingress": allowed});
            objects.push(object(Kind::Policy, &name, spec));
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

#[cfg(test)]
mod tests {
    use crate::translate::tests::convert;

    #[test]
    fn the_key_names_a_host_and_a_port() {
        for (keys, expected) in [
            ("x-corten-ingress: Shop.test, expose: [81, 82]", r#""shop.test" 81 "a-tls""#),
            ("x-corten-ingress: 'http://shop.test:82'", r#""shop.test" 82 null"#),
            ("x-corten-ingress: shop.test", "add the container's port"),
            ("x-corten-ingress: ['a.test:81', b.test]", r#""a.test" 81 "a-tls""#),
            ("x-corten-ingress: 'shop.test/a b'", "is not [http://]HOST"),
            ("x-corten-ingress: [{host: a.test, redirect: b.test}]", "all of its names redirect"),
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
