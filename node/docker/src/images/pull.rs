//! `POST /images/create?fromImage=NAME`.

use std::collections::HashSet;
use std::sync::Arc;

use corten_image::{ImageRef, Platform, Progress, PullOptions, Refusal, Registries};
use futures::FutureExt;
use parking_lot::Mutex;
use regex::Regex;
use serde_json::json;

use super::progress::{self, Lines};
use super::{Images, inspect, names, registry};
use crate::error::{Error, Result};
use crate::http::{Request, Response};

pub(super) async fn pull(images: &Arc<Images>, request: &Request) -> Result<Response> {
    let text = request.param("fromImage").ok_or_else(|| Error::bad_request("fromImage or fromSrc is required"))?;
    // Some clients append a colon to a name without a tag.
    let text = text.strip_suffix(':').unwrap_or(text);
    let name = names::with_version(text, request.param("tag"))?;
    if name.familiar_repository() == "scratch" {
        return Err(Error::forbidden("'scratch' is a reserved name"));
    }
    let all_tags = request.param("tag").is_none() && !names::has_version(text);
    let (registries, platform) = (registry::registries(images, request, &name).await?, inspect::platform(request)?);
    let images = Arc::clone(images);
    progress::stream(|lines| Pull { images, registries, platform, lines }.run(name, all_tags).boxed()).await
}

/// Converts the error of a pull. Clients match on dockerd's phrases.
pub(super) fn error(name: &ImageRef, error: &corten_image::Error) -> Error {
    let message = corten_base::chain(error);
    match error.refusal() {
        Some(Refusal::NotFound) => {
            Error::not_found(format!("manifest for {} not found: manifest unknown: {message}", name.familiar()))
        }
        Some(Refusal::Unauthorized | Refusal::Forbidden) => Error::not_found(format!(
            "pull access denied for {}, repository does not exist or may require 'docker login': {message}",
            name.familiar_repository()
        )),
        None if message.contains("no match for platform") => {
            Error::not_found(format!("no matching manifest: {message}"))
        }
        None => Error::internal(verification_failure(&message).unwrap_or_default() + &message),
    }
}

/// Returns dockerd's phrase if the message of a failed pull says that content did not match its descriptor.
fn verification_failure(message: &str) -> Option<String> {
    let pattern = Regex::new("(manifest|blob) (sha256:[0-9a-f]+): .*(digest mismatch|received only|received more)");
    let found = pattern.ok()?.captures(message)?;
    let subject = if &found[1] == "blob" { "filesystem layer" } else { "manifest" };
    Some(format!("{subject} verification failed for digest {}: ", &found[2]))
}

struct Pull {
    images: Arc<Images>,
    registries: Registries,
    platform: Option<Platform>,
    lines: Lines,
}

/// The progress of one tag.
#[derive(Default)]
struct State {
    digest: String,
    id: String,
    /// Whether the name already refers to the image.
    is_current: bool,
    downloading: HashSet<String>,
    /// Layers that this pull downloads and has not unpacked yet.
    incomplete: HashSet<String>,
}

impl Pull {
    async fn run(self, name: ImageRef, all_tags: bool) -> Result<()> {
        let (repository, mut names) = (name.familiar_repository(), vec![name.clone()]);
        if all_tags {
            let tags = self.registries.tags(&name).await.map_err(|failure| match failure.refusal() {
                Some(Refusal::NotFound) => Error::not_found(format!("repository {repository} not found: {failure}")),
                _ => error(&name, &failure),
            })?;
            names = tags.iter().map(|tag| names::with_version(&repository, Some(tag))).collect::<Result<_>>()?;
        }
        let (mut is_current, mut labels, mut warnings) = (true, Default::default(), Vec::new());
        for name in &names {
            let state = self.pull_tag(name).await?;
            is_current &= state.is_current;
            let details = self.images.with_store(move |store| Ok(store.catalog().details(&state.id)?)).await?;
            let config = details.map(|details| details.config).unwrap_or_default();
            warnings.extend(inspect::check_platform(&name.familiar(), &config, self.platform.as_ref()).err());
            labels = inspect::labels(&config);
        }
        let pulled = if all_tags { repository.clone() } else { name.familiar() };
        let outcome = if is_current { "Image is up to date" } else { "Downloaded newer image" };
        self.lines.status(&format!("Status: {outcome} for {pulled}"));
        for warning in warnings {
            self.lines.status(&format!("WARNING: {warning}"));
        }
        self.images.emit("pull", &pulled, &repository, labels);
        Ok(())
    }

    async fn pull_tag(&self, name: &ImageRef) -> Result<State> {
        let text = name.to_string();
        let before = self.images.with_store(move |store| Ok(store.catalog().resolve(&text)?)).await?;
        let state = Mutex::new(State::default());
        let progress = |progress: Progress<'_>| self.report(name, before.as_deref(), &mut state.lock(), progress);
        let (registries, platform) = (self.registries.clone(), self.platform.clone());
        let options = PullOptions { registries, platform, progress: &progress, ..PullOptions::default() };
        self.images.config.store.pull(name, options).await.map_err(|failure| error(name, &failure))?;
        let state = state.into_inner();
        for digest in &state.incomplete {
            self.lines.layer(digest, "Pull complete");
        }
        self.lines.status(&format!("Digest: {}", state.digest));
        Ok(state)
    }

    fn report(&self, name: &ImageRef, before: Option<&str>, state: &mut State, progress: Progress<'_>) {
        let lines = &self.lines;
        match progress {
            Progress::Resolved { digest, id } => {
                (state.digest, state.id, state.is_current) = (digest.to_owned(), id.to_owned(), before == Some(id));
                let version = if name.digest().is_some() { name.to_string() } else { name.version().to_owned() };
                lines.send(json!({"status": format!("Pulling from {}", name.repository()), "id": version}));
            }
            Progress::Exists { digest } if !state.is_current => lines.layer(digest, "Already exists"),
            // Configs are not shown. Those of other platforms may come before the image is resolved.
            Progress::Downloading { digest, .. } if state.id.is_empty() || digest == state.id => {}
            Progress::Downloading { digest, received: 0, .. } => {
                state.downloading.insert(digest.to_owned());
                if state.incomplete.insert(digest.to_owned()) {
                    lines.layer(digest, "Pulling fs layer");
                }
            }
            Progress::Downloading { digest, received, size } if state.incomplete.contains(digest) => {
                lines.bar(digest, "Downloading", received, size);
                if received == size && state.downloading.remove(digest) {
                    lines.layer(digest, "Verifying Checksum");
                    lines.layer(digest, "Download complete");
                }
            }
            // A layer has one line, which shows its download first.
            Progress::Extracting { digest, read, size }
                if state.incomplete.contains(digest) && !state.downloading.contains(digest) =>
            {
                lines.bar(digest, "Extracting", read, size);
            }
            Progress::Extracted { digest }
                if !state.downloading.contains(digest) && state.incomplete.contains(digest) =>
            {
                state.incomplete.remove(digest);
                lines.layer(digest, "Pull complete");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_content_is_reported_in_dockers_words() {
        for (why, expected) in [
            ("manifest sha256:1: http://a: digest mismatch", "manifest verification failed for digest sha256:1: "),
            ("blob sha256:2: http://a: received only 1", "filesystem layer verification failed for digest sha256:2: "),
            ("blob sha256:2: http://a: cannot connect", ""),
        ] {
            assert_eq!(verification_failure(why).unwrap_or_default(), expected);
        }
    }
}
