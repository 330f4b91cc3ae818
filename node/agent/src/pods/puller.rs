//! Image puller. Concurrent pulls of the same image with the same credentials are deduplicated.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::Instrument;

use super::credentials::Credential;
use super::pull_records::PullRecords;
use crate::ports::{Image, Images, PULL_DENIED, PortError, SharedPull};

/// Each pull holds documents and buffers. The limit is per namespace, because a slow registry can prolong a pull at will.
const MAX_PULLS_PER_NAMESPACE: usize = 8;

/// Image reference, and user names with passwords.
type Key = (String, Vec<(String, String)>);
type Pull = BoxFuture<'static, Result<Pulled, PortError>>;

/// The result of a pull.
#[derive(Clone, Debug)]
pub(super) struct Pulled {
    pub(super) image: Image,
    /// The node that provided it as an imported image; `None` if it came from a registry.
    pub(super) node: Option<String>,
}

/// The image service and the pulls in progress.
pub(crate) struct ImagePuller {
    pub(super) images: Arc<dyn Images>,
    pub(super) records: Arc<PullRecords>,
    in_progress: Mutex<HashMap<Key, WeakShared<Pull>>>,
    /// The pull slots of each namespace that is pulling.
    slots: Mutex<HashMap<String, Arc<Semaphore>>>,
}

impl ImagePuller {
    pub(crate) fn new(images: Arc<dyn Images>, records: Arc<PullRecords>) -> Self {
        Self { images, records, in_progress: Mutex::default(), slots: Mutex::default() }
    }

    /// Starts a pull, or joins one in progress. A pull is cancelled when its last waiter leaves, unless it uses
    /// credentials: the image might arrive anyway, with no record of who may use it.
    pub(super) async fn pull(
        &self,
        namespace: &str,
        reference: &str,
        credentials: &[Credential],
    ) -> Result<Pulled, PortError> {
        let permit = self.slots_of(namespace).acquire_owned().await.ok();
        self.join(reference, credentials, permit).await
    }

    fn slots_of(&self, namespace: &str) -> Arc<Semaphore> {
        let mut all = self.slots.lock();
        all.retain(|_, slots| Arc::strong_count(slots) > 1);
        Arc::clone(all.entry(namespace.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(MAX_PULLS_PER_NAMESPACE))))
    }

    fn join(&self, reference: &str, credentials: &[Credential], permit: Option<OwnedSemaphorePermit>) -> Shared<Pull> {
        let key: Key = (reference.to_owned(), credentials.iter().map(|credential| credential.login.clone()).collect());
        let mut all = self.in_progress.lock();
        // A finished pull stays alive until its waiters have read the result, but new callers must not join it.
        all.retain(|_, pull| pull.upgrade().is_some_and(|pull| pull.peek().is_none()));
        if let Some(pull) = all.get(&key).and_then(WeakShared::upgrade) {
            return pull;
        }
        let (images, records) = (Arc::clone(&self.images), Arc::clone(&self.records));
        let (reference, credentials) = (reference.to_owned(), credentials.to_vec());
        let pull = async move {
            let _permit = permit;
            pull(&*images, &records, &reference, &credentials).await
        };
        let pull = pull.in_current_span().boxed().shared();
        if !key.1.is_empty() {
            tokio::spawn(pull.clone());
        }
        all.extend(pull.downgrade().map(|pull| (key, pull)));
        pull
    }
}

/// Prefers an image that was imported on any node to the registry's.
async fn pull(
    images: &dyn Images,
    records: &Arc<PullRecords>,
    reference: &str,
    credentials: &[Credential],
) -> Result<Pulled, PortError> {
    let note = match images.pull_shared(reference).await? {
        // As with a local import, nothing is recorded, and the record of an earlier pull of the same image still holds.
        SharedPull::Found { image, node } if records.allows(reference, &image.id, credentials) => {
            return Ok(Pulled { image: *image, node: Some(node) });
        }
        SharedPull::Found { node, .. } => Some(format!(
            "node {node} has it as an imported image, but this node has also pulled that image, with other credentials \
             or under another name"
        )),
        SharedPull::Missing(note) => Some(note),
        SharedPull::Disabled => None,
    };
    match pull_from_registry(images, records, reference, credentials).await {
        Ok(image) => Ok(Pulled { image, node: None }),
        Err(mut error) => {
            error.message.extend(note.map(|note| format!("; {note}")));
            Err(error)
        }
    }
}

