//! One attempt at an order. It continues where the stored state says that an earlier one stopped.
//!
//! Spec: <https://www.rfc-editor.org/rfc/rfc8555>

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, ExternalAccountKey,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem,
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::cluster::StoreError;
use super::manager::{Manager, Progress};
use super::state::Names;
use super::transport::Transport;
use crate::dns::Record;
use crate::secret::{Secret, wildcard};

/// After this time, the order is continued by the next attempt.
const POLL_TIMEOUT: Duration = Duration::from_mins(2);
const MAX_RUNS: usize = 3;
const BAD_NONCE: &str = "the server keeps refusing its own nonces";
/// Time for the table to reach every proxy.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);

pub(super) enum Failure {
    /// The Secrets have changed since the decision.
    Stale,
    /// The server does not validate these hosts, each for its reason.
    Hosts(Vec<(String, String)>),
    /// The order cannot succeed.
    Refused(String),
    /// The order can be continued.
    Interrupted(String),
}

pub(super) struct Session<'a, 'b> {
    pub(super) manager: &'a Manager<'a>,
    pub(super) progress: &'b mut Progress,
    pub(super) transport: &'b Transport,
    pub(super) names: &'b Names,
}

impl Session<'_, '_> {
    /// Returns the certificate chain. Its key is in the state.
    pub(super) async fn obtain(&mut self, replaces: Option<&str>) -> Result<String, Failure> {
        // A server may refuse several nonces in a row, which says nothing about the order.
        for _ in 1..MAX_RUNS {
            match self.run(replaces).await {
                Err(Failure::Interrupted(why)) if why.ends_with(BAD_NONCE) => {}
                result => return result,
            }
        }
        match self.run(replaces).await {
            // That is also the response to the repetition of a request that keeps failing.
            Err(Failure::Interrupted(why)) if why.ends_with(BAD_NONCE) => {
                Err(Failure::Interrupted(self.transport.last_error().unwrap_or(why)))
            }
            result => result,
        }
    }

    async fn run(&mut self, replaces: Option<&str>) -> Result<String, Failure> {
        let account = self.account().await?;
        let mut order = match self.progress.state.attempt_mut(self.names).url.clone() {
            Some(url) => account.order(url).await.map_err(|error| self.failure(error))?,
            None => self.create(&account, replaces).await?,
        };
        if order.state().status == OrderStatus::Pending {
            let records = self.dns_records(&mut order).await?;
            let validated = self.validate(&mut order, &records).await;
            for record in &records {
                record.remove(self.manager.clock).await;
            }
            validated?;
        }
        if order.state().status == OrderStatus::Ready {
            self.finalize(&mut order).await?;
        }
        self.poll_while(&mut order, OrderStatus::Processing).await?;
        if order.state().status == OrderStatus::Invalid {
            return Err(self.diagnose(&mut order).await?);
        }
        let chain = order.certificate().await.map_err(|error| self.failure(error))?;
        chain.ok_or_else(|| Failure::Interrupted("the certificate is not ready".to_owned()))
    }

    async fn account(&self) -> Result<Account, Failure> {
        let Manager { config, cluster, .. } = self.manager;
        let key = config.account_secret();
        let builder = Account::builder_with_http(Box::new(self.transport.clone()));
        let contact = format!("mailto:{}", config.email);
        let mut has_contact = self.manager.has_contact.lock().await;
        let unusable = |why: String| Failure::Interrupted(format!("cannot use the account in Secret {key}: {why}"));
        if let Some(secret) = cluster.get(&key).await? {
            let credentials = serde_json::from_str(&Secret::new(&secret).get("credentials").unwrap_or_default());
            let credentials = credentials.map_err(|_| unusable("it is damaged; delete it".to_owned()))?;
            let account = builder.from_credentials(credentials).await.map_err(|error| self.failure(error))?;
            if !*has_contact {
                account.update_contacts(&[&contact]).await.map_err(|error| unusable(describe(&error)))?;
                *has_contact = true;
            }
            return Ok(account);
        }
        let new = NewAccount { contact: &[&contact], terms_of_service_agreed: true, only_return_existing: false };
        let binding = config.external_account.as_ref().map(|it| ExternalAccountKey::new(it.id.clone(), &it.key));
        let created = builder.create(&new, config.directory.url.clone(), binding.as_ref()).await;
        let (account, credentials) = created.map_err(|error| {
            let is_unbound = matches!(&error, instant_acme::Error::Api(it) if is(it, "externalAccountRequired"));
            let remedy = if is_unbound { "; set acme-eab-key-id and acme-eab-key-file" } else { "" };
            Failure::Interrupted(format!("cannot create an account: {}{remedy}", describe(&error)))
        })?;
        let data = json!({"credentials": json!(credentials).to_string(), "thumbprint": account.key_thumbprint()});
        cluster.write(&key, self.manager.secret(&key, None, "Opaque", &data), false).await?;
        *has_contact = true;
        Ok(account)
    }

