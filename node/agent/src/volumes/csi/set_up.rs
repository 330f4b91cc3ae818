//! CSI volume setup: wait for attachment, stage and publish.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::{Arc, PoisonError};

use corten_api::api::core::v1::{Pod, ServiceAccountTokenProjection};
use corten_api::attachment;
use corten_base::chain;
use kube::ResourceExt;
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use serde_json::{Map, Value, json};

use super::driver::Driver;
use super::place::{Place, seen};
use super::policy::Policy;
use super::record::{Progress, Record};
use super::request::{Order, SecretName, Wanted};
use super::{Csi, Turn};
use crate::volumes::payload::Owner;
use crate::volumes::underway::Step;
use crate::volumes::{VolumeError, blocking, on_root_mismatch, ownership, tree};

/// Key under which service account tokens are passed to a driver.
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

impl Csi {
    /// Sets up a volume for a pod. Idempotent and cancel-safe.
    pub(in crate::volumes) async fn set_up(&self, pod: &Pod, wanted: &Wanted, step: &Step) -> Result<(), String> {
        let uid = pod.uid().unwrap_or_default();
        let place = Place::of(&self.data_dir, &uid, &wanted.record);
        let unreadable = |error: std::io::Error| format!("cannot use {}: {error}", place.dir.display());
        // A volume published before an agent restart does not need its driver, which may be gone. An unreadable record
        // is rewritten.
        let before = match Record::read(&place.dir) {
            Ok(known) => known.map_or(Progress::Wanted, |known| known.progress),
            Err(_) => Progress::Asked,
        };
        if before == Progress::Done && tree::is_mount(&place.target) {
            return Ok(());
        }
        let driver = self.drivers.get(&wanted.record.driver).await?;
        let policy = self.policy(&wanted.record.driver).await?;
        policy.check(&wanted.record)?;
        step.is("NodeGetCapabilities");
        let can = driver.capabilities().await?;
        let attaches = policy.attaches() && !wanted.record.ephemeral;
        let Record { handle, driver: by, .. } = &wanted.record;
        let attachment = attaches.then(|| attachment::name(handle, by, self.sources.node_name()));
        let mut record = Record { attachment, progress: before.min(Progress::Asked), ..wanted.record.clone() };
        record.write(&place.dir).map_err(unreadable)?;
        step.is("the volume to be attached to this node");
        let publish_context = self.attachments.hold(&record, &place.dir).await?;
        step.is("other work on this volume");
        let turn = self.turns.take(record.id()).await;
        record.progress = Progress::Asked;
        record.write(&place.dir).map_err(unreadable)?;
        let group = Owner::of(pod).group;
        let (target, staging) = (seen(&place.target, &self.data_dir), seen(&place.staging, &self.data_dir));
        let order = Order { wanted, can, group, publish_context, target, staging };
        if can.stage && !record.ephemeral {
            step.is("NodeStageVolume");
            make_dir(&place.staging)?;
            let secrets = self.secrets(wanted.stage_secret.as_ref()).await?;
            driver.stage(&turn, order.stage(secrets)).await?;
        }
        step.is("NodePublishVolume");
        make_dir(place.target.parent().unwrap_or(&place.target))?;
        self.publish(pod, (&driver, &turn), &policy, &order, &place.target).await?;
        record.progress = Progress::Done;
        record.write(&place.dir).map_err(unreadable)
    }

    /// Publishes or republishes a volume at `target`, and applies `fsGroup`.
    pub(super) async fn publish(
        &self,
        pod: &Pod,
        (driver, turn): (&Driver, &Turn),
        policy: &Policy,
        order: &Order<'_>,
        target: &Path,
    ) -> Result<(), String> {
        let mut secrets = self.secrets(order.wanted.publish_secret.as_ref()).await?;
        let mut told = policy.pod_info(pod, order.wanted.record.ephemeral);
        if !policy.tokens().is_empty() {
            let tokens = (TOKENS.to_owned(), self.tokens(pod, policy).await?);
            if policy.wants_tokens_secret() { secrets.extend([tokens]) } else { told.push(tokens) }
        }
        driver.publish(turn, order.publish(told, secrets)).await?;
        check(target, order.wanted.record.disk)?;
        if let Some(group) = policy.group(order.wanted, order.group).filter(|_| !order.can.volume_mount_group) {
            let (target, on_mismatch) = (target.to_owned(), on_root_mismatch(pod));
            let given = blocking(move || {
                ownership::give_all(&target, group, on_mismatch)
                    .map_err(VolumeError::io("apply fsGroup to", target))
            });
            given.await.map_err(|error| chain(&error))?;
        }
        Ok(())
    }

