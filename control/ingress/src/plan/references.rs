//! Resolves references to Services and Secrets, and adds what they hold to the table.

use std::sync::Arc;

use corten_client::Key;
use corten_oidc::Remote;
use corten_routes::{Backend, Protocol, Route};
use ring::hmac;
use serde_json::Value;

use super::{Planner, Problem, Problems, endpoints, problem};
use crate::annotations::PasswordSource;
use crate::inputs::{AUTH_NAMESPACES_ANNOTATION, BACKEND_NAMESPACES_ANNOTATION, Port, Service};
use crate::metadata::Kind;
use crate::object::{Fields, Object};
use crate::secret::{CONFIG_MAP_PREFIX, Secret};
use crate::size::encoded_length;
use corten_api::names::is_object_name;

/// The Secrets that the routes of one namespace may name. Each is read, also if it does not exist.
const MAX_NAMESPACE_SECRETS: usize = 4096;
/// The encoded size of an entry without its content.
const ENTRY_BYTES: usize = 512;
const ENDPOINT_BYTES: usize = 24;

impl<'a> Planner<'a> {
    /// Returns `None` if it does not exist.
    pub(super) fn secret(&mut self, key: &Key) -> Result<Option<&'a Arc<Secret>>, String> {
        let known = self.inputs.cluster.secrets.get(key);
        let name = key.name.strip_prefix(CONFIG_MAP_PREFIX).unwrap_or(&key.name);
        if is_object_name(&key.namespace) && is_object_name(name) && !self.plan.used_secrets.contains(key) {
            let count = self.secret_counts.entry(key.namespace.clone()).or_default();
            if *count == MAX_NAMESPACE_SECRETS {
                return Err(format!(
                    "routes name more than {MAX_NAMESPACE_SECRETS} Secrets of its namespace; remove some"
                ));
            }
            *count += 1;
            self.plan.used_secrets.insert(key.clone());
            self.plan.unknown_secrets.extend(known.is_none().then(|| key.clone()));
        }
        Ok(known.and_then(Option::as_ref))
    }

    pub(super) fn service(&mut self, key: &Key) -> Option<&'a Service> {
        self.plan.used_services.insert(key.clone());
        self.inputs.cluster.services.get(key)
    }

    /// Resolves the name or number of a Service's port.
    pub(super) fn port(&mut self, object: &Object, key: &Key, port: &Value) -> Result<(Key, &'a Port), Problem> {
        let missing = |why: &str| problem("BackendNotFound", format!("Service {key} {why}"));
        let find =
            |service: &'a Service, port: &Value| service.ports.iter().find(|it| *port == it.number || *port == it.name);
        let service = self.service(key).ok_or_else(|| missing("does not exist"))?;
        let Some(name) = &service.external_name else {
            return Ok((key.clone(), find(service, port).ok_or_else(|| missing(&format!("has no TCP port {port}")))?));
        };
        let target = service_of(name).filter(|_| object.kind == Kind::Ingress).ok_or_else(|| {
            missing("is of type ExternalName, which an Ingress can use only for a Service; give it an EndpointSlice instead")
        })?;
        let indirect = |why: &str| missing(&format!("names Service {target}, which {why}"));
        let found = self.consenting(object, &target, BACKEND_NAMESPACES_ANNOTATION).map_err(|why| indirect(&why))?;
        let port = find(service, port).map_or_else(|| port.clone(), |port| port.number.into());
        let found = find(found.ok_or_else(|| indirect("does not exist"))?, &port);
        Ok((target.clone(), found.ok_or_else(|| indirect(&format!("has no TCP port {port}")))?))
    }

    /// Returns a Service, unless it is in another namespace and has not consented.
    fn consenting(&mut self, object: &Object, key: &Key, annotation: &str) -> Result<Option<&'a Service>, String> {
        let (service, namespace) = (self.service(key), object.namespace());
        if self.is_granted(object, key, "Service") || service.is_some_and(|it| it.admits(annotation, namespace)) {
            return Ok(service);
        }
        Err(format!("needs the annotation {annotation}={namespace}, or a ReferenceGrant"))
    }

    /// Adds the endpoints of a Service's port to the table.
    pub(super) fn backend(&mut self, object: &Object, key: &Key, port: &Value) -> Result<Backend, Problem> {
        let (ref key, port) = self.port(object, key, port)?;
        let missing = |why: &str| problem("BackendNotFound", format!("Service {key} {why}"));
        let name = format!("{key}:{}", port.number);
        if !self.plan.table.endpoints.contains_key(&*name) {
            let endpoints = endpoints::usable(&self.inputs.cluster, key, &port.name);
            let compose = endpoints::compose_service(&self.inputs.cluster, key, &port.name);
            self.charge(key, ENDPOINT_BYTES * endpoints.len() + compose.as_ref().map_or(0, encoded_length))
                .map_err(|why| missing(&format!("is left out: {why}")))?;
            self.plan.table.compose.extend(compose.map(|compose| (name.as_str().into(), Arc::new(compose))));
            self.plan.table.endpoints.insert(name.as_str().into(), Arc::new(endpoints));
        }
        let mut protocol = object.options().protocol.unwrap_or(Protocol {
            http2: object.kind == Kind::GRPCRoute || matches!(&*port.app_protocol, "kubernetes.io/h2c" | "grpc"),
            tls: matches!(&*port.app_protocol, "kubernetes.io/wss" | "https"),
        });
        let tls =
            self.backend_tls(object, key, port, &mut protocol).map_err(|why| missing(&format!("needs TLS: {why}")))?;
        Ok(Backend { service: Some(name), weight: 1, protocol, tls, ..Backend::default() })
    }

    /// Resolves a reference of Gateway API to a core kind. Another namespace must have granted it.
    pub(super) fn granted(
        &self,
        from: &Object,
        reference: &Value,
        kind: &str,
        wrong_kind: &'static str,
    ) -> Result<Key, Problem> {
        let key = Key::new(reference.text_or("namespace", from.namespace()), reference.text("name"));
        if !reference.text("group").is_empty() || reference.text_or("kind", kind) != kind {
            return Err(problem(wrong_kind, format!("{key} must be a {kind}")));
        }
        if self.is_granted(from, &key, kind) {
            return Ok(key);
        }
        Err(problem("RefNotPermitted", format!("{kind} {key} needs a ReferenceGrant in its namespace")))
    }

    fn is_granted(&self, from: &Object, key: &Key, kind: &str) -> bool {
        let is_source = |it: &Value| {
            let source = from.kind.resource();
            it["group"] == source.group && it["namespace"] == from.namespace() && it["kind"] == source.kind
        };
        let is_target =
            |it: &Value| it.text("group").is_empty() && it["kind"] == kind && it.text_or("name", &key.name) == key.name;
        let mut grants = self.inputs.in_namespace(Kind::ReferenceGrant, &key.namespace);
        key.namespace == from.namespace()
            || grants.any(|it| it.spec.list("from").iter().any(is_source) && it.spec.list("to").iter().any(is_target))
    }

    /// Accounts for a new entry of the table.
    pub(super) fn charge(&mut self, key: &Key, bytes: usize) -> Result<(), String> {
        let used = self.reference_bytes.entry(key.namespace.clone()).or_default();
        *used += ENTRY_BYTES + bytes;
        let share = self.sites.share;
        if *used > share.0 {
            return Err(format!("routes use more than {share} of its namespace's Secrets and endpoints; remove some"));
        }
        Ok(())
    }

    /// Returns the options of an object's annotations with their references resolved, or why it must not be served.
    pub(super) fn route(&mut self, object: &Object, warnings: &mut Problems) -> Result<Arc<Route>, String> {
        let options = object.options();
        if !options.ignored.is_empty() {
            let message =
                format!("these annotations are not supported and have no effect: {}", options.ignored.join(", "));
            warnings.insert(problem("AnnotationIgnored", message));
        }
        if !options.errors.is_empty() {
            return Err(options.errors.join("; "));
        }
        let mut route = Arc::clone(&options.route);
        if route.access.user_checks() > 0 {
            let access = &mut Arc::make_mut(&mut route).access;
            if let Some(required) = &mut access.authentication {
                let key = Key::new(object.namespace(), &required.provider);
                let added = self.provider(object, &key, required.has_sessions);
                added.map_err(|why| format!("cannot use the identity provider in Secret {key}: {why}"))?;
                required.provider = key.to_string();
                warnings.extend(self.inputs.provider_errors.get(&*required.provider).map(|why| {
                    problem("ProviderUnavailable", format!("cannot use the identity provider in Secret {key}: {why}"))
                }));
            }
            if let Some((required, source)) = access.basic.as_mut().zip(options.passwords.as_ref()) {
                required.passwords = self.passwords(object, source, warnings)?;
            }
            let mut services = access.forward.iter_mut().map(|it| &mut it.service).filter(|it| !it.url.is_empty());
            services.try_for_each(|service| self.locate(service, object))?;
        }
        Ok(route)
    }

    /// Returns the key of the users in the table.
    fn passwords(
        &mut self,
        object: &Object,
        source: &PasswordSource,
        warnings: &mut Problems,
    ) -> Result<String, String> {
        let key = Key::new(object.namespace(), &source.secret);
        let unusable = |why| format!("cannot use the passwords in Secret {key}: {why}");
        let secret = self.secret(&key).and_then(|secret| secret.ok_or("it does not exist".to_owned()));
        let (passwords, unsupported) = secret.and_then(|secret| secret.passwords(source.is_map)).map_err(unusable)?;
        if !unsupported.is_empty() {
            let users = unsupported.join(", ");
            let message = format!("these users of Secret {key} need a new hash from `htpasswd -B`: {users:.300}");
            warnings.insert(problem("UnsupportedPassword", message));
        }
        let name = format!("{key}{}", if source.is_map { "/map" } else { "" });
        if !self.plan.table.passwords.contains_key(&*name) {
            self.charge(&key, encoded_length(&passwords)).map_err(unusable)?;
            self.plan.table.passwords.insert(name.as_str().into(), Arc::new(passwords));
        }
        Ok(name)
    }

    fn provider(&mut self, object: &Object, key: &Key, has_sessions: bool) -> Result<(), String> {
        let mut provider = self.secret(key)?.ok_or("it does not exist")?.provider(has_sessions)?;
        // A change of any of these ends all sessions.
        let client = &provider.registration;
        let context =
            ("ingress session", key.to_string(), &provider.issuer.url, &client.client_id, &client.client_secret);
        let context = serde_json::to_vec(&(context, provider.session_seconds)).map_err(|error| error.to_string())?;
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.config.cluster_secret.as_bytes()), &context);
        provider.session_key.copy_from_slice(derived.as_ref());
        self.locate(&mut provider.issuer, object)?;
        if !self.plan.table.providers.contains_key(&*key.to_string()) {
            self.charge(key, encoded_length(&provider))?;
        }
        self.plan.table.providers.insert(key.to_string().into(), Arc::new(provider));
        Ok(())
    }

    /// Sets the address of a URL that names a Service. The proxy reaches no other address inside the cluster. Network
    /// policies cannot tell on whose behalf it connects, so a Service of another namespace must have consented.
    fn locate(&mut self, remote: &mut Remote, object: &Object) -> Result<(), String> {
        let url = url::Url::parse(&remote.url).map_err(|error| error.to_string())?;
        let Some(key) = self.named_service(&url, object.namespace()) else { return Ok(()) };
        let service =
            self.consenting(object, &key, AUTH_NAMESPACES_ANNOTATION).map_err(|why| format!("Service {key} {why}"))?;
        let address = service.and_then(|service| service.cluster_ip);
        remote.address = Some(address.ok_or_else(|| format!("Service {key} does not exist or has no cluster IP"))?);
        Ok(())
    }

    /// Returns the Service whose name or cluster IP is the host of a URL.
    fn named_service(&self, url: &url::Url, namespace: &str) -> Option<Key> {
        let address = match url.host()? {
            url::Host::Ipv4(address) => address.into(),
            url::Host::Ipv6(address) => address.to_canonical(),
            url::Host::Domain(host) => {
                let name = host.trim_end_matches('.').trim_end_matches(".cluster.local");
                return if name.contains('.') { service_of(host) } else { Some(Key::new(namespace, name)) };
            }
        };
        let mut services = self.inputs.cluster.services.iter();
        services.find(|(_, service)| service.cluster_ip == Some(address)).map(|(key, _)| key.clone())
    }
}

/// Returns the Service that has a DNS name.
fn service_of(host: &str) -> Option<Key> {
    let (name, namespace) =
        host.trim_end_matches('.').trim_end_matches(".cluster.local").strip_suffix(".svc")?.split_once('.')?;
    (!namespace.contains('.')).then(|| Key::new(namespace, name))
}

/// Returns the options of a route that is not served.
pub(super) fn refused(object: &Object) -> Arc<Route> {
    Arc::new(Route { name: object.options().route.name.clone(), ..Route::default() })
}
