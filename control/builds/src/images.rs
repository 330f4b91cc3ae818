//! The registry as a remote build sees it: with its user's permissions, and with names relative to its namespace.

use std::sync::Arc;

use bytes::Bytes;
use corten_api::status::Status;
use corten_apiserver::{Identity, ImageUse, Incoming, Server};
use corten_build_api::{BaseImage, Image};
use corten_cluster_images::{ClusterUser, Names};
use corten_image::ImageRef;
use corten_registry::{Registry, User, Verb};
use corten_server::forbidden;
use http::header::CONTENT_TYPE;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The name of a build without a tag.
const DEFAULT_NAME: &str = "untagged";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const MAX_DOCUMENT_BYTES: usize = 1 << 20;

pub(crate) struct Images {
    pub(crate) server: Arc<Server>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) names: Arc<Names>,
    pub(crate) user: Identity,
    pub(crate) namespace: String,
    /// The registry's name in the results.
    pub(crate) host: String,
    /// The build only reads the settings of an image, which it names as a pod does.
    pub(crate) is_inspection: bool,
}

#[derive(Deserialize)]
pub(crate) struct Manifest {
    pub(crate) config: Descriptor,
    pub(crate) layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) digest: String,
}

impl Images {
    /// Returns the full names of a build, if the user may push them. Only an inspection has none.
    pub(crate) fn targets(&self, tags: &[String]) -> Result<Vec<ImageRef>, Status> {
        let target = |tag: &str| {
            let name = self.qualify(tag)?;
            if name.digest().is_some() {
                return Err(Status::bad_request(format!("build tag cannot contain a digest: {tag}")));
            }
            let denied =
                |why| format!("cannot push {name}: {why}\nhint: a remote build needs the role edit in its namespace");
            let authorize = |verb| self.user().authorize(verb, name.repository());
            authorize(Verb::Push).and(authorize(Verb::Pull)).map_err(|why| forbidden(denied(why)))?;
            Ok(name)
        };
        let default = (tags.is_empty() && !self.is_inspection).then_some(DEFAULT_NAME);
        tags.iter().map(String::as_str).chain(default).map(target).collect()
    }

    /// Returns the name in the registry under which a build with this tag is stored.
    fn qualify(&self, tag: &str) -> Result<ImageRef, Status> {
        let name = self.names.parse(tag).map_or_else(|| in_namespace(&self.host, &self.namespace, tag), Ok);
        name.map_err(|error| Status::bad_request(error.to_string()))
    }

    /// Returns the image that was last built with this tag.
    pub(crate) async fn describe(&self, tag: &str) -> Result<Option<Image>, Status> {
        let name = self.qualify(tag)?;
        let Some(manifest) = self.manifest(&name).await? else { return Ok(None) };
        // An index has no single config.
        let Ok(Manifest { config, .. }) = serde_json::from_slice(&manifest) else { return Ok(None) };
        let config = self.request(Method::GET, &name, &format!("blobs/{}", config.digest), full(Bytes::new())).await?;
        Ok(config.map(|config| image(&[name], &manifest, &config)))
    }

    /// Decides whether the build's pod may use a base image, and how it gets it.
    pub(crate) async fn resolve(&self, base: &str, pull: bool) -> Result<BaseImage, String> {
        let name = self.pin(base, pull).await.map_err(|status| status.message)?;
        match self.server.may_use_image(&self.namespace, &name) {
            ImageUse::Allowed => Ok(BaseImage { name, pull }),
            ImageUse::AfterPull => Ok(BaseImage { name, pull: true }),
            ImageUse::Denied(why) => Err(why),
        }
    }

    /// Names an image of the registry by its digest. As on a node, an earlier build with that name takes precedence over
    /// another registry, unless the user asks for a pull.
    async fn pin(&self, base: &str, pull: bool) -> Result<String, Status> {
        let name = if pull || self.is_inspection { self.names.parse(base) } else { self.qualify(base).ok() };
        if let Some(name) = name.filter(|name| self.user().authorize(Verb::Pull, name.repository()).is_ok())
            && let Some(manifest) = self.manifest(&name).await?
        {
            return Ok(by_digest(&name, &manifest));
        }
        Ok(base.to_owned())
    }

