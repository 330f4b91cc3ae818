//! Decides which namespaces may use the registry's images.

use corten_admin_api::repositories::INHERIT_ANNOTATION;
use corten_apiserver::{Identity, ImagePolicy, ImageUse};
use corten_image::ImageRef;
use corten_registry::{former_owner, had_other_owner};
use corten_store::Snapshot;
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::registry::ClusterRegistry;
use crate::user::{GROUP, RESOURCE, owners, split};

impl ImagePolicy for ClusterRegistry {
    fn is_isolated(&self) -> bool {
        self.cx.config.current().options.image_isolation
    }

    fn may_use(&self, namespace: &str, image: &str) -> ImageUse {
        if !self.is_isolated() {
            return ImageUse::Allowed;
        }
        self.decide(namespace, image).unwrap_or_else(|why| {
            ImageUse::Denied(format!("image-isolation keeps the namespace {namespace} from using {image}: {why}"))
        })
    }

    fn authorize_inheritance(&self, user: &Identity, namespace: &str) -> Result<(), String> {
        if !corten_registry::had_predecessor(&self.names.store.snapshot(), namespace) {
            return Ok(());
        }
        self.authorize_pull(user.clone(), "").map_err(|why| format!("cannot set {INHERIT_ANNOTATION}: {why}"))
    }

    fn orphan<'a>(&'a self, namespace: &'a str, uid: &'a str) -> BoxFuture<'a, std::io::Result<()>> {
        self.registry.orphan(namespace, uid).boxed()
    }
}

impl ClusterRegistry {
    fn decide(&self, namespace: &str, image: &str) -> Result<ImageUse, String> {
        if image.starts_with("sha256:") {
            return Err("an image ID names no repository; use the image's name".to_owned());
        }
        let snapshot = self.names.store.snapshot();
        let Some(name) = self.names.parse(image).or_else(|| self.unlisted_alias(&snapshot, image)) else {
            return Ok(ImageUse::Allowed);
        };
        let repository = name.repository();
        let (owner, _) = split(repository);
        // Whoever creates pods can use any service account, so one stands for all.
        if owner != namespace
            && self.authorize_pull(Identity::service_account(namespace, "default"), repository).is_err()
        {
            return Err(format!(
                "it belongs to {owner}, which shares its images with `kubectl -n {owner} create rolebinding \
                 images-for-{namespace} --clusterrole=corten:registry-viewer \
                 --group=system:serviceaccounts:{namespace}`"
            ));
        }
        let digest = self.digest(&snapshot, &name);
        let former = name.digest().or(digest.as_deref()).and_then(|digest| former_owner(&snapshot, repository, digest));
        if let Some(uid) = former {
            check_inherited(&snapshot, owner, &uid)?;
        }
        // Workers serve their copies by digest, for any repository.
        if let (Some(wanted), None) = (name.digest(), &digest)
            && !self.names.find_all(&snapshot, &[wanted].into()).is_empty()
        {
            return Err(format!("the repository {repository} does not have that digest; push the image there"));
        }
        let is_certain = name.digest().is_some() && digest.is_some();
        Ok(if is_certain || !had_other_owner(&snapshot, repository) { ImageUse::Allowed } else { ImageUse::AfterPull })
    }

    /// Parses a name under which a node may reach an image of the registry, although no server has that name. A worker
    /// also knows the port of the proxy that it joined through, and serves its copies for any host.
    fn unlisted_alias(&self, snapshot: &Snapshot, image: &str) -> Option<ImageRef> {
        let name: ImageRef = image.parse().ok()?;
        let is_stored = || self.digest(snapshot, &name).is_some();
        // The image may be pushed after the pod is admitted.
        let has_namespace = || !owners(snapshot, split(name.repository()).0).is_empty();
        let may_reach = if self.names.has_host(name.registry()) {
            has_namespace() || is_stored()
        } else {
            name.digest().is_some() && is_stored()
        };
        may_reach.then_some(name)
    }

    /// Returns the digest that the registry has for a name, whatever its host.
    fn digest(&self, snapshot: &Snapshot, name: &ImageRef) -> Option<String> {
        let recorded =
            corten_registry::find(snapshot, &self.names.members(snapshot), name.repository(), name.version());
        let stored = || corten_registry::stored_digest(&self.names.images_dir, name.repository(), name.version());
        recorded.map(|pushed| pushed.digest).or_else(stored)
    }

    fn authorize_pull(&self, user: Identity, repository: &str) -> Result<(), String> {
        let (namespace, name) = split(repository);
        let api = self.cx.api().map_err(|_| "the server is stopping")?;
        api.caller(user).authorize("get", GROUP, RESOURCE, namespace, name)
    }
}

fn check_inherited(snapshot: &Snapshot, namespace: &str, uid: &str) -> Result<(), String> {
    let mut uids = owners(snapshot, namespace);
    if uids.iter().any(|known| known == uid) {
        return Ok(());
    }
    // The annotation needs the others, but not the namespace's own.
    let create = if uids.pop().is_some() { "" } else { "create it and " };
    uids.push(uid.to_owned());
    Err(format!(
        "it belongs to a deleted namespace; push it again, or have an administrator {create}run `kubectl annotate \
         --overwrite namespace {namespace} {INHERIT_ANNOTATION}={}`",
        uids.join(",")
    ))
}
