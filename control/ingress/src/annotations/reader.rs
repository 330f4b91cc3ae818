//! Hands out each annotation once, and collects the problems with them.

use std::collections::BTreeMap;

use super::unsupported::{self, Effect};
use super::values::{self, Parsed};
use crate::metadata::Metadata;

const OWN_DOMAIN: &str = "ingress.corten.dev";
const NGINX_DOMAIN: &str = "nginx.ingress.kubernetes.io";
const ALLOW_HTTP_KEY: &str = "kubernetes.io/ingress.allow-http";
/// Other names of an annotation.
const SYNONYMS: [(&str, &str); 2] =
    [("whitelist-source-range", "allowlist-source-range"), ("limit-whitelist", "limit-allowlist")];

#[derive(Default)]
pub(super) struct Reader<'a> {
    /// The key and the value of each name.
    unread: BTreeMap<&'a str, (&'a str, &'a str)>,
    /// The name, key and value of those for other controllers.
    foreign: Vec<(&'a str, &'a str, &'a str)>,
    errors: Vec<String>,
    ignored: Vec<String>,
    /// The size of the values.
    pub(super) bytes: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(metadata: &'a Metadata) -> Self {
        let mut reader = Self::default();
        for (key, value) in &metadata.annotations {
            let (domain, name) = key.split_once('/').unwrap_or(("", key));
            let name = SYNONYMS.iter().find(|(other, _)| *other == name).map_or(name, |(_, name)| name);
            let value = value.trim();
            if is_supported(domain) || key == ALLOW_HTTP_KEY {
                reader.add(name, key, value);
            } else if unsupported::is_for_a_proxy(domain, name) {
                reader.foreign.push((name, key, value));
            }
        }
        // Charts repeat an annotation with the prefixes of several controllers.
        reader.foreign.retain(|(name, _, value)| reader.unread.get(name).is_none_or(|(_, other)| other != value));
        reader
    }

    fn add(&mut self, name: &'a str, key: &'a str, value: &'a str) {
        // Charts write an empty value for an option that is not set.
        if value.is_empty() && !key.starts_with(OWN_DOMAIN) && unsupported::effect(name, value) != Effect::MayRestrict {
            return;
        }
        self.bytes += value.len();
        if let Some((other, _)) = self.unread.insert(name, (key, value)).filter(|(_, other)| *other != value) {
            self.errors.push(format!("{other} and {key} disagree; remove one"));
        }
    }

    /// An invalid value makes the route invalid.
    pub(super) fn read<T>(&mut self, name: &str, parse: impl FnOnce(&str) -> Parsed<T>) -> Option<T> {
        let (key, value) = self.unread.remove(name)?;
        parse(value).map_err(|why| self.errors.push(describe(key, value, &why))).ok()
    }

    /// Reads an annotation without which the route still works. With nginx's prefix, an invalid one is only reported.
    pub(super) fn try_read<T>(&mut self, name: &str, parse: impl FnOnce(&str) -> Parsed<T>) -> Option<T> {
        let (key, value) = self.unread.remove(name)?;
        let problems = if key.starts_with(OWN_DOMAIN) { &mut self.errors } else { &mut self.ignored };
        parse(value).map_err(|why| problems.push(describe(key, value, &why))).ok()
    }

    pub(super) fn flag(&mut self, name: &str, default: bool) -> bool {
        self.read(name, values::flag).unwrap_or(default)
    }

    pub(super) fn refuse(&mut self, why: &str) {
        self.errors.push(why.to_owned());
    }

    pub(super) fn ignore(&mut self, what: String) {
        self.ignored.push(what);
    }

    /// Returns why the object must not be served, and the annotations that have no effect.
    pub(super) fn finish(self) -> (Vec<String>, Vec<String>) {
        let Self { unread, foreign, mut errors, mut ignored, .. } = self;
        for (name, key, value) in unread.into_iter().map(|(name, (key, value))| (name, key, value)).chain(foreign) {
            match unsupported::effect(name, value) {
                _ if key.starts_with(OWN_DOMAIN) => {
                    errors.push(format!("{key} is unknown, needs another annotation, or is not for this kind"));
                }
                Effect::MayRestrict => {
                    errors.push(format!("{key} is not supported and may restrict access; remove or replace it"));
                }
                Effect::Missing => ignored.push(key.to_owned()),
                Effect::Given => {}
            }
        }
        (errors, ignored)
    }
}

/// Whether the proxy reads the annotations of this domain.
pub(super) fn is_supported(domain: &str) -> bool {
    domain == OWN_DOMAIN || domain == NGINX_DOMAIN
}

fn describe(key: &str, value: &str, why: &str) -> String {
    format!("{key} is {:?}: {why:.200}", format!("{value:.100}"))
}
