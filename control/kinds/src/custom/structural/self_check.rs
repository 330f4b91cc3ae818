//! The checks of a definition that need its compiled schema: defaults must be valid, and rules must compile within the
//! limits on their estimated cost.

use corten_api::field::{FieldErrors, Problem};
use corten_cel::{Budget, SchemaType};
use serde_json::{Map, Value, json};

use super::node::{ListType, META_FIELDS, Node};
use super::rules::{Evaluation, Programs, Rule};
use super::{MAX_ERRORS, Path, embedded, prune, shown, values};

/// The limit on the estimated cost of one expression, for all values that it applies to.
const MAX_RULE_COST: u64 = 10_000_000;
/// The limit on the estimated cost of all expressions of a schema.
const MAX_SCHEMA_COST: u64 = 100_000_000;
/// How many of the most expensive expressions are named when a schema exceeds its limit.
const MAX_CONTRIBUTORS: usize = 4;

pub(super) fn defaults(root: &Node, path: &Path<'_>, errs: &mut FieldErrors) {
    Defaults { errs, budget: Budget::default() }.walk(root, path, None);
}

struct Defaults<'a> {
    errs: &'a mut FieldErrors,
    budget: Budget,
}

impl Defaults<'_> {
    /// `in_meta` is the node's place in its resource, if it describes type information or metadata.
    fn walk(&mut self, node: &Node, path: &Path<'_>, in_meta: Option<&Path<'_>>) {
        if !node.contains.defaults || self.errs.0.len() >= MAX_ERRORS {
            return;
        }
        if let Some((default, _)) = node.default() {
            self.check(node, default, &path.field("default"), in_meta);
        }
        if let Some(items) = &node.items {
            self.walk(items, &path.field("items"), in_meta.map(|place| place.index(0)).as_ref());
        }
        for (name, child) in &node.properties {
            let root = (node.is_resource() && META_FIELDS.contains(&&**name)).then_some(&Path::ROOT);
            self.walk(child, &path.property(name), root.or(in_meta).map(|place| place.field(name)).as_ref());
        }
    }

    fn check(&mut self, node: &Node, default: &Value, path: &Path<'_>, in_meta: Option<&Path<'_>>) {
        let invalid = |why: String| Problem::Invalid(shown(default), why);
        let mut found = FieldErrors::default();
        if let Some(place) = in_meta {
            if let Some(why) = metadata_problem(place, default.clone()) {
                found.push(*path, invalid(format!("must result in valid metadata: {why}")));
            }
        } else {
            let mut copy = default.clone();
            if !prune::prune(node, &mut copy).is_empty() {
                self.errs.push(*path, invalid("must not have unknown fields".to_owned()));
            }
            match embedded::coerce(node, &mut copy, path, &mut Vec::new()) {
                Ok(()) => embedded::validate(node, &copy, path, &mut found),
                Err(error) => found.0.push(error),
            }
        }
        if found.is_empty() {
            values::validate(node, default, None, path, &mut found);
        }
        // The default must be valid both as an unchanged value and as a new one.
        for old in [Some(default), None] {
            if found.is_empty() && node.contains.rules {
                let mut evaluation = Evaluation::new(&mut found, None);
                evaluation.budget = self.budget.clone();
                evaluation.run(node, default, old, path);
                self.budget = evaluation.budget;
            }
        }
        self.errs.0.extend(found.0);
    }
}

/// Returns what is wrong with a resource that has only this value at this place.
fn metadata_problem(place: &Path<'_>, value: Value) -> Option<String> {
    match place {
        Path::Field(parent, name) if parent.is_root() => {
            let mut resource = Map::new();
            resource.extend([("apiVersion".to_owned(), "v1".into()), ("kind".to_owned(), "Kind".into())]);
            resource.insert((*name).to_owned(), value);
            let mut errs = FieldErrors::default();
            match embedded::coerce_resource(&mut resource, &Path::ROOT, &mut Vec::new()) {
                Ok(()) => embedded::validate_resource(&resource, &Path::ROOT, &mut errs),
                Err(error) => errs.0.push(error),
            }
            errs.0.first().map(ToString::to_string)
        }
        Path::Field(parent, name) => metadata_problem(parent, json!({*name: value})),
        Path::Index(parent, _) => metadata_problem(parent, json!([value])),
        _ => None,
    }
}

pub(super) fn rules(root: &Node, path: &Path<'_>, limit_each_rule: bool, errs: &mut FieldErrors) {
    let mut check = RuleCheck { errs, limit_each_rule, total: 0, expensive: Vec::new() };
    check.walk(root, path, Context { ty: None, cardinality: Some(1), uncorrelatable: None });
    let RuleCheck { total, mut expensive, .. } = check;
    if total > MAX_SCHEMA_COST {
        expensive.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
        for (_, field) in expensive.into_iter().take(MAX_CONTRIBUTORS) {
            let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errs.forbidden(field, why);
        }
        let subject = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errs.forbidden(*path, over_budget(subject, total, MAX_SCHEMA_COST));
    }
}

