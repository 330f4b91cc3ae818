//! A compiled expression and its result.

use std::fmt;
use std::sync::Arc;

use crate::check::Checked;
use crate::eval::{self, Bindings, Budget, Meter, Value};
use crate::library;
use crate::types::Type;

/// A compiled expression.
#[derive(Clone, Debug)]
pub struct Program(Arc<Compiled>);

#[derive(Debug)]
struct Compiled {
    checked: Checked,
    output_type: Type,
    estimated_cost: u64,
}

/// Why an evaluation has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// The expression failed, with a message such as `no such key: replicas` or `no such overload`.
    #[error("{0}")]
    Failed(String),
    /// The evaluation exceeded [`PER_CALL_COST_LIMIT`](crate::PER_CALL_COST_LIMIT), or the limit on steps or memory.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The [`Budget`] is used up.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    BudgetExhausted,
}

impl Program {
    pub(crate) fn new(checked: Checked, estimated_cost: u64) -> Self {
        let output_type = checked.root.ty.erased(Type::is_wildcard);
        Self(Arc::new(Compiled { checked, output_type, estimated_cost }))
    }

    pub(crate) fn checked(&self) -> &Checked {
        &self.0.checked
    }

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
        Ok(eval::to_json(&self.0, &mut Meter::default())?)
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
