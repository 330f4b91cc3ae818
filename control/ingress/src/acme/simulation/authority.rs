//! An ACME server with the published rate limits of Let's Encrypt. It does not verify signatures.
//!
//! Limits: <https://letsencrypt.org/docs/rate-limits/>

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use corten_base::{Clock, Random, Timestamp};
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer, X509CertificationRequest};

use super::super::state::Names;
use super::{DAY, HOUR};
use crate::object::Fields;

pub(super) const ORIGIN: &str = "https://acme.test";

pub(super) struct Authority {
    clock: Clock,
    random: Random,
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
    pub(super) lifetime: Duration,
    pub(super) processing_time: Duration,
    /// One request in this many fails, before or after it takes effect.
    pub(super) fails_one_in: Option<usize>,
    pub(super) has_renewal_info: bool,
    /// The hosts whose validation fails, and those that it refuses in an order.
    pub(super) dead: Names,
    pub(super) forbidden: Names,
    /// Responses that replace the next ones for a path: the status and `Retry-After`.
    pub(super) scripted: Vec<(&'static str, u16, u64)>,
    /// The certificates issued until this time should be replaced at once.
    pub(super) revoked_until: Timestamp,
    pub(super) orders: Vec<Order>,
    pub(super) certificates: Vec<Issued>,
    pub(super) requests: Vec<(Timestamp, String)>,
    /// The limits that were exceeded.
    pub(super) violations: Vec<String>,
    authorizations: Vec<Authorization>,
    nonces: HashSet<String>,
    /// The time at which each limit has its full burst again.
    buckets: HashMap<String, Timestamp>,
}

pub(super) struct Order {
    names: Names,
    authorizations: Vec<usize>,
    pub(super) replaces: Value,
    expires: Timestamp,
    /// The certificate, and when it is ready.
    finalized: Option<(usize, Timestamp)>,
}

pub(super) struct Issued {
    pub(super) names: Names,
    pub(super) time: Timestamp,
    pub(super) pem: String,
}

struct Authorization {
    host: String,
    status: &'static str,
    expires: Timestamp,
}

/// The status, `Retry-After`, the path of `Location`, and the body.
type Reply = (u16, Option<u64>, Option<String>, Value);

fn problem(status: u16, name: &str, detail: &str) -> Reply {
    (status, None, None, json!({"type": format!("urn:ietf:params:acme:error:{name}"), "detail": detail}))
}

impl Authority {
    pub(super) fn new(clock: Clock, seed: u64) -> Self {
        Self {
            clock,
            random: Random::seeded(seed),
            issuer: rcgen::Issuer::new(
                rcgen::CertificateParams::default(),
                rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            ),
            lifetime: 90 * DAY,
            processing_time: Duration::ZERO,
            fails_one_in: None,
            has_renewal_info: true,
            dead: Names::new(),
            forbidden: Names::new(),
            scripted: Vec::new(),
            revoked_until: Timestamp::MIN,
            orders: Vec::new(),
            certificates: Vec::new(),
            requests: Vec::new(),
            violations: Vec::new(),
            authorizations: Vec::new(),
            nonces: HashSet::new(),
            buckets: HashMap::new(),
        }
    }

    pub(super) fn respond(&mut self, request: &http::Request<Bytes>) -> Result<http::Response<Bytes>, String> {
        let path = request.uri().path();
        self.requests.push((self.clock.now(), path.to_owned()));
        let fault = self.fails_one_in.filter(|count| self.random.below(*count) == 0).map(|_| self.random.below(3));
        let scripted = self.scripted.iter().position(|(prefix, ..)| path.starts_with(prefix));
        let (status, retry_after, location, body) = match (scripted.map(|index| self.scripted.remove(index)), fault) {
            (Some((_, status, seconds)), _) => (status, Some(seconds), None, problem(status, "rateLimited", "later").3),
            (_, Some(0)) => return Err("connection refused".to_owned()),
            (_, Some(1)) => (503, Some(2), None, json!("<html>")),
            (_, Some(_)) => return Err(format!("the response {} was lost", self.handle(path, request.body()).0)),
            (None, None) => self.handle(path, request.body()),
        };
        let nonce = self.random.suffix(12);
        let mut response = http::Response::builder().status(status).header("replay-nonce", &nonce);
        self.nonces.insert(nonce);
        let headers = [
            ("retry-after", retry_after.map(|it| it.to_string())),
            ("location", location.map(|it| format!("{ORIGIN}{it}"))),
        ];
        for (name, value) in headers.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            response = response.header(name, value);
        }
        Ok(response.body(body.as_str().map_or_else(|| body.to_string(), str::to_owned).into()).unwrap())
    }

