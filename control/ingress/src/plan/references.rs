//! Resolves references to Services and Secrets, and adds what they hold to the table.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use corten_client::Key;
use corten_oidc::Remote;
use corten_routes::{Backend, Protocol, Route};
use ring::hmac;
use serde_json::Value;

use super::{Order, Planner, Problem, Problems, hosts, problem};
use crate::inputs::{AUTH_NAMESPACES_ANNOTATION, Service};
use crate::object::{Fields, Kind, Object};
use crate::secret::{Secret, Tls};

/// The share of the table that the certificates, identity providers and endpoints of one namespace may fill.
const MAX_NAMESPACE_BYTES: usize = 16 << 20;
/// The Secrets that the routes of one namespace may name. Each is read, also if it does not exist.
const MAX_NAMESPACE_SECRETS: usize = 4096;
/// The encoded size of an entry without its content.
const ENTRY_BYTES: usize = 512;
const ENDPOINT_BYTES: usize = 24;

/// Whether a name is safe in the path of a request to the API.
pub(crate) fn is_object_name(name: &str) -> bool {
    let is_letter = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    name.len() <= 253 && name.starts_with(is_letter) && name.chars().all(|it| is_letter(it) || it == '-' || it == '.')
}

impl<'a> Planner<'a> {
    /// Returns `None` if it does not exist.
    pub(super) fn secret(&mut self, key: &Key) -> Result<Option<&'a Arc<Secret>>, String> {
        let known = self.inputs.cluster.secrets.get(key);
        if is_object_name(&key.namespace) && is_object_name(&key.name) && !self.plan.used_secrets.contains(key) {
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

    fn service(&mut self, key: &Key) -> Option<&'a Service> {
        self.plan.used_services.insert(key.clone());
        self.inputs.cluster.services.get(key)
    }

    /// Resolves the name or number of a Service's port.
    pub(super) fn backend(&mut self, object: &Object, key: &Key, port: &Value) -> Result<Backend, Problem> {
        let missing = |why: &str| problem("BackendNotFound", format!("Service {key} {why}"));
        let service = self.service(key).ok_or_else(|| missing("does not exist"))?;
        if service.is_external_name {
            return Err(missing("is of type ExternalName, which is not supported; give it an EndpointSlice instead"));
        }
        let found = service.ports.iter().find(|its| *port == its.number || *port == its.name);
        let port = found.ok_or_else(|| missing(&format!("has no TCP port {port}")))?;
        let name = format!("{key}:{}", port.number);
        if !self.plan.table.endpoints.contains_key(&*name) {
            let endpoints = self.endpoints(key, &port.name);
            self.charge(key, ENDPOINT_BYTES * endpoints.len())
                .map_err(|why| missing(&format!("is left out: {why}")))?;
            self.plan.table.endpoints.insert(name.as_str().into(), Arc::new(endpoints));
        }
        let protocol = object.options().protocol.unwrap_or(Protocol {
            http2: matches!(&*port.app_protocol, "kubernetes.io/h2c" | "grpc"),
            tls: matches!(&*port.app_protocol, "kubernetes.io/wss" | "https"),
        });
        Ok(Backend { service: Some(name), weight: 1, protocol, ..Backend::default() })
    }

    /// Terminating endpoints are used only while none is ready.
    fn endpoints(&self, service: &Key, port: &str) -> Vec<SocketAddr> {
        let slices = self.inputs.cluster.slices.get(service).into_iter().flat_map(|slices| slices.values());
        let slices = slices.filter_map(|slice| Some((&slice.endpoints, *slice.ports.get(port)?)));
        let all =
            slices.flat_map(|(all, port)| all.iter().map(move |(ip, ready)| (SocketAddr::new(*ip, port), *ready)));
        let has_ready = all.clone().any(|(_, is_ready)| is_ready);
        let usable = all.filter(|(_, is_ready)| *is_ready || !has_ready).map(|(address, _)| address);
        BTreeSet::from_iter(usable).into_iter().collect()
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
        let mut grants = self.inputs.all(Kind::ReferenceGrant).filter(|grant| grant.namespace() == key.namespace);
        key.namespace == from.namespace()
            || grants.any(|it| it.spec.list("from").iter().any(is_source) && it.spec.list("to").iter().any(is_target))
    }

    /// Accounts for a new entry of the table. Proxies refuse a table that is too large, whoever filled it.
    fn charge(&mut self, key: &Key, bytes: usize) -> Result<(), String> {
        let used = self.reference_bytes.entry(key.namespace.clone()).or_default();
        *used += ENTRY_BYTES + bytes;
        if *used > MAX_NAMESPACE_BYTES {
            let limit = MAX_NAMESPACE_BYTES >> 20;
            return Err(format!(
                "routes use more than {limit} MiB of its namespace's Secrets and endpoints; remove some"
            ));
        }
        Ok(())
    }