/// Tries each credential in turn, as upstream: the registry may accept only some of those that match it.
///
/// Unlike upstream, it ends with a pull without any if the registry has denied them all. Some registries deny an
/// expired login even the images that they serve to everyone.
async fn pull_from_registry(
    images: &dyn Images,
    records: &Arc<PullRecords>,
    reference: &str,
    credentials: &[Credential],
) -> Result<Image, PortError> {
    let mut failure: Option<PortError> = None;
    for credential in credentials.iter().map(Some).chain([None]) {
        if credential.is_some() {
            records.begin(reference).await;
        } else if failure.as_ref().is_some_and(|failure| failure.reason != PULL_DENIED) {
            break;
        }
        let pulled = images.pull(reference, credential.map(|credential| &credential.login)).await;
        records.end(reference, pulled.as_ref().ok().map(|image| &*image.id), credential).await;
        match pulled {
            Ok(image) => return Ok(image),
            // A further denial says less than an earlier failure, which may name the credentials or another cause.
            Err(error) if error.reason == PULL_DENIED && failure.is_some() => {}
            Err(error) => failure = Some(error),
        }
    }
    let PortError { reason, message } = failure.unwrap_or(PortError { reason: PULL_DENIED, message: String::new() });
    Err(PortError { reason: if reason == PULL_DENIED { "ErrImagePull" } else { reason }, message })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use async_trait::async_trait;

    use super::*;

    /// A registry that fails every pull after one second and records the requests. It denies the user `expired`
    /// everything, and anonymous clients the image `private`.
    #[derive(Default)]
    struct Registry(Mutex<Vec<String>>);

    #[async_trait]
    impl Images for Registry {
        async fn find(&self, _: &str) -> Result<Option<Image>, PortError> {
            Ok(None)
        }

        async fn pull(&self, reference: &str, credential: Option<&(String, String)>) -> Result<Image, PortError> {
            let user = credential.map(|(user, _)| format!("{user}@")).unwrap_or_default();
            self.0.lock().push(format!("{user}{reference}"));
            tokio::time::sleep(Duration::from_secs(1)).await;
            if user == "expired@" || (user.is_empty() && reference == "private") {
                return Err(PortError { reason: PULL_DENIED, message: format!("{user}{reference} is denied") });
            }
            Err(PortError { reason: "ErrImagePull", message: "not found".to_owned() })
        }

        async fn list(&self) -> Result<Vec<Image>, PortError> {
            Ok(Vec::new())
        }

        async fn remove(&self, _: &str) -> Result<(), PortError> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_pulls_of_one_namespace_are_limited_and_do_not_delay_others() {
        let registry = Arc::new(Registry::default());
        let dir = tempfile::tempdir().expect("a directory");
        let pulls = ImagePuller::new(registry.clone(), Arc::new(PullRecords::new(dir.path())));
        let names: Vec<_> = (0..20).map(|number| format!("web:{number}")).collect();
        let all = names.iter().map(|name| pulls.pull("a", name, &[])).chain([pulls.pull("b", "other", &[])]);
        tokio::time::timeout(Duration::from_millis(500), futures::future::join_all(all)).await.expect_err("pending");
        assert_eq!(registry.0.lock()[MAX_PULLS_PER_NAMESPACE..], ["other"]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_denied_credentials_lead_to_an_anonymous_pull() {
        for (users, reference, requests, message) in [
            (&["expired"][..], "public", "expired@public public", "not found"),
            (&["expired"], "private", "expired@private private", "expired@private is denied"),
            (&["valid", "expired"], "private", "valid@private expired@private", "not found"),
            (&[], "private", "private", "private is denied"),
        ] {
            let (registry, dir) = (Registry::default(), tempfile::tempdir().expect("a directory"));
            let credentials = Vec::from_iter(users.iter().map(|user| Credential::for_test(user, "login")));
            let records = Arc::new(PullRecords::new(dir.path()));
            let error = pull_from_registry(&registry, &records, reference, &credentials).await.expect_err("a failure");
            assert_eq!(registry.0.lock().join(" "), requests);
            assert_eq!((error.reason, &*error.message), ("ErrImagePull", message));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pods_that_start_together_pull_an_image_once() {
        // The order of the pulls is asserted, and writing their records must not change it.
        corten_base::run_blocking_inline();
        let registry = Arc::new(Registry::default());
        let dir = tempfile::tempdir().expect("a directory");
        let pulls = ImagePuller::new(registry.clone(), Arc::new(PullRecords::new(dir.path())));
        let credentials = [Credential::for_test("jane", "new")];
        // The caller that started the pull leaves before it ends.
        let impatient = tokio::time::timeout(Duration::from_millis(500), pulls.pull("a", "web:1", &[]));
        let (cancelled, one, other, authenticated, _) = tokio::join!(
            impatient,
            pulls.pull("a", "web:1", &[]),
            pulls.pull("a", "web:1", &[]),
            pulls.pull("a", "web:1", &credentials),
            pulls.pull("a", "web:2", &[]),
        );
        assert!(cancelled.is_err());
        for result in [one, other, authenticated] {
            assert_eq!(result.expect_err("every waiter gets the error").message, "not found");
        }
        assert_eq!(*registry.0.lock(), ["web:1", "jane@web:1", "web:2"]);
        let _ = pulls.pull("a", "web:1", &[]).await;
        assert_eq!(registry.0.lock().len(), 4, "what has failed is tried again");
        let both = [Credential::for_test("joe", "old"), credentials[0].clone()];
        let _ = pulls.pull("a", "web:3", &both).await;
        assert_eq!(registry.0.lock()[4..], ["joe@web:3", "jane@web:3"], "one after the other");
        let gone = tokio::time::timeout(Duration::from_millis(500), pulls.pull("a", "web:4", &both)).await;
        assert!(gone.is_err());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(registry.0.lock()[6..], ["joe@web:4", "jane@web:4"], "it continues without waiters");
    }
}
