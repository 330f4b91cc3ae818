//! A tree-walking interpreter. Each kind of node has its own method, which keeps the frames of the recursion small.

use std::collections::BTreeMap;
use std::mem;
use std::rc::Rc;

use super::{Bindings, EvalError};
use crate::cost::{CREATE_LIST, CREATE_MAP, CREATE_OBJECT};
use crate::environment::Variable;
use crate::library::{self, Implementation, Pattern};
use crate::syntax::{Literal, Selection};
use crate::tree::{Call, Element, Node, Op};
use crate::types::Type;
use crate::value::{Access, Budget, Fault, Key, List, Map, Meter, Outcome, Value, integer, json, to_text};

/// The limit on the depth of an expression and the lazy variables that it is evaluating, together.
const MAX_DEPTH: u16 = 400;

pub(crate) fn evaluate<'a>(
    root: &'a Node,
    bindings: &Bindings<'a>,
    budget: &mut Budget,
) -> Result<Value<'a>, EvalError> {
    let meter = Meter { cost: 0, steps_left: budget.steps, bytes: 0, retained_bytes: bindings.retained_bytes.get() };
    let mut interpreter =
        Interpreter { bindings, meter, locals: Vec::new(), depth: 0, budget: Some(budget.cost), last_pattern: None };
    let outcome = interpreter.eval(root);
    bindings.retained_bytes.set(interpreter.meter.retained_bytes);
    let remaining = interpreter.budget.and_then(|left| left.checked_sub(interpreter.meter.cost));
    *budget = Budget { cost: remaining.unwrap_or(0), steps: interpreter.meter.steps_left };
    if remaining.is_none() { Err(EvalError::BudgetExhausted) } else { Ok(outcome?) }
}

pub(super) struct Interpreter<'b, 'a> {
    bindings: &'b Bindings<'a>,
    pub(super) meter: Meter,
    /// The variables of the enclosing macros, from the outermost.
    pub(super) locals: Vec<Value<'a>>,
    depth: u16,
    /// The budget that remains after the lazy variables, or `None` if they exceeded it.
    budget: Option<u64>,
    /// The most recent regular expression that was not a literal.
    last_pattern: Option<(String, Pattern)>,
}