    /// Returns the key of a certificate in the table. One that clients will reject is served, with a warning.
    pub(super) fn certificate(
        &mut self,
        key: &Key,
        names: &[&str],
        warnings: &mut Problems,
    ) -> Result<String, Problem> {
        let invalid = |why: &str| problem("InvalidCertificateRef", format!("cannot use TLS Secret {key}: {why}"));
        let absence =
            if self.plan.orders.contains_key(key) { "it has not been issued yet" } else { "it does not exist" };
        let secret = self.secret(key).map_err(|why| invalid(&why))?.ok_or_else(|| invalid(absence))?;
        let tls = secret.tls().map_err(|why| invalid(why))?;
        if tls.not_after < self.now {
            warnings.insert(problem("CertificateExpired", format!("TLS Secret {key} expired at {}", tls.not_after)));
        }
        if let Some(name) = names.iter().find(|name| **name != hosts::ANY_HOST && !is_valid_for(tls, name)) {
            warnings.insert(problem("CertificateMismatch", format!("TLS Secret {key} is not valid for {name}")));
        }
        let name = key.to_string();
        if !self.plan.table.certificates.contains_key(&*name) {
            self.charge(key, encoded_length(&tls.certificate)).map_err(|why| invalid(&why))?;
            self.plan.table.certificates.insert(name.as_str().into(), Arc::clone(&tls.certificate));
        }
        Ok(name)
    }

    /// Adds a host to the certificate that ACME provides in a Secret.
    pub(super) fn order(&mut self, object: &'a Arc<Object>, key: &Key, host: &'a str) -> Result<(), Problem> {
        let refuse =
            |why: &str| Err(problem("CertificateFailed", format!("cannot order a certificate for {host}: {why}")));
        let current = match self.secret(key) {
            Ok(current) => current.cloned(),
            Err(why) => return refuse(&format!("Secret {key}: {why}")),
        };
        let users_own = current.as_ref().filter(|secret| secret.acme_directory.is_none());
        let is_sufficient = |tls: &Tls| is_valid_for(tls, host) && self.now < tls.renewal_time();
        if users_own.is_some_and(|secret| secret.tls().is_ok_and(is_sufficient)) {
            return Ok(());
        } else if self.config.acme.is_none() {
            return refuse("ACME is off; start the servers with --acme-email");
        } else if host.starts_with('*') {
            return refuse("HTTP-01 challenges need a host name without a wildcard");
        } else if key.namespace != object.namespace() || !is_object_name(&key.name) {
            return refuse("its Secret must have a valid name, and be in this namespace");
        } else if users_own.is_some() {
            return refuse(&format!("Secret {key} has another source; delete it, or name another"));
        }
        self.hosts.claim(host, object)?;
        let new = Order { hosts: BTreeSet::new(), object: Arc::clone(object), current };
        self.plan.orders.entry(key.clone()).or_insert(new).hosts.insert(host.to_owned());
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
        if route.access.authentication.is_some() || route.access.forward.is_some() {
            let access = &mut Arc::make_mut(&mut route).access;
            if let Some(required) = &mut access.authentication {
                let key = Key::new(object.namespace(), &required.provider);
                let added = self.provider(object, &key, required.has_sessions);
                added.map_err(|why| format!("cannot use the identity provider in Secret {key}: {why}"))?;
                required.provider = key.to_string();
            }
            access.forward.iter_mut().try_for_each(|forward| self.locate(&mut forward.service, object))?;
        }
        Ok(route)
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
        let namespace = object.namespace();
        let Some(key) = self.named_service(&url, namespace) else { return Ok(()) };
        let service = self.service(&key);
        if !self.is_granted(object, &key, "Service") && !service.is_some_and(|service| service.admits(namespace)) {
            return Err(format!(
                "Service {key} needs the annotation {AUTH_NAMESPACES_ANNOTATION}={namespace}, or a ReferenceGrant"
            ));
        }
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
                let labels = Vec::from_iter(host.trim_end_matches('.').trim_end_matches(".cluster.local").split('.'));
                return match labels[..] {
                    [name] => Some(Key::new(namespace, name)),
                    [name, namespace, "svc"] => Some(Key::new(namespace, name)),
                    _ => None,
                };
            }
        };
        let mut services = self.inputs.cluster.services.iter();
        services.find(|(_, service)| service.cluster_ip == Some(address)).map(|(key, _)| key.clone())
    }
}

fn encoded_length(entry: &impl serde::Serialize) -> usize {
    serde_json::to_vec(entry).map_or(0, |bytes| bytes.len())
}

/// Returns the options of a route that is not served.
pub(super) fn refused(object: &Object) -> Arc<Route> {
    Arc::new(Route { name: object.options().route.name.clone(), ..Route::default() })
}

fn is_valid_for(tls: &Tls, host: &str) -> bool {
    tls.names.iter().any(|name| name == host || Some(name) == hosts::wildcard(host).as_ref())
}
