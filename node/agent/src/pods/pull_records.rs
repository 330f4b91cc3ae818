//! Credential verification for cached images. An image pulled with credentials may be used only by pods that have
//! credentials the registry accepted, or the same Secret even if its content has changed. Images that were not pulled,
//! such as those imported on this node or another, are available to all pods.
//!
//! Behaviour: KEP-2535 as of Kubernetes v1.36, with the policy `NeverVerifyPreloadedImages`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::credentials::{Credential, repository};
use crate::checkpoint::Checkpoint;
use crate::ports::Images;

const FILE: &str = "pulled-images.json";

/// Interval between checks for removed images, as upstream.
const PRUNE_INTERVAL: Duration = Duration::from_secs(300);

/// Hashes of the credentials accepted for a repository, and their Secrets; `None` if the repository is public.
type CredentialKeys = Option<BTreeSet<String>>;

/// Records by image ID, then by source repository. A pull with credentials is also recorded by reference while in
/// progress (`intent_key`), because the agent may crash after the image arrives but before its ID is recorded.
type Records = BTreeMap<String, BTreeMap<String, CredentialKeys>>;

/// Key prefix of a pull in progress. It cannot collide with an image ID, even if a pod uses an ID as its reference.
const INTENT_PREFIX: &str = "pulling ";

fn intent_key(reference: &str) -> String {
    format!("{INTENT_PREFIX}{reference}")
}

/// IDs of the images that the agent with this data directory has pulled.
#[must_use]
pub fn pulled_images(data_dir: &Path) -> BTreeSet<String> {
    let records: Records = Checkpoint::new(data_dir, FILE).load();
    records.into_iter().filter(|(_, repositories)| !repositories.is_empty()).map(|(id, _)| id).collect()
}

/// Records which credentials each image was pulled with.
pub(crate) struct PullRecords {
    /// Serializes writes; the lock holder writes the latest records.
    checkpoint: Mutex<Checkpoint>,
    /// Never held during disk I/O, because starting pods read it.
    records: Mutex<Records>,
    /// References being pulled with credentials, one entry per pull.
    pulls: Mutex<Vec<String>>,
    /// Images that were absent at the last check and have not been pulled since.
    missing: Mutex<BTreeSet<String>>,
}

