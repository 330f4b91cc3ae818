//! The options that replace storage and ingress classes.

use std::str::FromStr;

use corten_api::names::is_object_name;

/// `OLD=NEW`, or `NEW` for every class that no other mapping names.
#[derive(Clone)]
pub(super) struct Mapping {
    old: Option<String>,
    new: String,
}

impl FromStr for Mapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (old, new) = text.split_once('=').map_or((None, text), |(old, new)| (Some(old), new));
        match old.into_iter().chain([new]).all(is_object_name) {
            true => Ok(Self { old: old.map(str::to_owned), new: new.to_owned() }),
            false => Err("expected the name of a class, or OLD=NEW"),
        }
    }
}

/// Returns the replacement that the options give for this very class or, with `None`, for all others.
pub(super) fn replacement<'a>(mappings: &'a [Mapping], old: Option<&str>) -> Option<&'a str> {
    mappings.iter().rfind(|mapping| mapping.old.as_deref() == old).map(|mapping| mapping.new.as_str())
}
