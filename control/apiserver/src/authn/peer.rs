//! The client certificate of a connection.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corten_base::Timestamp;
use corten_base::metrics::{Exposition, Histogram, MetricType};
use corten_revocation::Connection;
use corten_revocation::certificate::Holder;
use parking_lot::Mutex;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest, Sha256};
use tokio::sync::broadcast;
use x509_parser::parse_x509_certificate;

use super::{CREDENTIAL_ID_KEY, revocation};
use crate::identity::Identity;

const EXPIRATION_BUCKETS: [f64; 14] = [
    0.0,
    1800.0,
    3600.0,
    7200.0,
    21_600.0,
    43_200.0,
    86_400.0,
    172_800.0,
    345_600.0,
    604_800.0,
    2_592_000.0,
    7_776_000.0,
    15_552_000.0,
    31_104_000.0,
];

/// The uses that wait for a subscriber. Older ones are dropped.
const MAX_QUEUED_USES: usize = 128;
const MAX_USER_BYTES: usize = 128;
/// The start of a credential ID, which the certificate's hash follows.
pub(super) const ID_PREFIX: &str = "X509SHA256=";
const MAX_WARNING_SECONDS: i64 = 30 * 86_400;

/// A connection that a client certificate has authenticated.
#[derive(Clone, Debug)]
pub struct CertificateUse {
    /// The user's name, shortened.
    pub user: String,
    /// The client's address.
    pub address: IpAddr,
    /// The start of the certificate's validity.
    pub not_before: Timestamp,
    /// Its end.
    pub not_after: Timestamp,
    /// The time of the connection's first request.
    pub time: Timestamp,
}

/// The remaining lifetimes of the certificates that authenticated requests.
pub(crate) struct Expirations {
    histogram: Mutex<Histogram<{ EXPIRATION_BUCKETS.len() }>>,
    pub(crate) uses: broadcast::Sender<CertificateUse>,
}

impl Default for Expirations {
    fn default() -> Self {
        Self { histogram: Mutex::default(), uses: broadcast::Sender::new(MAX_QUEUED_USES) }
    }
}

impl Expirations {
    pub(super) fn observe(&self, peer: &Peer, now: Timestamp) {
        if let Some((_, until)) = peer.verified.get() {
            self.histogram.lock().observe(&EXPIRATION_BUCKETS, (until - now.as_second()) as f64);
        }
        if let Some(first) = peer.first_use(now) {
            // There may be no subscriber.
            let _ = self.uses.send(first);
        }
    }

    pub(crate) fn collect(&self, out: &mut Exposition) {
        let help = "Remaining lifetime of the certificate that authenticated a request";
        out.family("apiserver_client_certificate_expiration_seconds", MetricType::Histogram, help);
        out.histogram(&[], &EXPIRATION_BUCKETS, &self.histogram.lock());
    }
}

/// The certificate chain that a client presented. It is verified once per connection, and again after a certificate
/// expires.
pub(crate) struct Peer {
    certificates: Vec<CertificateDer<'static>>,
    /// The user, and the last second at which all certificates are valid.
    verified: OnceLock<(Identity, i64)>,
    address: IpAddr,
    is_used: AtomicBool,
    /// The Unix time from which the client is warned, and the end of its certificate.
    expiry: Option<(i64, Timestamp)>,
    pub(crate) connection: Arc<Connection>,
}

impl Peer {
    pub(crate) fn new(certificates: &[CertificateDer<'_>], address: IpAddr, connection: Arc<Connection>) -> Self {
        let expiry = certificates.first().and_then(|leaf| warning_period(leaf));
        let certificates = certificates.iter().map(|one| one.clone().into_owned()).collect();
        Self { certificates, verified: OnceLock::new(), address, is_used: AtomicBool::new(false), expiry, connection }
    }

    /// Returns a warning if the certificate expires soon, or has expired.
    pub(crate) fn warning(&self, now: Timestamp) -> Option<String> {
        let (_, end) = self.expiry.filter(|(from, _)| *from <= now.as_second())?;
        let verb = if end < now { "expired" } else { "expires" };
        Some(format!("the client certificate {verb} at {end}; ask an administrator for a new kubeconfig"))
    }

    /// Returns whether the client presented no certificate.
    pub(crate) fn has_no_certificate(&self) -> bool {
        self.certificates.is_empty()
    }

    /// Returns the user (common name) and groups (organizations), or `None` if the certificate is invalid.
    pub(crate) fn user(&self, verifier: &dyn ClientCertVerifier, now: i64) -> Option<Identity> {
        if let Some((user, _)) = self.verified.get().filter(|(_, until)| now <= *until) {
            return Some(user.clone());
        }
        let verified = self.verify(verifier, now)?;
        (now <= verified.1).then_some(self.verified.get_or_init(|| verified.clone()).0.clone())
    }

    /// Returns the Unix time at which the verified chain expires.
    pub(super) fn valid_until(&self) -> Option<i64> {
        self.verified.get().map(|(_, until)| *until)
    }

    /// Describes the certificate, once per connection. Nodes are left out, because they renew theirs.
    fn first_use(&self, time: Timestamp) -> Option<CertificateUse> {
        let (Identity { name, .. }, until) = self.verified.get()?;
        if self.is_used.swap(true, Ordering::Relaxed) || name.starts_with("system:node:") {
            return None;
        }
        let (_, leaf) = parse_x509_certificate(self.certificates.first()?).ok()?;
        Some(CertificateUse {
            user: name[..name.floor_char_boundary(MAX_USER_BYTES)].to_owned(),
            address: self.address,
            not_before: Timestamp::from_second(leaf.validity().not_before.timestamp()).ok()?,
            not_after: Timestamp::from_second(*until).ok()?,
            time,
        })
    }

    fn verify(&self, verifier: &dyn ClientCertVerifier, now: i64) -> Option<(Identity, i64)> {
        let [leaf, intermediates @ ..] = self.certificates.as_slice() else { return None };
        let at = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(now).ok()?));
        verifier.verify_client_cert(leaf, intermediates, at).ok()?;
        let Holder { name, groups, generation } = Holder::from_der(leaf)?;
        let mut user = Identity::new(name, &groups.iter().map(String::as_str).collect::<Vec<_>>());
        revocation::set_generations(&mut user, generation.as_slice());
        let fingerprint = format!("{ID_PREFIX}{}", hex::encode(Sha256::digest(leaf)));
        user.extra.insert(CREDENTIAL_ID_KEY.to_owned(), vec![fingerprint]);
        let ends = self
            .certificates
            .iter()
            .map(|one| parse_x509_certificate(one).map_or(now, |(_, parsed)| parsed.validity().not_after.timestamp()));
        Some((user, ends.min().unwrap_or(now)))
    }
}

/// Clients that rotate their certificates do so before the last tenth of the lifetime.
fn warning_period(certificate: &[u8]) -> Option<(i64, Timestamp)> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let end = parsed.validity().not_after.timestamp();
    let lifetime = end - parsed.validity().not_before.timestamp();
    Some((end - MAX_WARNING_SECONDS.min(lifetime / 10), Timestamp::from_second(end).ok()?))
}
