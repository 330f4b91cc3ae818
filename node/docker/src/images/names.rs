//! Image names in requests, and `POST /images/NAME/tag`.

use corten_image::ImageRef;
use http::StatusCode;

use super::inspect::labels_of;
use super::{Images, find};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

pub(super) async fn tag(images: &Images, request: &Request, name: &str) -> Result<Response> {
    let Some(tag) = new_tag(request)? else {
        return Err(Error::bad_request("repository name must have at least one component"));
    };
    let (name, new_name) = (name.to_owned(), tag.familiar());
    let (id, labels) = images
        .with_store(move |store| {
            let image = find(store, &name)?;
            store.tagger().add_tag(&image, &tag)?;
            Ok((image.id.clone(), labels_of(store, &image)))
        })
        .await?;
    images.emit("tag", &id, &new_name, labels);
    Ok(response::empty(StatusCode::CREATED))
}

/// Returns the name that the parameters `repo` and `tag` give to an image.
pub(super) fn new_tag(request: &Request) -> Result<Option<ImageRef>> {
    let Some(repository) = request.param("repo") else { return Ok(None) };
    let name = with_version(repository, request.param("tag"))?;
    if repository.contains('@') || name.digest().is_some() {
        return Err(Error::bad_request("cannot import digest reference"));
    }
    if name.familiar_repository() == "sha256" {
        return Err(Error::bad_request("refusing to create an ambiguous tag using digest algorithm as name"));
    }
    Ok(Some(name))
}

pub(super) fn parse(text: &str) -> Result<ImageRef> {
    text.parse().map_err(error)
}

/// Parses a name, and replaces its tag by `version`, which is a tag or a digest.
pub(super) fn with_version(text: &str, version: Option<&str>) -> Result<ImageRef> {
    let name = parse(text)?;
    let Some(version) = version else { return Ok(name) };
    let separator = if version.contains(':') { '@' } else { ':' };
    let combined = format!("{}{separator}{version}", name.familiar_repository()).parse::<ImageRef>().ok();
    let combined = combined.filter(|combined| combined.is_same_repository(&name) && combined.version() == version);
    combined.ok_or_else(|| Error::bad_request("invalid tag format"))
}

/// Whether a name states a tag or a digest. Without one, some requests mean all tags.
pub(super) fn has_version(text: &str) -> bool {
    text.rsplit('/').next().is_some_and(|last| last.contains(':'))
}

pub(super) fn familiar(names: &[ImageRef]) -> Vec<String> {
    let mut names: Vec<_> = names.iter().map(ImageRef::familiar).collect();
    names.sort();
    names
}

pub(super) fn not_found(text: &str) -> Error {
    let name = text.parse::<ImageRef>().map_or_else(|_| text.to_owned(), |name| name.familiar());
    Error::not_found(format!("No such image: {name}"))
}

/// Converts an error of the store. Clients match on the start of the message for an invalid name.
pub(super) fn error(error: corten_image::Error) -> Error {
    match error {
        corten_image::Error::InvalidName { why, .. } => {
            Error::bad_request(why.trim_start_matches("couldn't parse image name: "))
        }
        other => other.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_parameter_replaces_the_version() {
        let digest = format!("sha256:{}", "0".repeat(64));
        for (text, version, expected) in [
            ("web:1", None, "web:1"),
            ("web:1", Some("2"), "web:2"),
            ("localhost:5000/web", Some(digest.as_str()), &format!("localhost:5000/web@{digest}")),
            ("web", Some("-1"), "invalid tag format"),
            ("localhost", Some("5000/web"), "invalid tag format"),
            ("Web", None, "invalid reference format: repository name (library/Web) must be lowercase"),
        ] {
            let outcome = with_version(text, version).map_or_else(|error| error.message, |name| name.familiar());
            assert_eq!(outcome, expected);
        }
    }
}
