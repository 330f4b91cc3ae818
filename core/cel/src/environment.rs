//! The declarations that an expression can use.

use std::sync::Arc;

use crate::types::Type;
use crate::types::schema::SchemaType;

/// The declarations that an expression is compiled against. All function libraries are always available.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub(crate) variables: Vec<Variable>,
    pub(crate) lazy_variables: Vec<(Arc<str>, Type)>,
    pub(crate) has_authorizer: bool,
    pub(crate) has_mutation: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Variable {
    pub(crate) name: &'static str,
    pub(crate) schema: SchemaType,
    pub(crate) optional: bool,
}

/// Why an expression does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// Syntax or type errors, as `ERROR: <input>:1:5: ...` with the source line. Kubernetes reports them after
    /// `compilation failed: `.
    #[error("{0}")]
    Invalid(String),
    /// A constant, such as the pattern of `find`, is invalid. Kubernetes reports it after
    /// `program instantiation failed: `.
    #[error("{0}")]
    Instantiation(String),
}

impl Environment {
    /// Creates an environment without variables.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Declares a variable. Cost estimates take all sizes from the first variable's schema, so declare `self` first.
    #[must_use]
    pub fn variable(mut self, name: &'static str, schema: &SchemaType) -> Self {
        self.variables.push(Variable { name, schema: schema.clone(), optional: false });
        self
    }

    /// Declares a variable of type `optional<T>`. If it is not bound, its value is `optional.none()`.
    #[must_use]
    pub fn optional_variable(mut self, name: &'static str, schema: &SchemaType) -> Self {
        self.variables.push(Variable { name, schema: schema.clone(), optional: true });
        self
    }

    /// Declares `authorizer` and `authorizer.requestResource`.
    #[must_use]
    pub fn authorizer(self) -> Self {
        Self { has_authorizer: true, ..self }
    }

    /// Declares `variables.NAME`, with the output type of its program (`Type::Dyn` if that did not compile).
    /// As in Kubernetes, only primitive types, lists and maps are kept, and other types become `dyn`.
    #[must_use]
    pub fn lazy_variable(mut self, name: &str, output_type: &Type) -> Self {
        let declared = output_type.erased(|part| {
            matches!(part, Type::Optional(_) | Type::Meta(_) | Type::Object(_) | Type::Initializer(_) | Type::Opaque(_))
        });
        self.lazy_variables.push((name.into(), declared));
        self
    }

    /// Declares the initializers `Object{...}`, `Object.spec{...}` and `JSONPatch{...}`, and `jsonpatch.escapeKey`.
    #[must_use]
    pub fn mutation(self) -> Self {
        Self { has_mutation: true, ..self }
    }
}