    async fn manifest(&self, name: &ImageRef) -> Result<Option<Bytes>, Status> {
        self.request(Method::GET, name, &format!("manifests/{}", name.version()), full(Bytes::new())).await
    }

    pub(crate) async fn has_blob(&self, name: &ImageRef, digest: &str) -> Result<bool, Status> {
        Ok(self.request(Method::HEAD, name, &format!("blobs/{digest}"), full(Bytes::new())).await?.is_some())
    }

    pub(crate) async fn put_blob(&self, name: &ImageRef, digest: &str, content: Incoming) -> Result<(), Status> {
        self.request(Method::POST, name, &format!("blobs/uploads/?digest={digest}"), content).await.map(drop)
    }

    pub(crate) async fn put_manifest(&self, name: &ImageRef, manifest: Bytes) -> Result<(), Status> {
        self.request(Method::PUT, name, &format!("manifests/{}", name.version()), full(manifest)).await.map(drop)
    }

    /// Returns `None` if a read finds nothing.
    async fn request(
        &self,
        method: Method,
        name: &ImageRef,
        path: &str,
        body: Incoming,
    ) -> Result<Option<Bytes>, Status> {
        let is_read = method.is_safe();
        let content_type = if method == Method::PUT { MANIFEST } else { "application/octet-stream" };
        let request = Request::builder().method(method).uri(format!("/v2/{}/{path}", name.repository()));
        let request = request.header(CONTENT_TYPE, content_type).body(body).map_err(Status::internal)?;
        let (head, body) = self.registry.handle(Some(Box::new(self.user())), request).await.into_parts();
        let body = Limited::new(body, MAX_DOCUMENT_BYTES).collect().await.map_err(Status::internal)?.to_bytes();
        match head.status {
            StatusCode::NOT_FOUND if is_read => Ok(None),
            code if code.is_success() => Ok(Some(body)),
            code => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                let why = error["errors"][0]["message"].as_str().map_or_else(|| code.to_string(), str::to_owned);
                Err(Status::failure(code.as_u16(), "RegistryError", format!("the registry refused {name}: {why}")))
            }
        }
    }

    fn user(&self) -> ClusterUser {
        ClusterUser::new(self.server.caller(self.user.clone()), &self.names)
    }
}

pub(crate) fn full(content: Bytes) -> Incoming {
    Full::new(content).map_err(Into::into).boxed_unsync()
}

pub(crate) fn image(names: &[ImageRef], manifest: &[u8], config: &[u8]) -> Image {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Config {
        architecture: String,
        config: Value,
    }
    let parsed: Config = serde_json::from_slice(config).unwrap_or_default();
    Image {
        id: digest(config),
        reference: names.first().map(|name| by_digest(name, manifest)).unwrap_or_default(),
        tags: names.iter().map(ToString::to_string).collect(),
        architecture: parsed.architecture,
        config: parsed.config,
    }
}

fn by_digest(name: &ImageRef, manifest: &[u8]) -> String {
    format!("{}/{}@{}", name.registry(), name.repository(), digest(manifest))
}

fn digest(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

/// Moves the name of another registry below a namespace of the cluster's.
fn in_namespace(host: &str, namespace: &str, tag: &str) -> corten_image::Result<ImageRef> {
    let name: ImageRef = tag.parse()?;
    let repository = name.familiar_repository().to_lowercase().replace(':', "_");
    let separator = if name.digest().is_some() { '@' } else { ':' };
    format!("{host}/{namespace}/{repository}{separator}{}", name.version()).parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_stays_in_the_namespace() {
        for (tag, expected) in [
            ("app", "app:latest"),
            ("docker.io/library/app:1", "app:1"),
            ("other/app:1", "other/app:1"),
            ("Registry.example:5000/team/app:V1", "registry.example_5000/team/app:V1"),
        ] {
            let name = in_namespace("cluster.example:6443", "shop", tag).unwrap();
            assert_eq!(name.to_string(), format!("cluster.example:6443/shop/{expected}"));
        }
        assert!(in_namespace("cluster.example:6443", "shop", "../other/app").is_err());
    }
}
