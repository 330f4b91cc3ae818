//! Compiled admission policies, their bindings and their parameter objects.

use bytes::Bytes;
use corten_api::names::Scope;
use corten_api::status::Status;
use corten_cel::{Bindings, Program};
use corten_kinds::{AnyKind, ExpressionCompiler, ExpressionRole, KindRef};
use serde::Deserialize;
use serde_json::Value;

use super::configuration::Named;
use super::evaluation::{self, Conditions, Expression, NamedExpression};
use super::matching::{Criteria, Selector};
use super::subject::{Subject, View};
use crate::offload::Offload;
use crate::storage::{self, Storage};

/// A ValidatingAdmissionPolicy or MutatingAdmissionPolicy.
pub(super) struct Policy {
    pub(super) name: String,
    pub(super) spec: PolicySpec,
    pub(super) conditions: Conditions,
    variables: Vec<(String, Program)>,
    pub(super) validations: Vec<Validation>,
    pub(super) audit_annotations: Vec<(String, Expression)>,
    pub(super) mutations: Vec<Mutation>,
    pub(super) offload: Offload,
}

pub(super) struct Validation {
    pub(super) expression: Expression,
    pub(super) message: String,
    pub(super) message_expression: Option<Expression>,
    pub(super) reason: String,
}

pub(super) enum Mutation {
    ApplyConfiguration(Expression),
    JsonPatch(Expression),
}

