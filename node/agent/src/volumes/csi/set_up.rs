//! CSI volume setup: wait for attachment, stage and publish.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use corten_api::api::core::v1::{Pod, ServiceAccountTokenProjection};
use corten_api::attachment;
use corten_base::{chain, try_blocking};
use kube::ResourceExt;
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use serde_json::{Map, Value, json};

use super::driver::Driver;
use super::paths::{VolumePaths, driver_path};
use super::policy::DriverPolicy;
use super::record::{Progress, Record};
use super::request::{CsiVolume, RequestBuilder, SecretName};
use super::{Csi, VolumeGuard};
use crate::volumes::operations::Step;
use crate::volumes::payload::Owner;
use crate::volumes::{VolumeError, on_root_mismatch, ownership, tree};

/// Key under which service account tokens are passed to a driver.
const TOKENS_KEY: &str = "csi.storage.k8s.io/serviceAccount.tokens";

impl Csi {
    /// Sets up a volume for a pod. Idempotent and cancel-safe.
    pub(in crate::volumes) async fn set_up(&self, pod: &Pod, volume: &CsiVolume, step: &Step) -> Result<(), String> {
        let uid = pod.uid().unwrap_or_default();
        let paths = VolumePaths::new(&self.data_dir, &uid, &volume.record);
        let unreadable = |error: std::io::Error| format!("cannot use {}: {error}", paths.dir.display());
        // A volume published before an agent restart does not need its driver, which may be gone. An unreadable record
        // is rewritten.
        let before = match Record::read(&paths.dir) {
            Ok(existing) => existing.map_or(Progress::NotStarted, |existing| existing.progress),
            Err(_) => Progress::Started,
        };
        if before == Progress::Done && tree::is_mount(&paths.target) {
            return Ok(());
        }
        let driver = self.drivers.get(&volume.record.driver).await?;
        let policy = self.policy(&volume.record.driver).await?;
        policy.check_lifecycle_mode(&volume.record)?;
        step.set("NodeGetCapabilities");
        let capabilities = driver.capabilities().await?;
        let attaches = policy.requires_attach() && !volume.record.ephemeral;
        let Record { handle, driver: driver_name, .. } = &volume.record;
        let attachment = attaches.then(|| attachment::name(handle, driver_name, self.sources.node_name()));
        let mut record = Record { attachment, progress: before.min(Progress::Started), ..volume.record.clone() };
        record.write(&paths.dir).map_err(unreadable)?;
        step.set("the volume to be attached to this node");
        let publish_context = self.attachments.acquire(&record, &paths.dir).await?;
        step.set("other work on this volume");
        let guard = Arc::new(self.locks.lock(&record.id()).await);
        record.progress = Progress::Started;
        record.write(&paths.dir).map_err(unreadable)?;
        let group = Owner::from_pod(pod).group;
        let (target, staging) =
            (driver_path(&paths.target, &self.data_dir), driver_path(&paths.staging, &self.data_dir));
        let builder = RequestBuilder { volume, capabilities, group, publish_context, target, staging };
        if capabilities.stage && !record.ephemeral {
            step.set("NodeStageVolume");
            create_dir(&paths.staging)?;
            let secrets = self.secrets(volume.stage_secret.as_ref()).await?;
            driver.stage(&guard, builder.stage(secrets)).await?;
        }
        step.set("NodePublishVolume");
        create_dir(paths.target.parent().unwrap_or(&paths.target))?;
        self.publish(pod, (&driver, &guard), &policy, &builder, &paths.target).await?;
        record.progress = Progress::Done;
        record.write(&paths.dir).map_err(unreadable)
    }

