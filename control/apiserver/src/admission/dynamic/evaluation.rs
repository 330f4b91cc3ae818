//! CEL evaluation: the variables of an admission request, the authorizer and match conditions.

use corten_api::selector::Fields;
use corten_cel::{
    AccessCheck, AccessTarget, Bindings, Budget, Decision, EvalError, MATCH_CONDITIONS_COST_BUDGET, Output, Program,
    ResourceAttributes,
};
use corten_kinds::{ExpressionCompiler, ExpressionRole};
use serde::Deserialize;
use serde_json::Value;

use super::subject::{Subject, View};
use crate::authz::{Attributes, AuthzTarget, NODE_FIELD, Resource};
use crate::identity::Identity;
use crate::offload::Offload;

/// A match condition or a variable, as stored.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct NamedExpression {
    pub(super) name: String,
    pub(super) expression: String,
}

/// An expression with its program. One that an earlier release stored may not compile, and fails when evaluated.
pub(super) struct Expression {
    pub(super) source: String,
    program: Result<Program, String>,
}

/// Why an expression has no result.
pub(super) struct Failure {
    pub(super) message: String,
    /// Whether the cost budget is used up, so that no further expression can be evaluated.
    pub(super) is_final: bool,
}

impl Expression {
    pub(super) fn compile(compiler: &ExpressionCompiler, role: ExpressionRole, source: &str) -> Self {
        Self { source: source.to_owned(), program: compiler.compile(role, source) }
    }

    pub(super) fn evaluate<'a>(&'a self, bindings: &Bindings<'a>, budget: &mut Budget) -> Result<Output<'a>, Failure> {
        let failure = |message| Failure { message, is_final: false };
        let program = self.program.as_ref().map_err(|why| failure(format!("compilation error: {why}")))?;
        program.evaluate(bindings, budget).map_err(|error| match error {
            EvalError::BudgetExhausted => Failure { message: error.to_string(), is_final: true },
            _ => failure(format!("expression '{}' resulted in error: {error}", self.source)),
        })
    }
}

/// Binds the variables that all admission expressions have.
pub(super) fn bind<'a>(
    subject: &'a Subject<'_>,
    view: &'a View,
    params: &'a Value,
    namespace: &'a Value,
) -> Bindings<'a> {
    let names = subject.request.kind.names();
    let (resource, subresource) = subject.resource(names);
    let request_resource = ResourceAttributes {
        group: names.group.to_owned(),
        resource: resource.to_owned(),
        subresource: subresource.to_owned(),
        namespace: subject.namespace_name().to_owned(),
        name: subject.name().to_owned(),
        ..ResourceAttributes::default()
    };
    Bindings::new()
        .json("object", &view.object)
        .json("oldObject", &view.old)
        .json("request", &view.attributes)
        .json("params", params)
        .json("namespaceObject", namespace)
        .authorizer(subject, request_resource)
}

/// The match conditions of a webhook or policy.
pub(super) struct Conditions {
    expressions: Vec<Expression>,
    offload: Offload,
}

impl Conditions {
    pub(super) fn compile(conditions: &[NamedExpression], has_params: bool) -> Self {
        let compiler = ExpressionCompiler::new(has_params);
        let compile =
            |named: &NamedExpression| Expression::compile(&compiler, ExpressionRole::Predicate, &named.expression);
        Self { expressions: conditions.iter().map(compile).collect(), offload: Offload::default() }
    }

    /// Returns whether all conditions hold. A condition that is false outweighs errors in others.
    pub(super) fn hold(&self, subject: &Subject<'_>, view: &View, params: &Value) -> Result<bool, String> {
        if self.expressions.is_empty() {
            return Ok(true);
        }
        self.offload.run(|| {
            // As upstream, conditions see no `namespaceObject`.
            let bindings = bind(subject, view, params, &Value::Null);
            let (mut budget, mut errors) = (Budget::new(MATCH_CONDITIONS_COST_BUDGET), Vec::new());
            for expression in &self.expressions {
                match expression.evaluate(&bindings, &mut budget) {
                    Ok(output) if output.as_bool() == Some(false) => return Ok(false),
                    Ok(_) => {}
                    Err(failure) if failure.is_final => return Err(failure.message),
                    Err(failure) => errors.push(failure.message),
                }
            }
            match errors.as_slice() {
                [] => Ok(true),
                [only] => Err(only.clone()),
                _ => Err(format!("[{}]", errors.join(", "))),
            }
        })
    }
}

impl corten_cel::Authorizer for Subject<'_> {
    fn authorize(&self, check: &AccessCheck<'_>) -> Decision {
        let account = check.service_account.map(|(namespace, name)| Identity::service_account(namespace, name));
        let target = match check.target {
            AccessTarget::Path(path) => AuthzTarget::Path(path),
            AccessTarget::Resource(resource) => {
                let fields = Fields::parse(&resource.field_selector).unwrap_or_default();
                AuthzTarget::Resource(Resource {
                    group: &resource.group,
                    resource: &resource.resource,
                    subresource: &resource.subresource,
                    namespace: &resource.namespace,
                    name: resource.name.as_str().into(),
                    node: fields.exact(NODE_FIELD).map(|node| node.to_owned().into()),
                })
            }
        };
        let attributes = Attributes { verb: check.verb.into(), target };
        let decision = self.admission.authorizer.explain(account.as_ref().unwrap_or(self.request.user), &attributes);
        Decision { allowed: decision.allowed, reason: decision.reason, error: None }
    }
}
