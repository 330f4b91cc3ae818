//! Handles the results of image pulls, and their backoff.

use std::time::Duration;

use super::{IMAGE_RECHECK_INTERVAL, Message, Worker};
use crate::container::ContainerImages;
use crate::pods::images::{self, ImageFailure};
use crate::pods::model::ImageState;

/// How long a failed pull is reported as `ErrImagePull` before it becomes `ImagePullBackOff`.
const PULL_ERROR_DURATION: Duration = Duration::from_secs(1);

impl Worker {
    pub(super) fn on_fetched(&mut self, name: &str, reference: &str, result: Result<ContainerImages, ImageFailure>) {
        let now = self.now();
        // Ignore the result if the spec no longer names this image.
        if self.container(name).is_none_or(|container| container.image.as_deref() != Some(reference)) {
            return;
        }
        if result.as_ref().is_err_and(|failure| failure.reason == "ErrImagePull") {
            let container = name.to_owned();
            self.spawn(async move {
                tokio::time::sleep(PULL_ERROR_DURATION).await;
                Message::BackOff { container }
            });
        }
        let Some(slot) = self.observed.slots.get_mut(name) else { return };
        slot.image = match result {
            Ok(fetched) => {
                slot.pull_delay = None;
                ImageState::Present(Box::new(fetched))
            }
            Err(failure) => {
                let delay = images::next_delay(slot.pull_delay);
                slot.pull_delay = Some(delay);
                // The pull failure replaces any earlier start failure as the waiting reason.
                slot.waiting_reason = None;
                ImageState::Failed {
                    failure,
                    until: now + delay,
                    recheck_at: now + IMAGE_RECHECK_INTERVAL,
                    backing_off: false,
                }
            }
        };
    }

    pub(super) fn back_off(&mut self, name: &str) {
        let Some(slot) = self.observed.slots.get_mut(name) else { return };
        if let ImageState::Failed { failure, backing_off: backing_off @ false, .. } = &mut slot.image {
            let what = format!("Back-off pulling image \"{}\"", failure.reference);
            failure.message = format!("{what}: {}: {}", failure.reason, failure.message);
            failure.reason = "ImagePullBackOff";
            *backing_off = true;
            self.events.normal(Some(name), "BackOff", what);
            self.events.warning(Some(name), "Failed", "Error: ImagePullBackOff");
        }
    }
}