    /// Returns the tokens that a driver requests, as JSON keyed by audience.
    async fn tokens(&self, pod: &Pod, policy: &Policy) -> Result<String, String> {
        let uid = pod.uid().unwrap_or_default();
        let known = Arc::clone(self.tokens.lock().unwrap_or_else(PoisonError::into_inner).entry(uid).or_default());
        let (mut known, mut all) = (known.lock_owned().await, Map::new());
        for wanted in policy.tokens() {
            let source = ServiceAccountTokenProjection {
                audience: Some(wanted.audience.clone()),
                expiration_seconds: wanted.expiration_seconds,
                path: String::new(),
            };
            let seconds = wanted.expiration_seconds.and_then(|seconds| usize::try_from(seconds).ok()).unwrap_or(0);
            let key = (wanted.audience.clone(), seconds);
            let token = known.refresh(self.sources.client(), pod, key, &source, self.clock.now()).await?;
            let token = json!({"token": token.text, "expirationTimestamp": token.expires.to_string()});
            all.insert(wanted.audience.clone(), token);
        }
        Ok(Value::Object(all).to_string())
    }

    pub(super) async fn secrets(&self, name: Option<&SecretName>) -> Result<HashMap<String, String>, String> {
        let Some((namespace, name)) = name else { return Ok(HashMap::new()) };
        let secret = self.sources.secret(namespace, name).await?;
        let secret = secret.ok_or_else(|| format!("secret {namespace}/{name} not found"))?;
        let text = |(key, value): (&String, &corten_api::k8s_openapi::ByteString)| {
            let text = String::from_utf8(value.0.clone())
                .map_err(|_| format!("{key:?} of secret {namespace}/{name} is not valid UTF-8"));
            Ok((key.clone(), text?))
        };
        secret.data.iter().flatten().map(text).collect()
    }
}

fn make_dir(path: &Path) -> Result<(), String> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o750).create(path);
    made.map_err(|error| format!("cannot create {}: {error}", path.display()))
}

/// Checks that the driver published a directory or block device. Symlinks are rejected, because they could point
/// anywhere on the host.
pub(in crate::volumes) fn check(target: &Path, disk: bool) -> Result<(), String> {
    // STATX_DONT_SYNC avoids contacting a storage server that may be unresponsive.
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    let found = statx(CWD, target, flags, StatxFlags::TYPE).map(|own| FileType::from_raw_mode(own.stx_mode.into()));
    let what = if disk { "block device" } else { "folder" };
    match found {
        Ok(kind) if kind == if disk { FileType::BlockDevice } else { FileType::Directory } => Ok(()),
        Ok(_) => Err(format!("the driver published the volume, but {} is not a {what}", target.display())),
        Err(error) => {
            Err(format!("the driver published the volume, but there is no {what} at {}: {error}", target.display()))
        }
    }
}

#[cfg(test)]
mod tests {
    use corten_base::Clock;
    use corten_client::{Informers, Recorder};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::sources::Sources;
    use crate::testing::{self, FakeApi};

    #[tokio::test]
    async fn a_driver_sees_the_same_tokens_until_they_are_due() {
        let (dir, api) = (tempfile::tempdir().expect("a folder"), FakeApi::default());
        api.put("serviceaccounts", "demo", "default", json!({}));
        let informers = Informers::new(api.client(), CancellationToken::new());
        let sources = Sources::new(&informers, informers.of(), "n1");
        let recorder = Recorder::new(api.client(), "kubelet", None);
        let csi = Csi::new(dir.path(), sources, recorder, Clock::system());
        let tokens = async |uid: &str, audience: &str| {
            let pod = testing::pod(json!({"metadata": {"name": "web", "namespace": "demo", "uid": uid}}));
            let spec = serde_json::from_value(json!({"tokenRequests": [{"audience": audience}]}));
            csi.tokens(&pod, &Policy::new("x.example", spec.expect("a spec"))).await.expect("tokens")
        };
        let first = tokens("u1", "a").await;
        assert!(first.contains("token-1"), "{first}");
        assert_eq!(tokens("u1", "a").await, first);
        assert_ne!(tokens("u1", "b").await, first);
        assert_ne!(tokens("u2", "a").await, first);
        assert_eq!(api.tokens(), 3);
        csi.unmount("u1").await.expect("it has no volumes");
        assert!(tokens("u1", "a").await.contains("token-4"), "tokens of a removed pod are dropped");
    }

    #[test]
    fn a_driver_cannot_pass_off_a_link_as_a_volume() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("folder")).expect("made");
        fs::write(path("file"), "").expect("written");
        std::os::unix::fs::symlink("/", path("link")).expect("linked");
        for (name, works) in [("folder", true), ("file", false), ("link", false), ("none", false)] {
            assert_eq!(check(&path(name), false).is_ok(), works, "{name}");
            assert!(check(&path(name), true).is_err(), "{name} is not a block device");
        }
    }
}