impl PullRecords {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let checkpoint = Checkpoint::new(data_dir, FILE);
        let (pulls, missing) = (Mutex::default(), Mutex::default());
        Self { records: Mutex::new(checkpoint.load()), checkpoint: Mutex::new(checkpoint), pulls, missing }
    }

    /// Whether a pod with these credentials may use a cached image without contacting the registry.
    pub(super) fn allows(&self, reference: &str, id: &str, credentials: &[Credential]) -> bool {
        let records = self.records.lock();
        let Some(repositories) = records.get(id).or_else(|| records.get(&intent_key(reference))) else { return true };
        match repositories.get(&repository(reference)) {
            Some(Some(keys)) => credentials.iter().flat_map(keys_of).any(|key| keys.contains(&key)),
            Some(None) => true,
            // It was pulled from another repository and matches by digest or a second name. If that repository is
            // public, any pod may have the image anyway.
            None => repositories.values().any(Option::is_none),
        }
    }

    /// Records the intent to pull with credentials. Until the registry accepts them, no pod may use the image.
    pub(super) async fn begin(self: &Arc<Self>, reference: &str) {
        self.pulls.lock().push(reference.to_owned());
        let changed = self.records.lock().insert(intent_key(reference), BTreeMap::new()).is_none();
        self.save(changed).await;
    }

    /// Records the result of a pull: the image ID (`None` on failure) and the credential used, if any.
    pub(super) async fn end(self: &Arc<Self>, reference: &str, id: Option<&str>, credential: Option<&Credential>) {
        let changed = id.is_some_and(|id| self.add(id, reference, credential));
        // Remove the intent only after adding the ID, so that the image is always covered by one of them.
        let was_last = credential.is_some() && self.remove_intent(reference);
        self.save(changed || was_last).await;
    }

    /// Removes one pull in progress. Returns whether it was the last one for this reference.
    fn remove_intent(&self, reference: &str) -> bool {
        let (mut records, mut pulls) = (self.records.lock(), self.pulls.lock());
        if let Some(index) = pulls.iter().position(|pending| pending == reference) {
            pulls.swap_remove(index);
        }
        !pulls.iter().any(|pending| pending == reference) && records.remove(&intent_key(reference)).is_some()
    }

    /// Records the credential that an image was pulled with. Returns whether anything changed.
    fn add(&self, id: &str, reference: &str, credential: Option<&Credential>) -> bool {
        let mut records = self.records.lock();
        self.missing.lock().remove(id);
        let repositories = records.entry(id.to_owned()).or_default();
        let keys = repositories.entry(repository(reference)).or_insert_with(|| Some(BTreeSet::new()));
        match (credential, keys) {
            (Some(credential), Some(keys)) => {
                let before = keys.len();
                keys.extend(keys_of(credential));
                keys.len() > before
            }
            (Some(_), None) => false,
            (None, keys) => keys.take().is_some(),
        }
    }

    /// Restricts the images that arrived while an earlier agent crashed, before any pod can request them by ID or
    /// another name.
    pub(crate) async fn recover(self: &Arc<Self>, images: &dyn Images) {
        let begun: Vec<String> =
            self.records.lock().keys().filter_map(|id| id.strip_prefix(INTENT_PREFIX)).map(str::to_owned).collect();
        for reference in &begun {
            if let Ok(Some(image)) = images.find(reference).await {
                let mut records = self.records.lock();
                records.entry(image.id).or_default();
                records.remove(&intent_key(reference));
            }
        }
        self.save(!begun.is_empty()).await;
    }

    /// Prunes the records of removed images until dropped. An image that is later imported again is available to all
    /// pods.
    pub(crate) async fn run(self: &Arc<Self>, images: &dyn Images) {
        loop {
            tokio::time::sleep(PRUNE_INTERVAL).await;
            self.prune(images).await;
        }
    }

    /// Removes the records of images absent in two consecutive checks. After one, the image may have just been pulled,
    /// or been briefly unreadable.
    async fn prune(self: &Arc<Self>, images: &dyn Images) {
        let listed = images.list().await.unwrap_or_default();
        // Pulls in progress are not expected to be present.
        let is_unlisted = |id: &&String| !id.starts_with(INTENT_PREFIX) && !listed.iter().any(|image| image.id == **id);
        let ids: Vec<String> = self.records.lock().keys().filter(is_unlisted).cloned().collect();
        let mut absent = BTreeSet::new();
        // The list may omit pinned images, so look each one up.
        for id in ids {
            if matches!(images.find(&id).await, Ok(None)) {
                absent.insert(id);
            }
        }
        let has_changed = {
            let (mut records, mut missing) = (self.records.lock(), self.missing.lock());
            let before = records.len();
            records.retain(|id, _| !(absent.contains(id) && missing.contains(id)));
            *missing = absent;
            records.len() < before
        };
        self.save(has_changed).await;
    }

    /// Writes the checkpoint if `has_changed`.
    async fn save(self: &Arc<Self>, has_changed: bool) {
        if has_changed {
            let this = Arc::clone(self);
            let write = move || {
                let checkpoint = this.checkpoint.lock();
                let records = this.records.lock().clone();
                checkpoint.save(&records);
            };
            // A panic has already been reported.
            let _ = corten_base::blocking(write).await;
        }
    }
}

