//! `status.typeChecking` of a ValidatingAdmissionPolicy: its expressions, checked against the kinds that it matches.

use std::collections::BTreeSet;

use corten_api::schema::{Scalar, Schema, Type, TypeRef};
use corten_cel::SchemaType;
use corten_kinds::{AnyKind, ExpressionCompiler, ExpressionRole};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::matching::Rule;
use super::policy::PolicySpec;
use crate::storage::Storage;

/// Only this many of the matched kinds are checked, as upstream.
const MAX_KINDS: usize = 10;
/// Limits on the warnings, which are stored in the policy.
const MAX_WARNINGS: usize = 64;
const MAX_WARNING_BYTES: usize = 4 << 10;

/// Returns the `typeChecking` status for a policy's spec. Rules with wildcards are not checked.
pub(crate) fn check(storage: &Storage, spec: &Value) -> Value {
    let spec = PolicySpec::deserialize(spec).unwrap_or_default();
    let params = spec.param_kind.as_ref().map(|param_kind| {
        param_kind.resolve(storage).and_then(|kind| schema_type(&*kind)).unwrap_or_else(SchemaType::dynamic)
    });
    let kinds = storage.kinds();
    let resources: BTreeSet<_> = spec.match_constraints.rules.iter().flat_map(resources).take(1000).collect();
    let mut compilers = Vec::new();
    for kind in
        resources.iter().filter_map(|(group, version, plural)| kinds.find(group, version, plural)).take(MAX_KINDS)
    {
        let Some(object) = schema_type(&**kind) else { continue };
        let mut compiler = ExpressionCompiler::typed(&object, params.as_ref());
        for variable in &spec.variables {
            // As upstream, only validations get warnings. A variable with errors is dynamically typed.
            let _ = compiler.declare(&variable.name, &variable.expression);
        }
        let names = kind.names();
        compilers.push((format!("{}/{}, Kind={}", names.group, names.version, names.kind), compiler));
    }
    let mut warnings = Vec::new();
    for (index, validation) in spec.validations.iter().enumerate() {
        let expressions = [
            ("expression", ExpressionRole::Predicate, &validation.expression),
            ("messageExpression", ExpressionRole::Message, &validation.message_expression),
        ];
        for (field, role, source) in expressions.into_iter().filter(|(.., source)| !source.is_empty()) {
            let problem = |(kind, compiler): &(String, ExpressionCompiler)| {
                compiler.check(role, source).err().map(|error| format!("{kind}: {error}\n"))
            };
            let problems: Vec<String> = compilers.iter().filter_map(problem).collect();
            if !problems.is_empty() && warnings.len() < MAX_WARNINGS {
                let mut warning = problems.join("\n");
                warning.truncate(warning.floor_char_boundary(MAX_WARNING_BYTES));
                let path = format!("spec.validations[{index}].{field}");
                warnings.push(json!({"fieldRef": path, "warning": warning}));
            }
        }
    }
    if warnings.is_empty() { json!({}) } else { json!({"expressionWarnings": warnings}) }
}

/// Returns each combination of group, version and resource in a rule.
fn resources(rule: &Rule) -> impl Iterator<Item = (&String, &String, &String)> {
    rule.api_groups.iter().flat_map(move |group| {
        rule.api_versions
            .iter()
            .flat_map(move |version| rule.resources.iter().map(move |plural| (group, version, plural)))
    })
}

fn schema_type(kind: &dyn AnyKind) -> Option<SchemaType> {
    let schema = match kind.openapi_schema() {
        Some(mut schema) => {
            let shared = Schema::shared();
            let metadata = shared.definition("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta")?;
            // Fields that the schema does not declare have no static type.
            schema.get("properties")?;
            schema["properties"]["metadata"] = openapi(shared, metadata, &mut Vec::new());
            for field in ["apiVersion", "kind"] {
                schema["properties"][field] = json!({"type": "string"});
            }
            schema
        }
        None => kind.schema().map(|(schema, root)| openapi(schema, root, &mut Vec::new()))?,
    };
    SchemaType::from_openapi(&schema, &|_| None)
}

/// Converts a type to an OpenAPI schema without references. A recursive field becomes an opaque object.
fn openapi(schema: &Schema, ty: TypeRef, ancestors: &mut Vec<TypeRef>) -> Value {
    match schema.get(ty) {
        Type::Object(object) if !ancestors.contains(&ty) => {
            ancestors.push(ty);
            let fields = object.fields().iter();
            let properties: Map<_, _> =
                fields.map(|field| (field.name.to_string(), openapi(schema, field.ty, ancestors))).collect();
            ancestors.pop();
            json!({"type": "object", "properties": properties})
        }
        Type::Object(_) | Type::Any => json!({"type": "object"}),
        Type::Map(values) => json!({"type": "object", "additionalProperties": openapi(schema, *values, ancestors)}),
        Type::List(items) => json!({"type": "array", "items": openapi(schema, *items, ancestors)}),
        Type::Scalar(Scalar::String) => json!({"type": "string"}),
        Type::Scalar(Scalar::Bool) => json!({"type": "boolean"}),
        Type::Scalar(Scalar::Int32 | Scalar::Int64) => json!({"type": "integer"}),
        Type::Scalar(Scalar::Double) => json!({"type": "number"}),
        Type::Scalar(Scalar::Bytes) => json!({"type": "string", "format": "byte"}),
        Type::Scalar(Scalar::Time | Scalar::MicroTime) => json!({"type": "string", "format": "date-time"}),
        Type::Scalar(Scalar::IntOrString | Scalar::Quantity) => json!({"x-kubernetes-int-or-string": true}),
    }
}
