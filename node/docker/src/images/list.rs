//! `GET /images/json`, and the images in `GET /system/df`.

use std::collections::HashMap;

use corten_base::Timestamp;
use corten_image::{ImageRef, ImageStore, Platform};
use regex::Regex;
use serde_json::{Value, json};

use super::inspect::Described;
use super::{ImageUse, Images, ListImageUses, find, names};
use crate::error::{Error, Result};
use crate::filters::Filters;
use crate::http::{Request, Response, Version, response};
use crate::time;

const FILTERS: [&str; 6] = ["before", "dangling", "label", "reference", "since", "until"];

pub(super) async fn list(images: &Images, uses: ListImageUses<'_>, request: &Request) -> Result<Response> {
    let (filters, version) = (request.filters(&FILTERS)?, request.version);
    let legacy_filter = request.param("filter").filter(|_| version < Version(1, 41));
    let patterns = filters.values("reference").iter().map(String::as_str).chain(legacy_filter);
    let patterns = patterns.map(glob).collect::<Result<Vec<_>>>()?;
    let until = filters.values("until").iter().map(|text| time::parse(text, images.now()));
    let until = until.collect::<Result<Vec<_>>>()?;
    let (containers, with_shared_size) = (containers_by_image(uses()), request.flag("shared-size"));
    let with_manifests = request.flag("manifests") && version >= Version(1, 47);
    let list = images.with_store(move |store| {
        let created = |name: &String| Ok(Described::read(store, find(store, name)?)?.created());
        let times = |filter| filters.values(filter).iter().map(created).collect::<Result<Vec<_>>>();
        let selection = Selection {
            before: times("before")?.into_iter().flatten().chain(until).min(),
            since: times("since")?.into_iter().flatten().max(),
            dangling: filters.boolean("dangling")?,
            filters: &filters,
            patterns,
        };
        let mut stored = Described::read_all(store)?;
        let usage = LayerUsage::of(&stored);
        stored.retain_mut(|image| selection.apply(image));
        let entry = |image: &Described| {
            let mut entry = summary(image, version);
            let users = containers.get(&image.names.id).map_or(&[][..], Vec::as_slice);
            if version >= Version(1, 51) {
                entry["Containers"] = json!(users.len());
            }
            if with_manifests {
                entry["Manifests"] = manifest_summary(store, image, users).into_iter().collect();
            }
            if with_shared_size {
                entry["SharedSize"] = json!(usage.shared_size(image));
            }
            entry
        };
        Ok(stored.iter().map(entry).collect())
    });
    Ok(response::json(&list.await?))
}

/// Returns the total size of the layers, and the entries for `GET /system/df`.
pub(crate) async fn disk_usage(images: &Images, uses: ListImageUses<'_>) -> Result<(u64, Vec<Value>)> {
    let (containers, stored) = (containers_by_image(uses()), images.with_store(Described::read_all).await?);
    let usage = LayerUsage::of(&stored);
    let entry = |image: &Described| {
        let mut entry = summary(image, Version::MAX);
        entry["Containers"] = json!(containers.get(&image.names.id).map_or(0, Vec::len));
        entry["SharedSize"] = json!(usage.shared_size(image));
        entry
    };
    Ok((usage.total_size(), stored.iter().map(entry).collect()))
}

/// The parsed filters.
struct Selection<'a> {
    filters: &'a Filters,
    before: Option<Timestamp>,
    since: Option<Timestamp>,
    dangling: Option<bool>,
    patterns: Vec<Regex>,
}

impl Selection<'_> {
    /// Returns whether an image is selected, and removes the names that match no pattern.
    fn apply(&self, image: &mut Described) -> bool {
        let is_match = |name: &ImageRef| {
            let forms = [name.familiar(), name.familiar_repository()];
            self.patterns.is_empty() || self.patterns.iter().any(|glob| forms.iter().any(|form| glob.is_match(form)))
        };
        let is_dangling = image.names.tags.is_empty();
        image.names.tags.retain(is_match);
        image.names.digests.retain(is_match);
        let has_name = !(image.names.tags.is_empty() && image.names.digests.is_empty());
        let created = image.created();
        (has_name || self.patterns.is_empty())
            && self.dangling.is_none_or(|wanted| if wanted { is_dangling } else { has_name })
            && self.before.is_none_or(|before| created.is_some_and(|created| created < before))
            && self.since.is_none_or(|since| created.is_some_and(|created| created > since))
            && self.filters.matches_labels(&image.labels())
    }
}

