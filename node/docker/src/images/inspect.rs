//! `GET /images/NAME/json` and `GET /images/NAME/history`.

use corten_base::Timestamp;
use corten_image::{ImageDetails, ImageStore, NamedImage, Platform};
use serde_json::{Value, json};

use super::{Images, find, names};
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::http::{Request, Response, Version, response};
use crate::time;

/// An image with its config and the sizes of its layers.
pub(super) struct Described {
    pub(super) names: NamedImage,
    pub(super) details: ImageDetails,
    /// Unpacked sizes, lowest layer first.
    pub(super) sizes: Vec<u64>,
}

impl Described {
    /// Reads an image's documents. It blocks.
    pub(super) fn read(store: &ImageStore, names: NamedImage) -> Result<Self> {
        let details = store.catalog().details_of(&names.manifest)?;
        Ok(Self { sizes: store.layer_store().unpacked_sizes(&details.layers)?, names, details })
    }

    /// Reads all images, newest first. Damaged ones and those that are being removed are left out.
    pub(super) fn read_all(store: &ImageStore) -> Result<Vec<Self>> {
        let mut images: Vec<_> =
            store.catalog().named_images()?.into_iter().filter_map(|names| Self::read(store, names).ok()).collect();
        images.sort_by_cached_key(|image| std::cmp::Reverse(image.created()));
        Ok(images)
    }

    pub(super) fn created(&self) -> Option<Timestamp> {
        created(&self.details.config)
    }

    pub(super) fn size(&self) -> u64 {
        self.sizes.iter().sum()
    }

    pub(super) fn labels(&self) -> Labels {
        labels(&self.details.config)
    }

    /// The ID of the image that this one was committed from, or an empty string.
    pub(super) fn parent(&self) -> &str {
        text(&self.details.config, "parent")
    }
}

/// Returns an image's labels for an event; none if it is damaged. It blocks.
pub(super) fn labels_of(store: &ImageStore, image: &NamedImage) -> Labels {
    store.catalog().details_of(&image.manifest).map(|details| labels(&details.config)).unwrap_or_default()
}

pub(super) fn labels(config: &Value) -> Labels {
    let labels = config["config"]["Labels"].as_object().into_iter().flatten();
    labels.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned())).collect()
}

pub(super) fn platform(request: &Request) -> Result<Option<Platform>> {
    platform_in(request, "platform")
}

/// Parses a parameter that is a JSON object, or `OS/ARCHITECTURE`.
pub(super) fn platform_in(request: &Request, parameter: &str) -> Result<Option<Platform>> {
    if request.params(parameter).count() > 1 {
        return Err(Error::bad_request("multiple platform parameters not supported"));
    }
    let parse = |text: &str| match serde_json::from_str::<Value>(text) {
        Ok(object) if object.is_object() => Ok(Platform::of_config(&object)),
        _ => text.parse().map_err(|error: corten_image::Error| Error::bad_request(error.to_string())),
    };
    request.param(parameter).map(parse).transpose()
}

/// Fails unless an image is for the `wanted` platform.
pub(super) fn check_platform(name: &str, config: &Value, wanted: Option<&Platform>) -> Result<()> {
    let found = Platform::of_config(config);
    match wanted {
        Some(wanted) if !found.matches(wanted) => Err(Error::not_found(format!(
            "image with reference {name} was found but its platform ({found}) does not match the specified platform \
             ({wanted})"
        ))),
        _ => Ok(()),
    }
}

pub(super) async fn inspect(images: &Images, request: &Request, name: &str) -> Result<Response> {
    Ok(response::json(&document(&describe(images, request, name).await?, request.version)))
}

pub(super) async fn history(images: &Images, request: &Request, name: &str) -> Result<Response> {
    Ok(response::json(&steps(&describe(images, request, name).await?).into()))
}

async fn describe(images: &Images, request: &Request, name: &str) -> Result<Described> {
    let (wanted, text) = (platform(request)?, name.to_owned());
    let image = images.with_store(move |store| Described::read(store, find(store, &text)?)).await?;
    check_platform(name, &image.details.config, wanted.as_ref()).map(|()| image)
}