/// The spec of either kind of policy.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PolicySpec {
    pub(super) param_kind: Option<ParamKind>,
    pub(super) match_constraints: Criteria,
    failure_policy: String,
    pub(super) reinvocation_policy: String,
    match_conditions: Vec<NamedExpression>,
    pub(super) variables: Vec<NamedExpression>,
    pub(super) validations: Vec<ValidationSpec>,
    audit_annotations: Vec<Value>,
    mutations: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ValidationSpec {
    pub(super) expression: String,
    message: String,
    pub(super) message_expression: String,
    reason: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ParamKind {
    pub(super) api_version: String,
    pub(super) kind: String,
}

/// A binding of either kind of policy.
pub(super) struct Binding {
    pub(super) name: String,
    pub(super) spec: BindingSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct BindingSpec {
    pub(super) policy_name: String,
    param_ref: Option<ParamRef>,
    pub(super) match_resources: Criteria,
    pub(super) validation_actions: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ParamRef {
    name: String,
    namespace: String,
    selector: Selector,
    parameter_not_found_action: String,
}

#[derive(Deserialize)]
struct WithSpec<T> {
    spec: T,
}

impl Binding {
    pub(super) fn parse(stored: &[u8]) -> serde_json::Result<Self> {
        let Named { metadata, fields: WithSpec { spec } } = serde_json::from_slice(stored)?;
        Ok(Self { name: metadata.name, spec })
    }
}

impl Policy {
    pub(super) fn compile(stored: &[u8]) -> serde_json::Result<Self> {
        let Named { metadata, fields: WithSpec::<PolicySpec> { spec } } = serde_json::from_slice(stored)?;
        let has_params = spec.param_kind.is_some();
        let compiler = ExpressionCompiler::new(has_params);
        let mut compiler = if spec.mutations.is_empty() { compiler } else { compiler.mutating() };
        let declare = |variable: &NamedExpression| {
            Some((variable.name.clone(), compiler.declare(&variable.name, &variable.expression).ok()?))
        };
        let variables = spec.variables.iter().filter_map(declare).collect();

        let compile = |role, source: &str| Expression::compile(&compiler, role, source);
        let compile_field = |role, source: &Value| compile(role, source.as_str().unwrap_or_default());
        let validation = |spec: &ValidationSpec| Validation {
            expression: compile(ExpressionRole::Predicate, &spec.expression),
            message: spec.message.clone(),
            message_expression: (!spec.message_expression.is_empty())
                .then(|| compile(ExpressionRole::Message, &spec.message_expression)),
            reason: spec.reason.clone(),
        };
        let annotation = |spec: &Value| {
            let key = spec["key"].as_str().unwrap_or_default().to_owned();
            (key, compile_field(ExpressionRole::AuditAnnotation, &spec["valueExpression"]))
        };
        let mutation = |spec: &Value| {
            if spec["patchType"] == "JSONPatch" {
                return Mutation::JsonPatch(compile_field(ExpressionRole::JsonPatch, &spec["jsonPatch"]["expression"]));
            }
            let source = &spec["applyConfiguration"]["expression"];
            Mutation::ApplyConfiguration(compile_field(ExpressionRole::ApplyConfiguration, source))
        };
        Ok(Self {
            name: metadata.name,
            conditions: Conditions::compile(&spec.match_conditions, has_params),
            variables,
            validations: spec.validations.iter().map(validation).collect(),
            audit_annotations: spec.audit_annotations.iter().map(annotation).collect(),
            mutations: spec.mutations.iter().map(mutation).collect(),
            offload: Offload::default(),
            spec,
        })
    }

    pub(super) fn fails_open(&self) -> bool {
        self.spec.failure_policy == "Ignore"
    }

    /// Binds the variables of this policy's expressions.
    pub(super) fn bind<'a>(&'a self, subject: &'a Subject<'_>, view: &'a View, params: &'a Value) -> Bindings<'a> {
        let bindings = evaluation::bind(subject, view, params, subject.namespace_object());
        self.variables.iter().fold(bindings, |bindings, (name, program)| bindings.lazy_variable(name, program))
    }

    /// Returns the values of `params` for which the policy is evaluated: a single null if it has no parameters. An
    /// error reads as the continuation of "policy".
    pub(super) async fn params(&self, binding: &Binding, subject: &Subject<'_>) -> Result<Vec<Value>, String> {
        let Some(param_kind) = &self.spec.param_kind else { return Ok(vec![Value::Null]) };
        let (storage, name) = (&*subject.admission.storage, &self.name);
        let kind = param_kind.resolve(storage).ok_or_else(|| {
            let ParamKind { api_version, kind } = param_kind;
            let slash = if api_version.contains('/') { "" } else { "/" };
            format!(
                "'{name}' denied request: failed to configure policy: failed to find resource referenced by paramKind: '{slash}{api_version}, Kind={kind}'"
            )
        })?;
        let Some(reference) = &binding.spec.param_ref else { return Ok(vec![Value::Null]) };
        reference.find(storage, &kind, subject.request.namespace).await.map_err(|why| {
            format!("'{name}' with binding '{}' denied request: failed to configure binding: {why}", binding.name)
        })
    }
}

impl ParamKind {
    /// Returns the API group and the version.
    pub(super) fn group_version(&self) -> (&str, &str) {
        self.api_version.split_once('/').unwrap_or(("", &self.api_version))
    }

    /// Returns the kind, if it is served and stored.
    pub(super) fn resolve(&self, storage: &Storage) -> Option<KindRef> {
        let (group, version) = self.group_version();
        storage.kinds().find_kind(group, version, &self.kind).filter(|kind| !kind.is_virtual()).cloned()
    }
}

impl ParamRef {
    async fn find(&self, storage: &Storage, kind: &KindRef, namespace: Option<&str>) -> Result<Vec<Value>, String> {
        let namespace = match (kind.scope(), self.namespace.as_str()) {
            (Scope::Cluster, "") => None,
            (Scope::Cluster, _) => {
                return Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".to_owned());
            }
            (Scope::Namespaced, "") => Some(
                namespace
                    .ok_or("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")?,
            ),
            (Scope::Namespaced, given) => Some(given),
        };
        let mut found = self.read(storage, &**kind, namespace).await.map_err(|status| status.message)?;
        found.retain(|object| self.selector.selects(object));
        if found.is_empty() && self.parameter_not_found_action == "Deny" {
            return Err("no params found for policy binding with `Deny` parameterNotFoundAction".to_owned());
        }
        Ok(found)
    }

    /// Reads the named object, or all in the namespace, in the version of `kind`.
    async fn read(&self, storage: &Storage, kind: &dyn AnyKind, namespace: Option<&str>) -> Result<Vec<Value>, Status> {
        let mut stored: Vec<Bytes> = if self.name.is_empty() {
            let prefix = storage::prefix(kind.storage(), namespace);
            storage.snapshot().prefix(&prefix).map(|(_, entry)| entry.value.clone()).collect()
        } else {
            let key = storage::key(kind.storage(), namespace, &self.name);
            storage.snapshot().get(&key).map(|entry| entry.value.clone()).into_iter().collect()
        };
        storage.to_request_version(kind, &mut stored).await?;
        stored.iter().map(|bytes| kind.to_served(serde_json::from_slice(bytes).map_err(Status::internal)?)).collect()
    }
}