impl<'a> Interpreter<'_, 'a> {
    pub(super) fn eval(&mut self, node: &'a Node) -> Outcome<'a> {
        if self.depth == MAX_DEPTH {
            return Err("variables are nested too deeply".into());
        }
        self.meter.step(1)?;
        self.depth += 1;
        let outcome = match &node.op {
            Op::Literal(literal) => self.literal(literal),
            Op::Select { operand, field, mode } => self.select(operand, field, *mode),
            Op::Call(call) => self.call(call),
            Op::Logic { any, operands } => self.logic(*any, operands),
            Op::List { elements, constant } => self.list(elements, *constant),
            Op::Map { entries, constant } => self.map(entries, *constant, &node.ty),
            Op::Macro(inner) => self.binding_macro(inner),
            name => self.name(name),
        };
        self.depth -= 1;
        outcome
    }

    fn literal(&mut self, literal: &'a Literal) -> Outcome<'a> {
        Ok(match literal {
            Literal::Null => Value::Null,
            Literal::Bool(value) => Value::Bool(*value),
            Literal::Int(value) => Value::Int(*value),
            Literal::Uint(value) => Value::Uint(*value),
            Literal::Double(value) => Value::Double(*value),
            Literal::String(text) => Value::borrowed(text),
            Literal::Bytes(bytes) => self.meter.bytes(bytes)?,
        })
    }

    fn name(&mut self, op: &'a Op) -> Outcome<'a> {
        self.meter.charge(1)?;
        match op {
            Op::Local(index) => Ok(self.locals[*index].clone()),
            Op::Variable(variable) => self.variable(variable),
            Op::TypeName(name) => Ok(Value::Type(name)),
            Op::LazyVariables => Ok(Value::LazyVariables),
            _ => {
                let (authorizer, resource) = self.bindings.authorizer.as_ref().ok_or_else(|| unbound("authorizer"))?;
                let resource = matches!(op, Op::RequestResource).then_some(resource);
                Access::start(*authorizer, resource, &mut self.meter)
            }
        }
    }

    fn variable(&mut self, variable: &'a Variable) -> Outcome<'a> {
        let bound = self.bindings.json.iter().rfind(|(name, _)| *name == variable.name);
        let value = bound.map(|(_, json)| json::read(json, variable.schema.node(), &mut self.meter)).transpose()?;
        if variable.optional {
            Value::optional(value, &mut self.meter)
        } else {
            value.ok_or_else(|| unbound(variable.name))
        }
    }

    fn select(&mut self, operand: &'a Node, field: &'a str, mode: Selection) -> Outcome<'a> {
        let operand = self.eval(operand)?;
        self.meter.charge(u64::from(mode != Selection::Presence))?;
        match operand {
            Value::LazyVariables => self.lazy_variable(field, mode),
            _ => qualify(&operand, &Value::borrowed(field), mode, &mut self.meter),
        }
    }

    fn lazy_variable(&mut self, name: &str, mode: Selection) -> Outcome<'a> {
        let (root, result) = self.bindings.lazy.get(name).ok_or_else(|| format!("no such key: {name}"))?;
        let outcome = match result.get() {
            Some(outcome) => outcome,
            None => {
                let outcome = self.eval_separately(root).map_err(|fault| {
                    Fault::Error(format!("composited variable {name:?} fails to evaluate: {}", EvalError::from(fault)))
                });
                if let Err(Fault::Error(message)) = &outcome {
                    self.meter.retained_bytes += message.len();
                }
                self.budget.ok_or(Fault::Limit)?;
                self.meter.allocate(0)?;
                result.get_or_init(|| outcome)
            }
        };
        match mode {
            Selection::Required => outcome.clone(),
            Selection::Optional => Value::optional(Some(outcome.clone()?), &mut self.meter),
            Selection::Presence => outcome.clone().map(|_| Value::Bool(true)),
        }
    }

    /// Evaluates another program, which has its own cost limit but shares the budget.
    fn eval_separately(&mut self, root: &'a Node) -> Outcome<'a> {
        let (locals, cost, bytes) = (mem::take(&mut self.locals), mem::take(&mut self.meter.cost), self.meter.bytes);
        let outcome = self.eval(root);
        self.budget = self.budget.and_then(|left| left.checked_sub(self.meter.cost));
        if outcome.as_ref().is_ok_and(|value| !matches!(value, Value::Bool(_) | Value::Int(_))) {
            self.meter.retained_bytes += self.meter.bytes - bytes;
        }
        (self.locals, self.meter.cost, self.meter.bytes) = (locals, cost, bytes);
        outcome
    }

    fn call(&mut self, call: &'a Call) -> Outcome<'a> {
        match call.function.implementation {
            Implementation::Conditional => self.conditional(&call.args),
            Implementation::Alternative { unwrap } => self.alternative(&call.args, unwrap),
            _ => {
                // No function has more than four arguments.
                let mut args = [const { Value::Null }; 4];
                for (value, arg) in args.iter_mut().zip(&call.args) {
                    *value = self.eval(arg)?;
                }
                self.apply(call, &args[..call.args.len()])
            }
        }
    }

    fn conditional(&mut self, args: &'a [Node]) -> Outcome<'a> {
        let condition = self.condition(&args[0])?;
        self.eval(&args[if condition { 1 } else { 2 }])
    }

    fn alternative(&mut self, args: &'a [Node], unwrap: bool) -> Outcome<'a> {
        match self.eval(&args[0])? {
            Value::Optional(Some(value)) if unwrap => Ok((*value).clone()),
            Value::Optional(None) => self.eval(&args[1]),
            present @ Value::Optional(_) => Ok(present),
            _ => Err(Fault::NoOverload),
        }
    }

    fn apply(&mut self, call: &'a Call, args: &[Value<'a>]) -> Outcome<'a> {
        let meter = &mut self.meter;
        meter.scan(args.iter().map(Value::text_length).sum())?;
        let is_constant_lookup = call.function.name == "@in" && call.args[1].is_constant();
        let cost = if is_constant_lookup { 0 } else { call.cost.actual(args, meter)? };
        meter.charge(cost)?;
        let outcome = match call.function.implementation {
            Implementation::Strict(function) => function(args, meter),
            Implementation::Typed(function) => function(args, &call.args[0].ty, meter),
            Implementation::Index(mode) => qualify(&args[0], &args[1], mode, meter),
            Implementation::Regex(function) => {
                let (Value::String(text), Value::String(source)) = (&args[0], &args[1]) else {
                    return Err(Fault::NoOverload);
                };
                let pattern = match (&call.pattern, &mut self.last_pattern) {
                    (Some(pattern), _) => &**pattern,
                    (None, Some((last, pattern))) if **last == **source => pattern,
                    (None, last) => &last.insert(((**source).to_owned(), Pattern::parse_metered(source, meter)?)).1,
                };
                function(pattern.regex(text, meter)?, text, args.get(2), meter)
            }
            Implementation::Conditional | Implementation::Alternative { .. } => Err(Fault::NoOverload),
        };
        outcome.map_err(|fault| match fault {
            Fault::NoOverload => library::no_overload(call.function, args),
            other => other,
        })
    }

    /// Evaluates an expression that must be a `bool`. The values that it builds are dropped afterwards.
    pub(super) fn condition(&mut self, node: &'a Node) -> Result<bool, Fault> {
        let bytes = self.meter.bytes;
        let outcome = self.eval(node);
        self.meter.bytes = bytes;
        if let Value::Bool(value) = outcome? { Ok(value) } else { Err(Fault::NoOverload) }
    }

    fn logic(&mut self, any: bool, operands: &'a [Node]) -> Outcome<'a> {
        let mut undecided = Ok(Value::Bool(!any));
        for operand in operands {
            if self.decides(operand, any, &mut undecided)? {
                return Ok(Value::Bool(any));
            }
        }
        undecided
    }

    /// Whether an operand has the value that decides a disjunction (`any`) or a conjunction. The first error is kept
    /// in `undecided`, since it is the result only if no operand decides.
    pub(super) fn decides(&mut self, operand: &'a Node, any: bool, undecided: &mut Outcome<'a>) -> Result<bool, Fault> {
        match self.condition(operand) {
            Ok(value) => Ok(value == any),
            Err(Fault::Limit) => Err(Fault::Limit),
            Err(fault) => {
                if let Fault::Error(message) = &fault {
                    self.meter.scan(message.len())?;
                }
                if undecided.is_ok() {
                    *undecided = Err(fault);
                }
                Ok(false)
            }
        }
    }

    fn list(&mut self, elements: &'a [Element], constant: bool) -> Outcome<'a> {
        self.meter.charge(if constant { 0 } else { CREATE_LIST })?;
        self.meter.allocate_values(elements.len())?;
        let mut values = Vec::with_capacity(elements.len());
        for element in elements {
            values.extend(self.element(element)?);
        }
        List::build(values, &mut self.meter)
    }

    fn map(&mut self, entries: &'a [(Node, Element)], constant: bool, ty: &'a Type) -> Outcome<'a> {
        let (initializer, cost) = match ty {
            Type::Initializer(name) => (Some(name.as_str()), CREATE_OBJECT),
            _ => (None, if constant { 0 } else { CREATE_MAP }),
        };
        self.meter.charge(cost)?;
        let mut values = BTreeMap::new();
        for (key, element) in entries {
            let key = self.eval(key).and_then(|key| self.key(&key))?;
            match self.element(element)? {
                Some(value) => values.insert(key, value),
                None => values.remove(&key),
            };
        }
        Map::build(values, initializer, &mut self.meter)
    }

    pub(super) fn key(&mut self, value: &Value<'a>) -> Result<Key<'a>, Fault> {
        self.meter.scan(value.text_length())?;
        Key::new(value)
    }

    fn element(&mut self, element: &'a Element) -> Result<Option<Value<'a>>, Fault> {
        match self.eval(&element.value)? {
            value if !element.optional => Ok(Some(value)),
            Value::Optional(value) => Ok(value.map(Rc::unwrap_or_clone)),
            _ => Err("cannot initialize optional entry from non-optional value".into()),
        }
    }
}

fn unbound(name: &str) -> Fault {
    format!("no such attribute(s): {name}").into()
}

/// Selects a field or an element. Selecting from an optional gives an optional.
fn qualify<'a>(operand: &Value<'a>, key: &Value<'a>, mode: Selection, meter: &mut Meter) -> Outcome<'a> {
    let (container, mode) = match operand {
        Value::Optional(inner) => {
            (inner.as_deref(), if mode == Selection::Required { Selection::Optional } else { mode })
        }
        _ => (Some(operand), mode),
    };
    let found = match container {
        Some(Value::Map(map)) => map.get(key, meter)?,
        Some(Value::List(list)) => {
            let index = integer(key).ok_or_else(|| format!("unsupported index type '{}' in list", key.type_name()))?;
            list.get(usize::try_from(index).unwrap_or(usize::MAX), meter)?
        }
        _ => None,
    };
    match (mode, found) {
        (Selection::Presence, found) => Ok(Value::Bool(found.is_some())),
        (Selection::Optional, found) => Value::optional(found, meter),
        (Selection::Required, Some(value)) => Ok(value),
        (Selection::Required, None) => {
            let problem = if let Value::List(_) = operand { "index out of bounds" } else { "no such key" };
            Err(format!("{problem}: {}", to_text(key).unwrap_or_else(|_| key.type_name().to_owned())).into())
        }
    }
}
