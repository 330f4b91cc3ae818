//! admissionregistration.k8s.io: admission webhooks and policies.
//!
//! This module validates the objects. The API server's `admission::dynamic` enforces them.

mod bindings;
mod expressions;
mod mutating_policies;
mod policies;
mod rules;
mod validating_policies;
mod webhooks;

pub(crate) use bindings::{MutatingBindings, ValidatingBindings};
pub use expressions::{ExpressionCompiler, ExpressionRole};
pub(crate) use mutating_policies::MutatingPolicies;
pub(crate) use rules::validate_client_config;
pub(crate) use validating_policies::ValidatingPolicies;
pub(crate) use webhooks::{MutatingWebhooks, ValidatingWebhooks};
