//! Adds certificates to the table, and decides which ones ACME provides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_client::Key;

use super::ingress_classes::{CERT_MANAGER, replace_command};
use super::{Order, Planner, Problem, Problems, hosts, problem};
use crate::object::Object;
use crate::secret::{MAX_NAMES, Secret, Tls};
use crate::size::encoded_length;
use corten_api::names::is_object_name;

/// How long before its expiry a certificate causes a warning.
const EXPIRY_NOTICE: Duration = Duration::from_hours(14 * 24);

impl<'a> Planner<'a> {
    /// Returns the key of a certificate in the table. One that clients will reject is served, with a warning.
    pub(super) fn certificate(
        &mut self,
        object: &Object,
        key: &Key,
        names: &[&str],
        warnings: &mut Problems,
    ) -> Result<String, Problem> {
        let absence = if self.plan.orders.contains_key(key) {
            "it has not been issued yet".to_owned()
        } else if object.options().uses_cert_manager && !self.uses_acme(object) {
            let command = replace_command(self.config, [CERT_MANAGER].into_iter());
            format!("it does not exist; unless cert-manager is installed, run {command}")
        } else {
            "it does not exist".to_owned()
        };
        let tls = (self.load_certificate(key, &absence))
            .map_err(|why| problem("InvalidCertificateRef", format!("cannot use TLS Secret {key}: {why}")))?;
        warnings.extend(self.expiry(key, tls));
        if let Some(name) = names.iter().find(|name| **name != hosts::ANY_HOST && !tls.is_valid_for(name)) {
            warnings.insert(problem("CertificateMismatch", format!("TLS Secret {key} is not valid for {name}")));
        }
        Ok(key.to_string())
    }

    /// Adds a host to the certificate that ACME provides in a Secret, if the object asks for that.
    pub(super) fn order(&mut self, object: &'a Arc<Object>, key: &Key, host: &'a str) -> Result<(), Problem> {
        if !self.uses_acme(object) {
            return Ok(());
        }
        let refuse =
            |why: &str| Err(problem("CertificateFailed", format!("cannot order a certificate for {host}: {why}")));
        let current = match self.secret(key) {
            Ok(current) => current.cloned(),
            Err(why) => return refuse(&format!("Secret {key}: {why}")),
        };
        let is_inherited = |secret: &Secret| secret.is_from_cert_manager && self.replaces_cert_manager();
        let users_own = current.as_ref().filter(|secret| secret.acme_directory.is_none() && !is_inherited(secret));
        let has_zone = self.config.acme.as_ref().is_some_and(|acme| acme.dns.zone(object.namespace(), host).is_some());
        let is_sufficient = |tls: &Tls| tls.is_valid_for(host) && self.now < tls.renewal_time();
        if users_own.is_some_and(|secret| secret.tls().is_ok_and(is_sufficient)) {
            return Ok(());
        } else if self.config.acme.is_none() {
            return refuse("ACME is off; run `corten config set acme-email ADDRESS`");
        } else if host == hosts::ANY_HOST {
            return refuse("it needs a host name");
        } else if host.starts_with('*') && !has_zone {
            return refuse("a wildcard needs a zone for this namespace in the option acme-dns-file");
        } else if self.plan.orders.get(key).is_some_and(|it| it.hosts.len() == MAX_NAMES && !it.hosts.contains(host)) {
            return refuse(&format!("a certificate has at most {MAX_NAMES} names; use several Secrets"));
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

    /// Whether the cluster's default certificate is valid for a host.
    pub(super) fn default_covers(&mut self, host: &str) -> Result<bool, Problem> {
        let Some(key) = &self.config.default_certificate else { return Ok(false) };
        if self.default_certificate.is_none() {
            let loaded = self.load_certificate(key, "it does not exist").map_err(|why| {
                problem("InvalidCertificateRef", format!("cannot use the default certificate, Secret {key}: {why}"))
            });
            self.plan.table.settings.default_certificate = loaded.is_ok().then(|| key.to_string());
            self.default_certificate = Some(loaded);
        }
        let tls = self.default_certificate.clone().transpose()?;
        Ok(tls.is_some_and(|tls| tls.is_valid_for(host) && self.now < tls.not_after))
    }

    /// Warns of the expiry of the default certificate, if that is for this host.
    pub(super) fn default_expiry(&self, host: &str) -> Option<Problem> {
        let tls = self.default_certificate.as_ref()?.as_ref().ok().filter(|tls| tls.is_valid_for(host))?;
        self.expiry(self.config.default_certificate.as_ref()?, tls)
    }

    fn expiry(&self, key: &Key, tls: &Tls) -> Option<Problem> {
        if tls.not_after < self.now {
            return Some(problem("CertificateExpired", format!("TLS Secret {key} expired at {}", tls.not_after)));
        }
        let secret = self.inputs.cluster.secrets.get(key)?.as_ref()?;
        let is_managed = secret.acme_directory.is_some() || secret.is_from_cert_manager;
        let notice = expiry_notice(tls.lifetime(), is_managed);
        // `corten why` recognizes this remark.
        let remark = if is_managed { ", and its renewal is overdue" } else { "" };
        let message = || format!("TLS Secret {key} expires at {}{remark}", tls.not_after);
        (tls.not_after < self.now + notice).then(|| problem("CertificateExpiring", message()))
    }

    fn load_certificate(&mut self, key: &Key, absence: &str) -> Result<&'a Tls, String> {
        let tls = self.secret(key)?.ok_or(absence)?.tls()?;
        let name = key.to_string();
        if !self.plan.table.certificates.contains_key(&*name) {
            self.charge(key, encoded_length(&tls.certificate))?;
            self.plan.table.certificates.insert(name.into(), Arc::clone(&tls.certificate));
        }
        Ok(tls)
    }

    fn uses_acme(&self, object: &Object) -> bool {
        let options = object.options();
        options.uses_acme || (options.uses_cert_manager && self.replaces_cert_manager())
    }

    fn replaces_cert_manager(&self) -> bool {
        self.config.replaces.iter().any(|it| it == CERT_MANAGER)
    }
}

/// A short-lived certificate that is renewed automatically is overdue once half of the time for that has passed.
fn expiry_notice(lifetime: Duration, is_managed: bool) -> Duration {
    if is_managed { EXPIRY_NOTICE.min(lifetime / 6) } else { EXPIRY_NOTICE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_is_renewed_in_time_causes_no_warning() {
        let days = |count: u64| Duration::from_hours(count * 24);
        assert_eq!([90, 6].map(|lifetime| expiry_notice(days(lifetime), true)), [days(14), days(1)]);
        assert_eq!(expiry_notice(days(6), false), days(14));
    }
}