    async fn create(&mut self, account: &Account, replaces: Option<&str>) -> Result<Order, Failure> {
        let identifiers = Vec::from_iter(self.ordered_names().cloned().map(Identifier::Dns));
        let replaced = replaces.and_then(|id| id.split_once('.'));
        let mut created = None;
        if let Some((issuer, serial)) = replaced {
            let id = CertificateIdentifier { authority_key_identifier: issuer.into(), serial: serial.into() };
            created = Some(account.new_order(&NewOrder::new(&identifiers).replaces(id)).await);
        }
        // An earlier order may have replaced that certificate, or the server may not take the field.
        let is_final = |created: &Result<Order, instant_acme::Error>| match created {
            Ok(_) => true,
            Err(instant_acme::Error::Api(problem)) => is(problem, "rateLimited"),
            Err(_) => self.transport.retry_after().is_some(),
        };
        let created = match created.filter(is_final) {
            Some(created) => created,
            None => account.new_order(&NewOrder::new(&identifiers)).await,
        };
        let order = created.map_err(|error| self.failure(error))?;
        self.progress.state.attempt_mut(self.names).url = Some(order.url().to_owned());
        self.manager.save(self.progress).await?;
        Ok(order)
    }

    /// Let's Encrypt refuses a name beside the wildcard that covers it.
    fn ordered_names(&self) -> impl Iterator<Item = &String> {
        self.names.iter().filter(|name| wildcard(name).is_none_or(|it| it == **name || !self.names.contains(&it)))
    }

    /// Returns the records that the pending authorizations need.
    async fn dns_records(&self, order: &mut Order) -> Result<Vec<Record>, Failure> {
        let mut records = Vec::new();
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose().map_err(|it| self.failure(it))? {
            let host = authorization.identifier().to_string();
            let zone = self.manager.config.dns.zone(&self.progress.namespace, &host);
            if let Some(zone) = zone.filter(|_| authorization.status == AuthorizationStatus::Pending) {
                let challenge =
                    authorization.challenge(ChallengeType::Dns01).ok_or_else(|| no_challenge(&host, "DNS-01"))?;
                records.push(Record::new(zone, host, challenge.key_authorization().dns_value()));
            }
        }
        Ok(records)
    }

    async fn validate(&self, order: &mut Order, records: &[Record]) -> Result<(), Failure> {
        for record in records {
            record.add(self.manager.clock).await.map_err(|why| Failure::Hosts(vec![(record.host.clone(), why)]))?;
        }
        sleep(records.iter().map(Record::propagation_delay).fold(PROPAGATION_DELAY, Duration::max)).await;
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose().map_err(|it| self.failure(it))? {
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let host = authorization.identifier().to_string();
            let uses_dns = records.iter().any(|record| record.host == host);
            let (kind, name) =
                if uses_dns { (ChallengeType::Dns01, "DNS-01") } else { (ChallengeType::Http01, "HTTP-01") };
            let mut challenge = authorization.challenge(kind).ok_or_else(|| no_challenge(&host, name))?;
            if challenge.status == ChallengeStatus::Pending {
                match challenge.set_ready().await {
                    // The order's state shows the result, also of a request that was repeated.
                    Err(instant_acme::Error::Api(problem))
                        if !is(&problem, "rateLimited") && !is(&problem, "badNonce") => {}
                    other => other.map_err(|error| self.failure(error))?,
                }
            }
        }
        self.poll_while(order, OrderStatus::Pending).await
    }

