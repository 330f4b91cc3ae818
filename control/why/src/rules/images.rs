//! Images that cannot be pulled.

use super::containers::Container;
use super::text::{self, kubectl, word};
use crate::messages::nodes::PullFailure;
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding};

pub(super) fn pull_failure(container: Container<'_>, reason: &str, message: &str) -> Finding {
    let (pod, image) = (container.pod, container.spec.image.or_empty());
    let finding = |cause: Cause, problem: &str| Finding::new(cause, pod, format!("Image {image:?} {problem}."));
    let set_image = |lead: &str| {
        let is_bare = pod.owner.is_none();
        match text::template(pod).or_else(|| is_bare.then(|| text::name(pod))) {
            Some(target) => {
                format!("{lead}: {}.", kubectl(pod, format!("set image {target} {}=IMAGE", word(container.name))))
            }
            None => text::edit(pod, lead),
        }
    };
    match PullFailure::parse(message) {
        _ if reason == "InvalidImageName" => {
            finding(Cause::InvalidImageName, "is not a valid name").next(set_image("Correct it"))
        }
        _ if reason == "ErrImageNeverPull" => {
            finding(Cause::ImageNeverPull, "is not on the node, and imagePullPolicy is Never")
                .next(format!("Build it there with `corten build -t {} .`, or use `corten image import`.", word(image)))
                .next(text::edit(pod, "Or allow pulling with IfNotPresent"))
        }
        Some(PullFailure::Lost) => {
            finding(Cause::ImageLost, "was built, imported or pushed in this cluster, and no machine has it any more")
                .next("Build, import or push it again under the same name.")
                .next(set_image("Or use another image"))
        }
        Some(PullFailure::HoldersDown) => finding(Cause::ImageLost, "is only on machines that are down")
            .next("Start one of them, or build, import or push it again under the same name.")
            .next(set_image("Or use another image")),
        Some(PullFailure::Denied) => {
            let secrets =
                text::list(pod.as_pod().spec.image_pull_secrets.or_empty().iter().map(|secret| secret.name.as_str()));
            let create = "create secret docker-registry NAME --docker-server=HOST --docker-username=USER --docker-password=PASSWORD";
            let step = match secrets.as_str() {
                "" => format!("If it is private, run {} and add NAME to imagePullSecrets.", kubectl(pod, create)),
                secrets => {
                    format!("Check that its pull secrets exist, are for this registry and have not expired: {secrets}.")
                }
            };
            finding(Cause::ImagePullDenied, "needs valid credentials, or its repository does not exist")
                .next(step)
                .next(set_image("If the name is wrong, correct it"))
        }
        Some(PullFailure::NotFound) => finding(Cause::ImageNotFound, "does not exist in its registry")
            .next(set_image("Push it, or correct the name or tag")),
        Some(PullFailure::Unreachable) => {
            finding(Cause::RegistryUnreachable, "is not on the node, and its registry cannot be reached")
                .next(format!(
                    "Check DNS, proxy and TLS settings with `corten image pull {}` on the node.",
                    word(image)
                ))
                .next(set_image("If the name is wrong, correct it"))
        }
        None => finding(Cause::ImagePullFailed, "cannot be pulled")
            .next(format!("Reproduce it with `corten image pull {}` on the node.", word(image))),
    }
}