struct RuleCheck<'a> {
    errs: &'a mut FieldErrors,
    limit_each_rule: bool,
    total: u64,
    /// The cost and path of expressions that use at least 1% of the schema's limit.
    expensive: Vec<(u64, String)>,
}

/// The context that a node inherits from its ancestors.
#[derive(Clone, Copy)]
struct Context<'a> {
    ty: Option<&'a SchemaType>,
    /// How often the node can occur in an object; `None` below a list or map without a limit.
    cardinality: Option<u64>,
    /// The outermost list whose items have no old counterparts.
    uncorrelatable: Option<&'a Path<'a>>,
}

impl RuleCheck<'_> {
    fn walk<'a>(&mut self, node: &'a Node, path: &'a Path<'a>, mut context: Context<'a>) {
        if !node.contains.rules || self.errs.0.len() >= MAX_ERRORS {
            return;
        }
        let repeated = |max: Option<i64>| {
            context.cardinality.zip(max).map(|(count, max)| count.saturating_mul(u64::try_from(max).unwrap_or(0)))
        };
        let bounds = node.bounds().cloned().unwrap_or_default();
        let (items, values) = (repeated(bounds.items.max), repeated(bounds.properties.max));
        if let Some(rules) = node.rules() {
            let path = path.field("x-kubernetes-validations");
            let Some(compiled) = rules.compiled(node, context.ty) else {
                let why = "internal error: failed to construct type information for x-kubernetes-validations rules: \
                           unable to convert structural schema to CEL declarations";
                return self.errs.push(path, Problem::Internal(why.to_owned()));
            };
            context.ty = Some(&compiled.ty);
            let count = context.cardinality.unwrap_or_else(|| compiled.ty.max_cardinality());
            for (index, (rule, programs)) in rules.sources.iter().zip(&compiled.programs).enumerate() {
                self.rule(rule, programs, count, context.uncorrelatable, &path.index(index));
            }
        }
        if let Some(child) = &node.additional {
            let ty = context.ty.and_then(SchemaType::additional_properties);
            self.walk(child, &path.field("additionalProperties"), Context { ty, cardinality: values, ..context });
        }
        for (name, child) in &node.properties {
            let ty = context.ty.and_then(|ty| ty.property(name));
            self.walk(child, &path.property(name), Context { ty, ..context });
        }
        if let Some(child) = &node.items {
            let uncorrelatable = context.uncorrelatable.or((node.list != ListType::Map).then_some(path));
            let ty = context.ty.and_then(SchemaType::items);
            self.walk(child, &path.field("items"), Context { ty, cardinality: items, uncorrelatable });
        }
    }

    fn rule(
        &mut self,
        rule: &Rule,
        programs: &Programs,
        count: u64,
        uncorrelatable: Option<&Path<'_>>,
        path: &Path<'_>,
    ) {
        let message = programs.message.iter().map(|program| ("messageExpression", program, 1));
        for (name, program, count) in [("rule", &programs.rule, count)].into_iter().chain(message) {
            match program {
                Ok(program) => self.cost(name, program.estimated_cost().saturating_mul(count), path),
                Err(why) => self.errs.push(path.field(name), Problem::Invalid(shown_rule(rule), why.clone())),
            }
        }
        match (programs.uses_old_self, uncorrelatable, rule.optional_old_self) {
            (true, Some(list), _) => {
                let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
                self.errs.invalid(path.field("rule"), &rule.rule, why);
            }
            (false, _, Some(optional)) => {
                let why = "may not be set if oldSelf is not used in rule";
                self.errs.invalid(path.field("optionalOldSelf"), optional, why);
            }
            _ => {}
        }
    }

    fn cost(&mut self, name: &str, cost: u64, path: &Path<'_>) {
        if self.limit_each_rule && cost > MAX_RULE_COST {
            self.errs.forbidden(path.field(name), over_budget(&format!("estimated {name} cost"), cost, MAX_RULE_COST));
        }
        self.total = self.total.saturating_add(cost);
        if cost >= MAX_SCHEMA_COST / 100 {
            self.expensive.push((cost, path.field(name).into()));
        }
    }
}

fn shown_rule(rule: &Rule) -> String {
    let fields = json!({
        "Rule": rule.rule,
        "Message": rule.message,
        "MessageExpression": rule.message_expression,
        "Reason": rule.reason,
        "FieldPath": rule.field_path,
        "OptionalOldSelf": rule.optional_old_self,
    });
    fields.to_string()
}

fn over_budget(subject: &str, cost: u64, limit: u64) -> String {
    let factor = match cost as f64 / limit as f64 {
        factor if factor > 100.0 => "more than 100".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor => format!("{factor:.1}"),
    };
    format!(
        "{subject} exceeds budget by factor of {factor}x (try simplifying the rule, or adding maxItems, maxProperties, \
         and maxLength where arrays, maps, and strings are declared)"
    )
}
