//! The values of variables.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;

use crate::authorizer::{Authorizer, ResourceAttributes};
use crate::tree::Node;
use crate::value::Outcome;

/// The values of variables. Programs that are evaluated with the same bindings share the results of lazy variables.
#[derive(Default)]
pub struct Bindings<'a> {
    pub(super) json: Vec<(&'static str, &'a serde_json::Value)>,
    pub(super) authorizer: Option<(&'a dyn Authorizer, ResourceAttributes)>,
    pub(crate) lazy: BTreeMap<&'a str, (&'a Node, OnceCell<Outcome<'a>>)>,
    /// The memory of the results in `lazy`.
    pub(super) retained_bytes: Cell<usize>,
}

impl<'a> Bindings<'a> {
    /// Creates empty bindings.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Binds a variable, which is read according to its declared type. Bind `&Value::Null` for an absent object.
    #[must_use]
    pub fn json(mut self, name: &'static str, value: &'a serde_json::Value) -> Self {
        self.json.push((name, value));
        self
    }

    /// Binds `authorizer` to the requesting user, and `authorizer.requestResource` to the request's resource.
    #[must_use]
    pub fn authorizer(mut self, authorizer: &'a dyn Authorizer, request_resource: ResourceAttributes) -> Self {
        self.authorizer = Some((authorizer, request_resource));
        self
    }
}
