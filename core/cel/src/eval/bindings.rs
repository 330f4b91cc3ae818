//! The values of variables.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;

use super::Outcome;
use crate::authorizer::{Authorizer, ResourceAttributes};
use crate::program::Program;

/// The values of variables. Programs that are evaluated with the same bindings share the results of lazy variables.
#[derive(Default)]
pub struct Bindings<'a> {
    pub(super) json: Vec<(&'static str, &'a serde_json::Value)>,
    pub(super) authorizer: Option<(&'a dyn Authorizer, ResourceAttributes)>,
    pub(super) lazy: BTreeMap<&'a str, (&'a Program, OnceCell<Outcome<'a>>)>,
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

    /// Binds `variables.NAME` to a program that is evaluated at most once, on first use.
    #[must_use]
    pub fn lazy_variable(mut self, name: &'a str, program: &'a Program) -> Self {
        self.lazy.insert(name, (program, OnceCell::new()));
        self
    }
}
