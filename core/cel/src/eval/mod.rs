//! Evaluation of a checked tree over borrowed JSON.

mod bindings;
mod collections;
mod compare;
mod interpreter;
mod json;
mod macros;
mod meter;
mod value;

pub use bindings::Bindings;
pub(crate) use collections::{Key, List, Map};
pub(crate) use compare::{concatenate, contains, equal, order};
pub(crate) use interpreter::evaluate;
pub(crate) use json::to_json;
pub use meter::Budget;
pub(crate) use meter::Meter;
pub(crate) use value::{Text, Value};

use crate::program::EvalError;

pub(crate) type Outcome<'a> = Result<Value<'a>, Fault>;

#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// An error that `&&`, `||`, `all` and `exists` ignore if another operand decides the result.
    Error(String),
    /// Like `Error`: the arguments of a call have the wrong types.
    NoOverload,
    /// Ends the evaluation.
    Limit,
}

impl From<String> for Fault {
    fn from(message: String) -> Self {
        Self::Error(message)
    }
}

impl From<&str> for Fault {
    fn from(message: &str) -> Self {
        Self::Error(message.to_owned())
    }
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
