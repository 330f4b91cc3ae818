//! admissionregistration.k8s.io: admission webhooks and policies.
//!
//! The objects are only stored: webhooks are not called and CEL expressions are not compiled yet.

mod bindings;
mod mutating_policies;
mod policies;
mod rules;
mod validating_policies;
mod webhooks;

pub(crate) use bindings::{MutatingBindings, ValidatingBindings};
pub(crate) use mutating_policies::MutatingPolicies;
pub(crate) use validating_policies::ValidatingPolicies;
pub(crate) use webhooks::{MutatingWebhooks, ValidatingWebhooks};
