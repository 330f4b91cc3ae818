//! `GET /images/get` and `POST /images/load`: `docker save` and `docker load`.

use std::io;

use corten_image::{ImageRef, ImageStore, NamedImage, UNTAGGED_REPOSITORY};
use http::StatusCode;
use serde_json::json;

use super::progress::error_line;
use super::{Images, find, inspect, names};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

pub(super) async fn save(images: &Images, request: &Request, names: Vec<String>) -> Result<Response> {
    let platform = inspect::platform(request)?;
    let (archive, events) = images
        .with_store(move |store| {
            let (mut images, mut events) = (Vec::new(), Vec::new());
            for name in &names {
                for image in select(store, name)? {
                    let config = store.catalog().details_of(&image.manifest)?.config;
                    inspect::check_platform(name, &config, platform.as_ref())?;
                    if !events.iter().any(|(id, _)| *id == image.id) {
                        events.push((image.id.clone(), inspect::labels(&config)));
                    }
                    images.push(image);
                }
            }
            Ok((store.archive(images)?, events))
        })
        .await?;
    for (id, labels) in events {
        images.emit("save", &id, &id, labels);
    }
    let (response, body) = response::stream(response::TAR);
    tokio::spawn(async move {
        let output = body.writer();
        if !matches!(tokio::task::spawn_blocking(move || archive.write(output)).await, Ok(Ok(()))) {
            body.abort(io::Error::other("cannot write the archive")).await;
        }
    });
    Ok(response)
}

/// Returns the images for a name, with the tags to save: all tags of a bare repository, and none for an ID or digest.
fn select(store: &ImageStore, text: &str) -> Result<Vec<NamedImage>> {
    let name = text.parse::<ImageRef>().ok();
    if let Some(name) = name.as_ref().filter(|_| !names::has_version(text)) {
        let mut images = store.catalog().named_images()?;
        images.retain_mut(|image| {
            image.tags.retain(|tag| tag.is_same_repository(name));
            !image.tags.is_empty()
        });
        if !images.is_empty() {
            return Ok(images);
        }
    }
    let mut image = find(store, text)?;
    image.tags.retain(|tag| Some(tag) == name.as_ref());
    Ok(vec![image])
}

pub(super) async fn load(images: &Images, request: Request) -> Result<Response> {
    let has_platform = request.param("platform").is_some();
    let loaded = images.with_upload(request, move |store, input| {
        if has_platform {
            return Err(Error::unsupported("selecting a platform to load"));
        }
        let before = store.catalog().named_images()?;
        let (mut texts, mut events) = (Vec::new(), Vec::new());
        for (name, image) in store.load(input, "the archive")? {
            if let Some(old) = before.iter().find(|old| old.id != image.id && old.tags.contains(&name)) {
                let (name, id) = (name.familiar(), &old.id);
                texts.push(format!(
                    "The image {name} already exists, renaming the old one with ID {id} to empty string\n"
                ));
            }
            let is_named = name.familiar_repository() != UNTAGGED_REPOSITORY;
            let text = if is_named { format!("image: {}", name.familiar()) } else { format!("image ID: {}", image.id) };
            texts.push(format!("Loaded {text}\n"));
            if !events.iter().any(|(id, _)| *id == image.id) {
                let labels = store.catalog().details(&image.id)?.map(|details| inspect::labels(&details.config));
                events.push((image.id, labels.unwrap_or_default()));
            }
        }
        Ok((texts, events))
    });
    let lines = match loaded.await {
        Err(error) => vec![error_line(&error)],
        Ok((texts, events)) => {
            for (id, labels) in events {
                images.emit("load", &id, &id, labels);
            }
            texts.into_iter().map(|text| json!({"stream": text})).collect()
        }
    };
    let body: String = lines.iter().flat_map(|line| [line.to_string(), "\r\n".to_owned()]).collect();
    Ok(response::bytes(StatusCode::OK, response::JSON, body))
}
