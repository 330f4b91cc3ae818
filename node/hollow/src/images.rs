//! Fake image store. Every image is present unless a test removes it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use corten_agent::ports::{Image, Images, PortError};
use corten_base::{Clock, Timestamp};
use parking_lot::Mutex;

/// Fake image store and registry.
pub struct FakeImages {
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Images missing from the machine.
    absent: BTreeSet<String>,
    /// Images also missing from the registry.
    unknown: BTreeSet<String>,
    /// Private images, each with the only user who may pull it.
    private: BTreeMap<String, String>,
    delay: Duration,
    find_delay: Duration,
    pulls: BTreeMap<String, Vec<Timestamp>>,
}

impl FakeImages {
    /// Creates a store that has every image.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        Self { clock, state: Mutex::default() }
    }

    /// Removes the image from the machine, but not from the registry.
    pub fn evict(&self, reference: &str) {
        self.state.lock().absent.insert(reference.to_owned());
    }

    /// Removes the image from the machine and the registry.
    pub fn withdraw(&self, reference: &str) {
        self.evict(reference);
        self.state.lock().unknown.insert(reference.to_owned());
    }

    /// Removes the image from the machine and allows only `user` to pull it.
    pub fn make_private(&self, reference: &str, user: &str) {
        self.evict(reference);
        self.state.lock().private.insert(reference.to_owned(), user.to_owned());
    }

    /// Adds the image to the registry.
    pub fn publish(&self, reference: &str) {
        self.state.lock().unknown.remove(reference);
    }

    /// Adds the image to the machine without a pull.
    pub fn import(&self, reference: &str) {
        self.state.lock().absent.remove(reference);
    }

    /// Sets the duration of subsequent pulls.
    pub fn set_delay(&self, delay: Duration) {
        self.state.lock().delay = delay;
    }

    /// Sets the duration of subsequent image lookups.
    pub fn set_find_delay(&self, delay: Duration) {
        self.state.lock().find_delay = delay;
    }

    /// Returns the start times of the image's pulls.
    #[must_use]
    pub fn pulls(&self, reference: &str) -> Vec<Timestamp> {
        self.state.lock().pulls.get(reference).cloned().unwrap_or_default()
    }
}

fn image(reference: &str) -> Image {
    let id = format!("sha256:{reference}");
    let entrypoint = vec!["/program".to_owned()];
    Image { id, tags: vec![reference.to_owned()], size: 1000, entrypoint, ..Image::default() }
}

#[async_trait]
impl Images for FakeImages {
    async fn find(&self, reference: &str) -> Result<Option<Image>, PortError> {
        let delay = self.state.lock().find_delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        Ok((!self.state.lock().absent.contains(reference)).then(|| image(reference)))
    }

    async fn pull(&self, reference: &str, credential: Option<&(String, String)>) -> Result<Image, PortError> {
        let delay = {
            let mut state = self.state.lock();
            state.pulls.entry(reference.to_owned()).or_default().push(self.clock.now());
            state.delay
        };
        tokio::time::sleep(delay).await;
        let mut state = self.state.lock();
        let is_refused = |user: &String| credential.is_none_or(|(username, _)| username != user);
        if state.unknown.contains(reference) || state.private.get(reference).is_some_and(is_refused) {
            let message = format!("failed to resolve reference \"{reference}\": not found");
            return Err(PortError { reason: "ErrImagePull", message });
        }
        state.absent.remove(reference);
        Ok(image(reference))
    }

    async fn list(&self) -> Result<Vec<Image>, PortError> {
        Ok(Vec::new())
    }

    async fn remove(&self, _id: &str) -> Result<(), PortError> {
        Ok(())
    }
}