    fn handle(&mut self, path: &str, body: &[u8]) -> Reply {
        let signed: Value = serde_json::from_slice(body).unwrap_or_default();
        let [header, payload] = ["protected", "payload"].map(|name| {
            serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(signed.text(name)).unwrap()).unwrap_or_default()
        });
        if !body.is_empty() && !self.nonces.remove(header.text("nonce")) {
            return problem(400, "badNonce", "the nonce was used");
        }
        let (kind, id) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
        let index = id.parse().unwrap_or_default();
        let ok = |body| (200, None, None, body);
        match kind {
            "directory" => ok(json!({
                "newNonce": format!("{ORIGIN}/nonce"), "newAccount": format!("{ORIGIN}/new-account"),
                "newOrder": format!("{ORIGIN}/new-order"),
                "renewalInfo": self.has_renewal_info.then(|| format!("{ORIGIN}/renewal-info")),
            })),
            "nonce" | "account" => ok(json!({"status": "valid"})),
            "new-account" => {
                self.spend("accounts", 10, 3 * HOUR);
                (201, None, Some("/account/0".to_owned()), json!({"status": "valid"}))
            }
            "new-order" => self.create_order(&payload),
            "order" => self.order(index),
            "authorization" => ok(self.authorization(index)),
            "challenge" => self.validate(index),
            "finalize" => self.finalize(index, &URL_SAFE_NO_PAD.decode(payload.text("csr")).unwrap()),
            "certificate" => ok(json!(self.certificates[index].pem)),
            "renewal-info" => self.renewal_info(id),
            _ => panic!("unknown path {path}"),
        }
    }

    fn create_order(&mut self, payload: &Value) -> Reply {
        let now = self.clock.now();
        let names = Names::from_iter(payload.list("identifiers").iter().map(|it| it.text("value").to_owned()));
        if let Some(name) = names.intersection(&self.forbidden).next() {
            return problem(400, "rejectedIdentifier", &format!("Cannot issue for {name:?}: forbidden by policy"));
        }
        let is_open =
            |index: &usize| ["pending", "ready"].contains(&self.status(*index)) && self.orders[*index].names == names;
        if let Some(index) = (0..self.orders.len()).find(is_open) {
            return self.order(index);
        }
        let replaces = payload["replaces"].clone();
        if !replaces.is_null() && self.orders.iter().any(|it| it.replaces == replaces && it.finalized.is_some()) {
            return problem(409, "alreadyReplaced", "the certificate has been replaced");
        }
        self.spend("orders", 300, 3 * HOUR);
        let authorize = |host: &String| {
            let is_reusable = |it: &Authorization| it.host == *host && it.status != "invalid" && now + DAY < it.expires;
            self.authorizations.iter().position(is_reusable).unwrap_or_else(|| {
                self.authorizations.push(Authorization {
                    host: host.clone(),
                    status: "pending",
                    expires: now + 7 * DAY,
                });
                self.authorizations.len() - 1
            })
        };
        let authorizations = names.iter().map(authorize).collect();
        self.orders.push(Order { names, authorizations, replaces, expires: now + 7 * DAY, finalized: None });
        self.order(self.orders.len() - 1)
    }

    fn status(&self, index: usize) -> &'static str {
        let (order, now) = (&self.orders[index], self.clock.now());
        let has = |status| order.authorizations.iter().any(|it| self.authorizations[*it].status == status);
        match order.finalized {
            Some((_, ready)) if ready <= now => "valid",
            Some(_) => "processing",
            None if has("invalid") || order.expires < now => "invalid",
            None if has("pending") => "pending",
            None => "ready",
        }
    }

    fn order(&self, index: usize) -> Reply {
        let order = &self.orders[index];
        let body = json!({
            "status": self.status(index), "finalize": format!("{ORIGIN}/finalize/{index}"), "replaces": order.replaces,
            "authorizations": Value::from_iter(order.authorizations.iter().map(|it| format!("{ORIGIN}/authorization/{it}"))),
            "certificate": order.finalized.map(|(it, _)| format!("{ORIGIN}/certificate/{it}")),
        });
        (200, None, Some(format!("/order/{index}")), body)
    }

    fn authorization(&self, index: usize) -> Value {
        let Authorization { host, status, .. } = &self.authorizations[index];
        let error = (*status == "invalid").then(|| problem(400, "dns", "NXDOMAIN").3);
        let url = format!("{ORIGIN}/challenge/{index}");
        let challenge = json!({"type": "http-01", "url": url, "token": "t", "status": status, "error": error});
        json!({"identifier": {"type": "dns", "value": host}, "status": status, "challenges": [challenge]})
    }

    fn validate(&mut self, index: usize) -> Reply {
        let Authorization { host, status, expires } = &mut self.authorizations[index];
        let host = host.clone();
        if *status == "pending" && self.dead.contains(&host) {
            *status = "invalid";
            self.spend(&format!("failures of {host}"), 5, HOUR);
            self.spend(&format!("consecutive failures of {host}"), 1152, 1152 * DAY);
        } else if *status == "pending" {
            (*status, *expires) = ("valid", self.clock.now() + 30 * DAY);
            self.buckets.remove(&format!("consecutive failures of {host}"));
        }
        (200, None, None, self.authorization(index)["challenges"][0].clone())
    }

    fn finalize(&mut self, index: usize, request: &[u8]) -> Reply {
        struct PublicKey(Vec<u8>);
        impl rcgen::PublicKeyData for PublicKey {
            fn der_bytes(&self) -> &[u8] {
                &self.0
            }
            fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
                &rcgen::PKCS_ECDSA_P256_SHA256
            }
        }
        if self.status(index) != "ready" {
            return problem(403, "orderNotReady", "the order is not ready");
        }
        let (names, now) = (self.orders[index].names.clone(), self.clock.now());
        self.spend(&format!("certificates for {names:?}"), 5, 7 * DAY);
        self.spend("certificates of the domain", 50, 7 * DAY);
        let mut params = rcgen::CertificateParams::new(Vec::from_iter(names.iter().cloned())).unwrap();
        params.not_before = SystemTime::from(now).into();
        params.not_after = SystemTime::from(now + self.lifetime).into();
        params.serial_number = Some((0x1000 + self.certificates.len() as u64).into());
        params.use_authority_key_identifier_extension = true;
        let info = X509CertificationRequest::from_der(request).unwrap().1.certification_request_info;
        let pem = params
            .signed_by(&PublicKey(info.subject_pki.subject_public_key.data.to_vec()), &self.issuer)
            .unwrap()
            .pem();
        self.orders[index].finalized = Some((self.certificates.len(), now + self.processing_time));
        self.certificates.push(Issued { names, time: now, pem });
        self.order(index)
    }

    fn renewal_info(&self, id: &str) -> Reply {
        let serial = URL_SAFE_NO_PAD.decode(id.split_once('.').unwrap().1).unwrap();
        let time = self.certificates[usize::from(u16::from_be_bytes(serial.try_into().unwrap())) - 0x1000].time;
        let start = if time <= self.revoked_until { time } else { time + self.lifetime / 2 };
        let window = BTreeMap::from([("start", start), ("end", start + self.lifetime / 45)]);
        (200, Some(6 * 3600), None, json!({"suggestedWindow": window}))
    }

    fn spend(&mut self, limit: &str, burst: u32, period: Duration) {
        let now = self.clock.now();
        let full_at = self.buckets.entry(limit.to_owned()).or_insert(now);
        *full_at = now.max(*full_at) + period / burst;
        if *full_at > now + period {
            self.violations.push(format!("{now}: {limit}"));
        }
    }
}
