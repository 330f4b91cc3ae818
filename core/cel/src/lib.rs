//! The Common Expression Language, with the libraries and cost limits of Kubernetes.
//!
//! ```text
//! let schema = SchemaType::from_schema(&open_api_schema, true)?;
//! let program = Environment::new().variable("self", &schema).compile("self.spec.replicas > 0")?;
//! let mut budget = Budget::default();
//! let valid = program.evaluate(&Bindings::new().json("self", &object), &mut budget)?.as_bool();
//! ```
//!
//! `SchemaType`, `Type`, `Environment` and `Program` are `Send + Sync` and cheap to clone. `Bindings` and `Output`
//! borrow their input and are not `Send`: drop them before an `await`.
//!
//! Architecture invariant: no I/O, no clock, no async, and no initialization. Every recursion has a depth limit that
//! fits a 2 MiB stack in a debug build.

mod authorizer;
mod check;
mod cost;
mod environment;
mod estimate;
mod eval;
pub mod go_regex;
mod library;
mod program;
mod syntax;
mod tree;
mod types;
mod value;

pub use authorizer::{AccessCheck, AccessTarget, Authorizer, Decision, ResourceAttributes};
pub use environment::{CompileError, Environment};
pub use eval::{Bindings, EvalError};
pub use program::{Output, Program};
pub use types::schema::SchemaType;
pub use types::{ObjectType, Opaque, Type};
pub use value::Budget;

/// The cost limit of one evaluation.
pub const PER_CALL_COST_LIMIT: u64 = 1_000_000;
/// The cost budget of all rules of one custom resource, or of one policy binding.
pub const COST_BUDGET: u64 = 10_000_000;
/// The cost budget of the match conditions of one webhook or policy binding.
pub const MATCH_CONDITIONS_COST_BUDGET: u64 = 2_500_000;
/// The request size from which the sizes of unbounded strings, lists and maps are estimated.
pub const MAX_REQUEST_BYTES: u64 = 3 * 1024 * 1024;
