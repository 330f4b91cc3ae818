//! Routing objects. Those of Gateway API are custom resources, so all are read as JSON.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use corten_api::api::core::v1::ObjectReference;
use corten_client::Key;
use kube::core::ApiResource;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use crate::annotations::Options;
use crate::metadata::{Kind, Metadata};

pub(crate) type Objects = BTreeMap<Key, Arc<Object>>;

/// One version of an object, with the results that depend on nothing else.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Object {
    pub(crate) kind: Kind,
    pub(crate) metadata: Metadata,
    /// Or the data of a ConfigMap.
    #[serde(alias = "data")]
    pub(crate) spec: Value,
    pub(crate) status: Value,
    #[serde(skip)]
    options: OnceLock<Options>,
    #[serde(skip)]
    www_hosts: OnceLock<Vec<(String, String)>>,
    #[serde(skip)]
    regexes: Mutex<HashMap<String, Result<(), String>>>,
}

impl Object {
    pub(crate) fn namespace(&self) -> &str {
        &self.metadata.namespace
    }

    pub(crate) fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.get(key).map(String::as_str)
    }

    pub(crate) fn options(&self) -> &Options {
        self.options.get_or_init(|| Options::parse(self.kind, &self.metadata))
    }

    /// Returns each host of an Ingress, with the name that differs from it by `www.`.
    pub(crate) fn www_hosts(&self) -> &[(String, String)] {
        self.www_hosts.get_or_init(|| {
            let hosts = self.spec.list("rules").iter().map(|rule| rule.text("host"));
            let other = |host: &str| host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
            hosts.filter(|it| !it.is_empty() && !it.starts_with('*')).map(|it| (it.to_owned(), other(it))).collect()
        })
    }

    /// Validates one of its regular expressions, in the largest form that the proxy compiles.
    pub(crate) fn check_regex(&self, pattern: &str) -> Result<(), String> {
        let compile = || corten_routes::regex(pattern).and(corten_routes::regex(&format!("(?i)^(?:{pattern})$")));
        let check = || compile().map(drop).map_err(|why| format!("regular expression {pattern:?} is invalid: {why}"));
        self.regexes.lock().entry(pattern.to_owned()).or_insert_with(check).clone()
    }

    pub(crate) fn reference(&self) -> ObjectReference {
        let ApiResource { api_version, kind, .. } = self.kind.resource();
        ObjectReference {
            api_version: Some(api_version),
            kind: Some(kind),
            namespace: Some(self.metadata.namespace.clone()).filter(|namespace| !namespace.is_empty()),
            name: Some(self.metadata.name.clone()),
            uid: Some(self.metadata.uid.clone()),
            ..ObjectReference::default()
        }
    }
}

/// Reads optional fields.
pub(crate) trait Fields {
    /// A list; empty if it is missing.
    fn list(&self, name: &str) -> &[Value];
    /// A string; `default` if it is missing.
    fn text_or<'a>(&'a self, name: &str, default: &'a str) -> &'a str;
    fn number<T: TryFrom<u64>>(&self, name: &str) -> Option<T>;

    fn text(&self, name: &str) -> &str {
        self.text_or(name, "")
    }

    fn texts(&self, name: &str) -> Vec<&str> {
        self.list(name).iter().filter_map(Value::as_str).collect()
    }
}

impl Fields for Value {
    fn list(&self, name: &str) -> &[Value] {
        self[name].as_array().map_or(&[], Vec::as_slice)
    }

    fn text_or<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self[name].as_str().unwrap_or(default)
    }

    fn number<T: TryFrom<u64>>(&self, name: &str) -> Option<T> {
        self[name].as_u64()?.try_into().ok()
    }
}