/// The size of each layer and the number of images that have it, by the diff IDs up to it.
pub(super) struct LayerUsage(HashMap<String, (u64, usize)>);

impl LayerUsage {
    pub(super) fn of<'a>(stored: impl IntoIterator<Item = &'a Described>) -> Self {
        let mut layers = HashMap::new();
        for (chain, size) in stored.into_iter().flat_map(chains) {
            layers.entry(chain).or_insert((size, 0)).1 += 1;
        }
        Self(layers)
    }

    pub(super) fn total_size(&self) -> u64 {
        self.0.values().map(|(size, _)| size).sum()
    }

    fn shared_size(&self, image: &Described) -> u64 {
        chains(image)
            .filter(|(chain, _)| self.0.get(chain).is_some_and(|usage| usage.1 > 1))
            .map(|(_, size)| size)
            .sum()
    }
}

/// Returns a key for each layer of an image that also depends on the layers below it, and the layer's size.
fn chains(image: &Described) -> impl Iterator<Item = (String, u64)> {
    image.details.layers.iter().zip(&image.sizes).scan(String::new(), |chain, (layer, size)| {
        chain.extend(layer.diff_id.chars().skip("sha256:".len()).take(16));
        Some((chain.clone(), *size))
    })
}

fn summary(image: &Described, version: Version) -> Value {
    let (mut tags, mut digests) = (names::familiar(&image.names.tags), names::familiar(&image.names.digests));
    if version < Version(1, 43) && tags.is_empty() && digests.is_empty() {
        tags.push("<none>:<none>".to_owned());
        digests.push("<none>@<none>".to_owned());
    }
    let mut entry = json!({
        "Containers": -1,
        "Created": image.created().map_or(0, Timestamp::as_second),
        "Id": image.names.id,
        "Labels": Some(image.labels()).filter(|labels| !labels.is_empty()),
        "ParentId": image.parent(),
        "RepoDigests": digests,
        "RepoTags": tags,
        "SharedSize": -1,
        "Size": image.size(),
    });
    if version < Version(1, 44) {
        entry["VirtualSize"] = json!(image.size());
    }
    entry
}

/// Returns the entry of `Manifests`, from which the CLI takes the content size; `None` if the image was just removed.
fn manifest_summary(store: &ImageStore, image: &Described, containers: &[String]) -> Option<Value> {
    let (descriptor, content) = store.catalog().manifest_descriptor(&image.details.manifest).ok()?;
    Some(json!({
        "ID": image.details.manifest,
        "Descriptor": descriptor,
        "Available": true,
        "Kind": "image",
        "Size": {"Content": content, "Total": content.saturating_add(image.size())},
        "ImageData": {
            "Platform": Platform::of_config(&image.details.config).to_config(),
            "Containers": containers,
            "Size": {"Unpacked": image.size()},
        },
    }))
}

/// Returns the IDs of containers by image ID.
fn containers_by_image(uses: Vec<ImageUse>) -> HashMap<String, Vec<String>> {
    let mut containers: HashMap<_, Vec<_>> = HashMap::new();
    for used in uses {
        containers.entry(used.image_id).or_default().push(used.container_id);
    }
    containers
}

/// Translates a pattern of Go's `path.Match`.
fn glob(pattern: &str) -> Result<Regex> {
    let (mut regex, mut in_class, mut letters) = (String::new(), false, pattern.chars());
    while let Some(letter) = letters.next() {
        match (letter, in_class) {
            ('*', false) => regex.push_str("[^/]*"),
            ('?', false) => regex.push_str("[^/]"),
            ('[', false) | (']', true) => {
                in_class = !in_class;
                regex.push(letter);
            }
            ('^' | '-', true) => regex.push(letter),
            ('\\', _) => regex.push_str(&regex::escape(&letters.next().unwrap_or('\\').to_string())),
            _ => regex.push_str(&regex::escape(&letter.to_string())),
        }
    }
    Regex::new(&format!("^{regex}$"))
        .map_err(|_| Error::bad_request(format!("invalid filter 'reference={pattern}': syntax error in pattern")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_stay_within_a_path_component() {
        for (pattern, name, expected) in [
            ("busy*", "busybox:latest", true),
            ("busy*", "busy/box", false),
            ("*/*:v?", "team/web:v1", true),
            ("web:[^a-c]", "web:d", true),
            ("a.b", "a-b", false),
            ("web", "web2", false),
        ] {
            assert_eq!(glob(pattern).unwrap().is_match(name), expected, "{pattern} {name}");
        }
        assert!(glob("web[").is_err());
    }
}