fn document(image: &Described, version: Version) -> Value {
    let config = &image.details.config;
    let tag_time = image.names.tag_time.and_then(|micros| Timestamp::from_microsecond(micros.try_into().ok()?).ok());
    let mut document = json!({
        "Id": image.names.id,
        "RepoTags": names::familiar(&image.names.tags),
        "RepoDigests": names::familiar(&image.names.digests),
        "Parent": image.parent(),
        "Comment": config["comment"].as_str().or_else(|| config["history"].as_array()?.last()?["comment"].as_str()).unwrap_or(""),
        "DockerVersion": text(config, "docker_version"),
        "Author": text(config, "author"),
        "Architecture": text(config, "architecture"),
        "Os": config["os"].as_str().unwrap_or("linux"),
        "Size": image.size(),
        "GraphDriver": {"Data": {}, "Name": "overlay2"},
        "RootFS": {"Type": "layers"},
        "Metadata": {"LastTagTime": time::format(tag_time)},
        "Config": run_config(&config["config"], version),
    });
    if !image.details.layers.is_empty() {
        document["RootFS"]["Layers"] = image.details.layers.iter().map(|layer| layer.diff_id.as_str()).collect();
    }
    let mut optional = vec![("Variant", "variant"), ("OsVersion", "os.version")];
    if image.created().is_some() || version < Version(1, 44) {
        document["Created"] = json!(time::format(image.created()));
    }
    if version < Version(1, 44) {
        document["VirtualSize"] = json!(image.size());
    }
    if version < Version(1, 45) {
        document["ContainerConfig"] = run_config(&config["container_config"], version);
        optional.push(("Container", "container"));
    }
    for (field, key) in optional.into_iter().filter(|(_, key)| !text(config, key).is_empty()) {
        document[field] = config[key].clone();
    }
    document
}

/// Completes the `config` object of an image config with the fields that this API version always has.
fn run_config(stored: &Value, version: Version) -> Value {
    let mut config = json!({
        "Cmd": null, "Entrypoint": null, "Env": null, "Labels": null, "OnBuild": null, "User": "", "Volumes": null,
        "WorkingDir": "",
    });
    if version < Version(1, 50) {
        for field in ["AttachStderr", "AttachStdin", "AttachStdout", "OpenStdin", "StdinOnce", "Tty"] {
            config[field] = json!(false);
        }
        for field in ["Domainname", "Hostname", "Image"] {
            config[field] = json!("");
        }
    }
    for (key, value) in stored.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        if let Some(field) = RUN_CONFIG_FIELDS.iter().find(|field| field.eq_ignore_ascii_case(key)) {
            config[field] = value.clone();
        }
    }
    config
}

/// The fields of a container's `Config` that an image has too.
pub(crate) const RUN_CONFIG_FIELDS: [&str; 13] = [
    "ArgsEscaped",
    "Cmd",
    "Entrypoint",
    "Env",
    "ExposedPorts",
    "Healthcheck",
    "Labels",
    "OnBuild",
    "Shell",
    "StopSignal",
    "User",
    "Volumes",
    "WorkingDir",
];

/// Returns the history, newest step first. A layer without a history entry gets an empty one.
fn steps(image: &Described) -> Vec<Value> {
    let step = |entry: &Value, size: u64| {
        json!({
            "Id": "<missing>",
            "Created": created(entry).map_or(0, Timestamp::as_second),
            "CreatedBy": text(entry, "created_by"),
            "Tags": null,
            "Size": size,
            "Comment": text(entry, "comment"),
        })
    };
    let (mut steps, mut sizes) = (Vec::new(), image.sizes.iter().copied());
    for entry in image.details.config["history"].as_array().into_iter().flatten() {
        steps.push(step(entry, if entry["empty_layer"] == true { 0 } else { sizes.next().unwrap_or(0) }));
    }
    steps.extend(sizes.map(|size| step(&Value::Null, size)));
    steps.reverse();
    if let Some(top) = steps.first_mut() {
        top["Id"] = json!(image.names.id);
        top["Tags"] = json!(Some(names::familiar(&image.names.tags)).filter(|tags| !tags.is_empty()));
    }
    steps
}

fn created(object: &Value) -> Option<Timestamp> {
    text(object, "created").parse().ok()
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}
