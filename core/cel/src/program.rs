//! The steps of compilation, a compiled expression and its result.

use std::cell::OnceCell;
use std::fmt;
use std::sync::Arc;

use crate::check::{self, Checked};
use crate::environment::{CompileError, Environment};
use crate::estimate::estimate;
use crate::eval::{self, Bindings, EvalError};
use crate::types::Type;
use crate::value::{Budget, Meter, Value, json};
use crate::{library, syntax};

/// A compiled expression.
#[derive(Clone, Debug)]
pub struct Program(Arc<Compiled>);

#[derive(Debug)]
struct Compiled {
    checked: Checked,
    output_type: Type,
    estimated_cost: u64,
}

impl Environment {
    /// Parses and type-checks an expression, and estimates its cost.
    pub fn compile(&self, source: &str) -> Result<Program, CompileError> {
        let expr = syntax::parse(source).map_err(|error| CompileError::Invalid(syntax::render(source, vec![error])))?;
        let checked = check::check(self, source, &expr)?;
        let estimated_cost = estimate(&checked.root, self.variables.first().map(|variable| variable.schema.node()));
        let output_type = checked.root.ty.erased(Type::is_wildcard);
        Ok(Program(Arc::new(Compiled { checked, output_type, estimated_cost })))
    }
}

impl<'a> Bindings<'a> {
    /// Binds `variables.NAME` to a program that is evaluated at most once, on first use.
    #[must_use]
    pub fn lazy_variable(mut self, name: &'a str, program: &'a Program) -> Self {
        self.lazy.insert(name, (&program.0.checked.root, OnceCell::new()));
        self
    }
}

impl Program {
    /// Returns the type of the result.
    #[must_use]
    pub fn output_type(&self) -> &Type {
        &self.0.output_type
    }

    /// Whether the expression refers to a declared variable, such as `oldSelf`.
    #[must_use]
    pub fn uses(&self, variable: &str) -> bool {
        self.0.checked.used_variables.contains(&variable)
    }

    /// Returns the estimated worst-case cost of one evaluation.
    #[must_use]
    pub fn estimated_cost(&self) -> u64 {
        self.0.estimated_cost
    }

    /// Evaluates the expression, and subtracts its cost and that of the lazy variables it evaluated from `budget`.
    pub fn evaluate<'a>(&'a self, bindings: &Bindings<'a>, budget: &mut Budget) -> Result<Output<'a>, EvalError> {
        eval::evaluate(&self.0.checked.root, bindings, budget).map(Output)
    }
}

/// The result of an evaluation. `Debug` shows it as a CEL literal.
pub struct Output<'a>(Value<'a>);

impl Output<'_> {
    /// Returns the value if it is a `bool`.
    #[must_use]
    pub fn as_bool(&self) -> Option<bool> {
        if let Value::Bool(value) = self.0 { Some(value) } else { None }
    }

    /// Returns the value if it is a `string`.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        if let Value::String(text) = &self.0 { Some(text) } else { None }
    }

    /// Whether the value is `null`.
    #[must_use]
    pub fn is_null(&self) -> bool {
        matches!(self.0, Value::Null)
    }

    /// Returns the name of the value's run-time type, such as `int`, `list` or `Object`.
    #[must_use]
    pub fn type_name(&self) -> &str {
        self.0.type_name()
    }

    /// Converts the value to JSON. `Object{...}` and `JSONPatch{...}` become objects with the fields that were set.
    /// Fails if the value has no JSON form or is too large, or if a nested `Object.x{...}` is not at the path `x`.
    pub fn to_json(&self) -> Result<serde_json::Value, EvalError> {
        Ok(json::to_json(&self.0, &mut Meter::default())?)
    }
}

impl fmt::Debug for Output<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match library::literal(&self.0, &mut Meter::default()) {
            Ok(text) => formatter.write_str(&text),
            Err(_) => write!(formatter, "<{}>", self.type_name()),
        }
    }
}
