//! The problems that only this server can see. Its node reports them with those of the host.

use corten_admin_api::problem::{CERTIFICATE_EXPIRING, DISK_FULL, NO_QUORUM, Problem, Severity};
use corten_base::Timestamp;
use corten_store::{Role, StoreError};
use tokio::sync::watch;

use crate::client_certificates::EXPIRY_WARNING;
use crate::health::Health;

const FREE_SPACE: &str = "free space on the file system of the data directory; the server then continues by itself";

/// A certificate that this server depends on.
pub(super) struct Certificate {
    pub(super) name: &'static str,
    pub(super) expiry: Timestamp,
    remedy: &'static str,
}

impl Health {
    /// Returns this server's problems. Every call tells the subscribers of a change, so that whoever has seen a problem
    /// also learns of its end, however soon that comes.
    pub fn problems(&self) -> Vec<Problem> {
        let is_full = self.cx.store.status().is_disk_full;
        let problems = [
            is_full.then(|| Problem::new(Severity::Error, DISK_FULL, "the disk of the store is full", FREE_SPACE)),
            self.cx.is_disconnected().then(|| no_quorum(self.cx.has_external_etcd(), is_full)),
        ];
        let (snapshot, sources) = (self.cx.store.snapshot(), self.sources());
        let of_features = sources.iter().filter_map(|source| source.problem(&snapshot));
        let expiring = self.certificates().into_iter().filter_map(|it| expiring(&it, self.cx.clock.now()));
        let problems = Vec::from_iter(problems.into_iter().flatten().chain(of_features).chain(expiring));
        self.problems.send_if_modified(|old| std::mem::replace(old, problems.clone()) != *old);
        problems
    }

    /// Subscribes to the two sources of changes of [`Self::problems`].
    #[must_use]
    pub fn subscribe(&self) -> (watch::Receiver<Role>, watch::Receiver<Vec<Problem>>) {
        (self.cx.store.role(), self.problems.subscribe())
    }

    pub(super) fn certificates(&self) -> Vec<Certificate> {
        let options = &self.cx.started().options;
        let file =
            |path: &Option<std::path::PathBuf>| corten_pki::valid_until(&std::fs::read_to_string(path.as_ref()?).ok()?);
        let replace = "replace that file, and restart corten";
        let all = [
            (
                "cluster-ca",
                corten_pki::valid_until(self.cx.pki.ca_pem()),
                "check the clock; replace the CA with `corten certificate rotate-ca` before then",
            ),
            (
                "server",
                corten_pki::valid_until(&self.cx.pki.admin().certificate),
                "see corten's log for why it cannot renew its certificates",
            ),
            ("datastore-certfile", file(&options.datastore_certfile), replace),
        ];
        all.into_iter()
            .filter_map(|(name, expiry, remedy)| Some(Certificate { name, expiry: expiry?, remedy }))
            .collect()
    }
}

/// Returns the problem of a record that this server cannot read, and whose feature therefore does nothing here.
#[must_use]
pub fn unreadable(error: StoreError) -> Problem {
    let remedy = "upgrade this server to the release of the others, or restore a snapshot";
    Problem::new(Severity::Warning, "RecordUnreadable", error.to_string(), remedy)
}

fn expiring(Certificate { name, expiry, remedy }: &Certificate, now: Timestamp) -> Option<Problem> {
    let message = format!("the certificate {name:?} is valid only until {expiry}");
    (*expiry < now + EXPIRY_WARNING).then(|| Problem::new(Severity::Warning, CERTIFICATE_EXPIRING, message, *remedy))
}

fn no_quorum(is_external: bool, is_disk_full: bool) -> Problem {
    let (message, remedy) = match () {
        () if is_external => {
            ("the external etcd is unreachable or has no quorum", "check it with `etcdctl endpoint health`")
        }
        () if is_disk_full => ("this server cannot follow the others while its disk is full", FREE_SPACE),
        () => (
            "this server has no quorum, because it cannot reach a majority of the servers; it keeps trying",
            "start the others, and open --peer-port between them (see `corten member list`); if their addresses have \
             changed, stop this one and run `corten join NEW-URL --server`; if they are lost, run `corten member recover`",
        ),
    };
    Problem::new(Severity::Error, NO_QUORUM, message, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_a_month_ahead() {
        let day = |number: i64| Timestamp::from_second(number * 86_400).unwrap();
        let certificate = Certificate { name: "server", expiry: day(100), remedy: "" };
        assert_eq!([69, 71, 101].map(|now| expiring(&certificate, day(now)).is_some()), [false, true, true]);
    }
}