    async fn finalize(&mut self, order: &mut Order) -> Result<(), Failure> {
        let failed = |error: rcgen::Error| Failure::Refused(format!("cannot create a certificate request: {error}"));
        let stored = &mut self.progress.state.attempt_mut(self.names).key;
        let generate = || rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256);
        let key = stored.as_deref().map_or_else(generate, rcgen::KeyPair::from_pem).map_err(failed)?;
        *stored = Some(key.serialize_pem());
        self.manager.save(self.progress).await?;
        let mut params =
            rcgen::CertificateParams::new(Vec::from_iter(self.ordered_names().cloned())).map_err(failed)?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        let Err(error) = order.finalize_csr(params.serialize_request(&key).map_err(failed)?.der()).await else {
            return Ok(());
        };
        // The first of two requests may have arrived.
        let may_be_finalized = matches!(&error, instant_acme::Error::Api(problem) if !is(problem, "rateLimited"));
        if may_be_finalized {
            let status = order.refresh().await.map_err(|error| Failure::Interrupted(describe(&error)))?.status;
            if matches!(status, OrderStatus::Processing | OrderStatus::Valid) {
                return Ok(());
            }
        }
        Err(self.failure(error))
    }

    async fn poll_while(&self, order: &mut Order, status: OrderStatus) -> Result<(), Failure> {
        let deadline = Instant::now() + POLL_TIMEOUT;
        let mut interval = Duration::from_millis(250);
        while order.state().status == status {
            let pause = self.transport.retry_after().unwrap_or_default().max(interval);
            if pause > deadline.saturating_duration_since(Instant::now()) {
                return Err(Failure::Interrupted(format!("the order is still {status:?}").to_lowercase()));
            }
            sleep(pause).await;
            interval = (interval * 2).min(Duration::from_secs(5));
            order.refresh().await.map_err(|error| self.failure(error))?;
        }
        Ok(())
    }

    /// Finds the hosts that have made an order invalid.
    async fn diagnose(&self, order: &mut Order) -> Result<Failure, Failure> {
        let mut hosts = Vec::new();
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose().map_err(|it| self.failure(it))? {
            let state = authorization.refresh().await.map_err(|error| self.failure(error))?;
            if let Some(challenge) = state.challenges.iter().find(|it| it.status == ChallengeStatus::Invalid) {
                let remedy = match challenge.r#type {
                    ChallengeType::Dns01 => "check the zone in acme-dns-file, and its propagationSeconds",
                    _ => "check the host's DNS record, and that port 80 is open",
                };
                let why = challenge.error.as_ref().map_or("its validation failed".to_owned(), detail);
                hosts.push((state.identifier().to_string(), format!("{why:.350}; {remedy}")));
            }
        }
        hosts.retain(|(host, _)| self.names.contains(host));
        Ok(match order.state().error.clone() {
            _ if !hosts.is_empty() => Failure::Hosts(hosts),
            Some(problem) => self.named_hosts(&problem).unwrap_or(Failure::Refused(detail(&problem))),
            None => Failure::Refused("the order is invalid".to_owned()),
        })
    }

    fn failure(&self, error: instant_acme::Error) -> Failure {
        let instant_acme::Error::Api(problem) = error else { return Failure::Interrupted(describe(&error)) };
        if is(&problem, "accountDoesNotExist") {
            let key = self.manager.config.account_secret();
            return Failure::Refused(format!("the server does not know the account; delete Secret {key}"));
        }
        self.named_hosts(&problem).unwrap_or_else(|| {
            let is_brief = ["rateLimited", "badNonce", "serverInternal"].iter().any(|name| is(&problem, name));
            if is_brief { Failure::Interrupted(detail(&problem)) } else { Failure::Refused(detail(&problem)) }
        })
    }

    /// Returns the hosts that a problem is about. Other rate limits name a domain, which can also be a host.
    fn named_hosts(&self, problem: &Problem) -> Option<Failure> {
        let text = detail(problem);
        let is_about_hosts = ["rejectedIdentifier", "caa", "dns", "malformed"].iter().any(|name| is(problem, name))
            || (is(problem, "rateLimited") && ["failed authorization", "prevented"].iter().any(|it| text.contains(it)));
        let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"*.-".contains(it));
        let words = words.filter(|_| is_about_hosts).map(|word| word.trim_end_matches('.').to_owned());
        let parts =
            problem.subproblems.iter().filter_map(|it| Some(it.identifier.as_ref()?.authorized(false).to_string()));
        let named = Names::from_iter(words.chain(parts).filter(|host| self.names.contains(host)));
        (!named.is_empty()).then(|| Failure::Hosts(named.into_iter().map(|host| (host, text.clone())).collect()))
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Conflict => Self::Stale,
            StoreError::Other(why) => Self::Interrupted(why),
        }
    }
}

fn no_challenge(host: &str, name: &str) -> Failure {
    Failure::Hosts(vec![(host.to_owned(), format!("the server offers no {name} challenge"))])
}

fn is(problem: &Problem, name: &str) -> bool {
    problem.r#type.as_deref().and_then(|it| it.strip_prefix("urn:ietf:params:acme:error:")) == Some(name)
}

fn detail(problem: &Problem) -> String {
    if is(problem, "badNonce") {
        return BAD_NONCE.to_owned();
    }
    problem.detail.clone().unwrap_or_else(|| problem.to_string())
}

fn describe(error: &instant_acme::Error) -> String {
    match error {
        instant_acme::Error::Api(problem) => detail(problem),
        other => other.to_string(),
    }
}