/// Returns the keys that identify a credential: its hash and its Secret.
fn keys_of(credential: &Credential) -> [String; 2] {
    let (user, password) = &credential.login;
    [STANDARD.encode(Sha256::digest(format!("{user}:{password}"))), credential.secret.clone()]
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::ports::{Image, PortError};

    #[tokio::test]
    async fn cached_image_requires_accepted_credentials() {
        let dir = tempfile::tempdir().expect("a directory");
        let records = || Arc::new(PullRecords::new(dir.path()));
        let (jane, joe) = (Credential::for_test("jane", "secret"), Credential::for_test("joe", "secret"));
        let current = records();
        assert!(current.allows("r:5000/web:1", "id", &[]), "it was never pulled");
        current.end("r:5000/web:1", Some("id"), Some(&jane)).await;
        let copy = Credential { secret: "other/jane/2".to_owned(), ..jane.clone() };
        let unrelated = Credential { login: joe.login.clone(), ..copy.clone() };
        // The records survive a restart.
        for records in [&current, &records()] {
            for (reference, credentials, allowed) in [
                ("r:5000/web:1", vec![], false),
                ("r:5000/web:1", vec![joe.clone()], false),
                ("r:5000/web:1", vec![joe.clone(), jane.clone()], true),
                ("r:5000/web:1", vec![copy.clone()], true),
                ("r:5000/web:1", vec![Credential::for_test("jane", "changed")], true),
                ("r:5000/web:1", vec![unrelated.clone()], false),
                ("r:5000/web@sha256:1", vec![jane.clone()], true),
                ("other@sha256:1", vec![jane.clone()], false),
            ] {
                let named: Vec<&str> = credentials.iter().map(|credential| &*credential.secret).collect();
                assert_eq!(records.allows(reference, "id", &credentials), allowed, "{reference} {named:?}");
            }
        }
        current.end("r:5000/web:1", Some("id"), None).await;
        current.end("r:5000/web:1", Some("id"), Some(&joe)).await;
        assert!(records().allows("r:5000/web:2", "id", &[]), "the repository is public");
        assert!(records().allows("built:latest", "id", &[]), "another name of a public image");
        current.end("web", Some("private"), Some(&jane)).await;
        assert!(current.allows("docker.io/library/web:1", "private", &[jane]), "that is its name in full");
    }

    #[tokio::test]
    async fn image_pulled_during_a_crash_stays_restricted() {
        let dir = tempfile::tempdir().expect("a directory");
        let permits = || Arc::new(PullRecords::new(dir.path()));
        let jane = Credential::for_test("jane", "secret");
        permits().begin("web:1").await;
        let next = permits();
        assert!(!next.allows("web:1", "id", std::slice::from_ref(&jane)), "the accepted credential is unknown");
        next.end("web:1", Some("id"), Some(&jane)).await;
        assert!(!next.allows("id", "id", std::slice::from_ref(&jane)));
        next.begin("id").await;
        assert!(!next.allows("id", "id", std::slice::from_ref(&jane)), "using an ID as the reference grants no access");
        next.end("id", None, Some(&jane)).await;
        assert!(!permits().allows("web:1", "id", &[]));
        next.begin("web:2").await;
        next.end("web:2", None, Some(&jane)).await;
        assert!(permits().allows("web:2", "other", &[]), "it never came");
        permits().begin("web:3").await;
        let next = permits();
        next.recover(&FakeImages(Mutex::new(vec!["web:3"]))).await;
        assert!(!permits().allows("copy:3", "web:3", &[]), "it has come, and this is another name of it");
        assert!(permits().allows("web:3", "imported", &[]), "no pull is in progress");
    }

    #[tokio::test]
    async fn failed_pull_grants_no_access_to_a_concurrent_pull() {
        let dir = tempfile::tempdir().expect("a directory");
        let permits = Arc::new(PullRecords::new(dir.path()));
        let (jane, joe) = (Credential::for_test("jane", "secret"), Credential::for_test("joe", "wrong"));
        permits.begin("web:1").await;
        permits.begin("web:1").await;
        permits.end("web:1", None, Some(&joe)).await;
        assert!(!permits.allows("web:1", "id", &[]), "the other pull is still in progress");
        permits.end("web:1", Some("id"), Some(&jane)).await;
        assert!(!permits.allows("web:1", "id", &[joe]));
        assert!(permits.allows("web:1", "imported", &[]), "no pull is in progress");
    }

    /// An image service that has these images.
    struct FakeImages(Mutex<Vec<&'static str>>);

    #[async_trait]
    impl Images for FakeImages {
        async fn find(&self, reference: &str) -> Result<Option<Image>, PortError> {
            let is_here = self.0.lock().contains(&reference);
            Ok(is_here.then(|| Image { id: reference.to_owned(), ..Image::default() }))
        }

        async fn pull(&self, _: &str, _: Option<&(String, String)>) -> Result<Image, PortError> {
            Err(PortError { reason: "ErrImagePull", message: String::new() })
        }

        /// Omits the last image.
        async fn list(&self) -> Result<Vec<Image>, PortError> {
            let all = self.0.lock();
            let listed = all.iter().rev().skip(1);
            Ok(listed.map(|&id| Image { id: id.to_owned(), ..Image::default() }).collect())
        }

        async fn remove(&self, _: &str) -> Result<(), PortError> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn records_of_removed_images_are_pruned() {
        let dir = tempfile::tempdir().expect("a directory");
        let (permits, images) =
            (Arc::new(PullRecords::new(dir.path())), FakeImages(Mutex::new(vec!["kept", "removed"])));
        let jane = Credential::for_test("jane", "secret");
        for id in ["kept", "removed"] {
            permits.end("web:1", Some(id), Some(&jane)).await;
        }
        permits.prune(&images).await;
        images.0.lock().pop();
        permits.prune(&images).await;
        let open = || ["kept", "removed"].map(|id| PullRecords::new(dir.path()).allows("web:1", id, &[]));
        assert_eq!(open(), [false, false], "one absence may be transient");
        permits.end("web:1", Some("removed"), Some(&jane)).await;
        permits.prune(&images).await;
        assert_eq!(open(), [false, false], "it was pulled again");
        permits.prune(&images).await;
        assert_eq!(open(), [false, true]);
    }
}