    /// Publishes or republishes a volume at `target`, and applies `fsGroup`.
    pub(super) async fn publish(
        &self,
        pod: &Pod,
        (driver, guard): (&Driver, &VolumeGuard),
        policy: &DriverPolicy,
        builder: &RequestBuilder<'_>,
        target: &Path,
    ) -> Result<(), String> {
        let mut secrets = self.secrets(builder.volume.publish_secret.as_ref()).await?;
        let mut extra_context = policy.pod_info(pod, builder.volume.record.ephemeral);
        if !policy.tokens().is_empty() {
            let tokens = (TOKENS_KEY.to_owned(), self.tokens(pod, policy).await?);
            if policy.tokens_in_secrets() { secrets.extend([tokens]) } else { extra_context.push(tokens) }
        }
        driver.publish(guard, builder.publish(extra_context, secrets)).await?;
        check_published(target, builder.volume.record.block)?;
        if let Some(group) =
            policy.fs_group_to_apply(builder.volume, builder.group).filter(|_| !builder.capabilities.volume_mount_group)
        {
            let (target, on_mismatch) = (target.to_owned(), on_root_mismatch(pod));
            let applied = try_blocking(move || {
                ownership::apply_fs_group(&target, group, on_mismatch)
                    .map_err(VolumeError::io("apply fsGroup to", target))
            });
            applied.await.map_err(|error| chain(&error))?;
        }
        Ok(())
    }

    /// Returns the tokens that a driver requests, as JSON keyed by audience.
    async fn tokens(&self, pod: &Pod, policy: &DriverPolicy) -> Result<String, String> {
        let uid = pod.uid().unwrap_or_default();
        let cache = Arc::clone(self.tokens.lock().entry(uid).or_default());
        let (mut cache, mut all) = (cache.lock_owned().await, Map::new());
        for request in policy.tokens() {
            let source = ServiceAccountTokenProjection {
                audience: Some(request.audience.clone()),
                expiration_seconds: request.expiration_seconds,
                path: String::new(),
            };
            let seconds = request.expiration_seconds.and_then(|seconds| usize::try_from(seconds).ok()).unwrap_or(0);
            let key = (request.audience.clone(), seconds);
            let token = cache.refresh(self.sources.client(), pod, key, &source, self.clock.now()).await?;
            let token = json!({"token": token.text, "expirationTimestamp": token.expires.to_string()});
            all.insert(request.audience.clone(), token);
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

fn create_dir(path: &Path) -> Result<(), String> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o750).create(path);
    created.map_err(|error| format!("cannot create {}: {error}", path.display()))
}

/// Checks that the driver published a directory or block device. Symlinks are rejected, because they could point
/// anywhere on the host.
pub(in crate::volumes) fn check_published(target: &Path, block: bool) -> Result<(), String> {
    // STATX_DONT_SYNC avoids contacting a storage server that may be unresponsive.
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    let found = statx(CWD, target, flags, StatxFlags::TYPE).map(|stat| FileType::from_raw_mode(stat.stx_mode.into()));
    let what = if block { "block device" } else { "directory" };
    match found {
        Ok(kind) if kind == if block { FileType::BlockDevice } else { FileType::Directory } => Ok(()),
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
    async fn driver_tokens_are_cached_until_renewal() {
        let (dir, api) = (tempfile::tempdir().expect("a directory"), FakeApi::default());
        api.put("serviceaccounts", "demo", "default", json!({}));
        let informers = Informers::new(api.client(), CancellationToken::new());
        let sources = Sources::new(&informers, informers.get(), "n1");
        let recorder = Recorder::new(api.client(), "kubelet", None);
        let csi = Csi::new(dir.path(), sources, recorder, Clock::system());
        let tokens = async |uid: &str, audience: &str| {
            let pod = testing::pod(json!({"metadata": {"name": "web", "namespace": "demo", "uid": uid}}));
            let spec = serde_json::from_value(json!({"tokenRequests": [{"audience": audience}]}));
            csi.tokens(&pod, &DriverPolicy::new("x.example", spec.expect("a spec"))).await.expect("tokens")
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
    fn published_symlink_is_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("directory")).expect("created");
        fs::write(path("file"), "").expect("written");
        std::os::unix::fs::symlink("/", path("link")).expect("linked");
        for (name, works) in [("directory", true), ("file", false), ("link", false), ("none", false)] {
            assert_eq!(check_published(&path(name), false).is_ok(), works, "{name}");
            assert!(check_published(&path(name), true).is_err(), "{name} is not a block device");
        }
    }
}
