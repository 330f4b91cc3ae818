//! Evaluation of a checked tree.

mod bindings;
mod interpreter;
mod macros;

pub use bindings::Bindings;
pub(crate) use interpreter::evaluate;

use crate::value::Fault;

/// Why an evaluation has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// The expression failed, with a message such as `no such key: replicas` or `no such overload`.
    #[error("{0}")]
    Failed(String),
    /// The evaluation exceeded [`PER_CALL_COST_LIMIT`](crate::PER_CALL_COST_LIMIT), or the limit on steps or memory.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The [`Budget`](crate::Budget) is used up.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    BudgetExhausted,
}

impl From<Fault> for EvalError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Error(message) => Self::Failed(message),
            Fault::NoOverload => Self::Failed("no such overload".to_owned()),
            Fault::Limit => Self::CostLimit,
        }
    }
}
