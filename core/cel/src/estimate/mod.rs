//! Estimates the worst-case cost of a checked tree, from the sizes that the schema allows.

mod calls;

use crate::cost::{CREATE_LIST, CREATE_MAP, CREATE_OBJECT, MacroCost, pairs};
use crate::syntax::{Literal, MacroKind, Selection};
use crate::tree::{Call, Element, Macro, Node, Op};
use crate::types::Type;
use crate::types::schema::{self, MAP_KEY, Shape, unescape};

pub(crate) fn estimate(root: &Node, schema: Option<&schema::Node>) -> u64 {
    Estimator { schema, locals: Vec::new() }.estimate(root).cost
}

/// The range of the length of a string, list or map.
#[derive(Clone, Copy)]
struct Size {
    min: u64,
    max: u64,
}

impl Size {
    const UNKNOWN: Self = Self::up_to(u64::MAX);

    const fn up_to(max: u64) -> Self {
        Self { min: 0, max }
    }

    fn exactly(size: u64) -> Self {
        Self { min: size, max: size }
    }

    fn union(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

/// The sizes of the keys and values in a list or map that the expression builds.
#[derive(Clone, Copy)]
struct Entries {
    key: Size,
    value: Size,
    is_list: bool,
}

impl Entries {
    fn union(left: Option<Self>, right: Option<Self>) -> Option<Self> {
        let (left, right) = (left?, right?);
        Some(Self { key: left.key.union(right.key), value: left.value.union(right.value), is_list: left.is_list })
    }

    fn of_list(value: Size) -> Self {
        Self { key: Size::exactly(1), value, is_list: true }
    }
}

/// Where in the schema a value is assumed to come from.
#[derive(Clone, Copy, Default)]
enum Origin<'s> {
    /// The result of a call or a literal.
    #[default]
    Computed,
    /// A chain of selections, and the node that it leads to if there is one.
    Path(Option<&'s schema::Node>),
}

#[derive(Clone, Copy, Default)]
struct Estimate<'s> {
    cost: u64,
    size: Option<Size>,
    entries: Option<Entries>,
    origin: Origin<'s>,
}

impl Estimate<'_> {
    fn size(&self) -> Size {
        self.size.unwrap_or(Size::UNKNOWN)
    }
}

impl<'s> Origin<'s> {
    fn size(self) -> Option<Size> {
        if let Self::Path(Some(node)) = self { Some(Size::up_to(node.max_size)) } else { None }
    }

    /// Kubernetes takes the first step of every path to be `self`, so a step from a computed value leads to the root.
    fn step(
        self,
        root: Option<&'s schema::Node>,
        child: impl FnOnce(&'s schema::Node) -> Option<&'s schema::Node>,
    ) -> Self {
        match self {
            Self::Computed => Self::Path(root),
            Self::Path(node) => Self::Path(node.and_then(child)),
        }
    }
}

struct Estimator<'s> {
    schema: Option<&'s schema::Node>,
    locals: Vec<Estimate<'s>>,
}

impl<'s> Estimator<'s> {
    fn estimate(&mut self, node: &Node) -> Estimate<'s> {
        let mut estimate = match &node.op {
            Op::Literal(literal) => Estimate { size: Some(literal_size(literal)), ..Estimate::default() },
            Op::Local(index) => self.locals[*index],
            Op::Variable(_) | Op::TypeName(_) | Op::Authorizer | Op::RequestResource | Op::LazyVariables => {
                Estimate { cost: 1, origin: Origin::Path(self.schema), ..Estimate::default() }
            }
            Op::Select { operand, field, mode } => self.select(operand, field, *mode),
            Op::Call(call) => self.call(call),
            Op::Logic { operands, .. } => self.logic(operands),
            Op::List { elements, .. } => self.list(elements),
            Op::Map { entries, .. } => self.map(entries, matches!(node.ty, Type::Initializer(_))),
            Op::Macro(inner) => self.binding_macro(inner),
        };
        let declared = estimate.origin.size().or(node.ty.is_scalar().then_some(Size::exactly(1)));
        estimate.size =
            if let Op::Local(_) = node.op { declared.or(estimate.size) } else { estimate.size.or(declared) };
        estimate
    }

    fn select(&mut self, operand: &Node, field: &str, mode: Selection) -> Estimate<'s> {
        let Estimate { cost, origin, .. } = self.estimate(operand);
        let (own_cost, origin) = match mode {
            Selection::Presence => (0, Origin::Computed),
            Selection::Optional => (1, Origin::Computed),
            Selection::Required => (
                u64::from(!matches!(operand.ty, Type::Dyn | Type::Unconstrained | Type::Optional(_))),
                origin.step(self.schema, |node| Some(node.object()?.property(&unescape(field))?.node())),
            ),
        };
        Estimate { cost: cost.saturating_add(own_cost), origin, ..Estimate::default() }
    }

    fn call(&mut self, call: &Call) -> Estimate<'s> {
        let mut args = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            args.push(self.estimate(arg));
        }
        calls::estimate(call, &args, self.schema)
    }

    fn logic(&mut self, operands: &[Node]) -> Estimate<'s> {
        let mut cost: u64 = 0;
        for operand in operands {
            cost = cost.saturating_add(self.estimate(operand).cost);
        }
        Estimate { cost, ..Estimate::default() }
    }

    fn list(&mut self, elements: &[Element]) -> Estimate<'s> {
        let (cost, value) = self.all(elements.iter().map(|element| &element.value));
        Estimate {
            cost: cost.saturating_add(CREATE_LIST),
            size: Some(Size::exactly(elements.len() as u64)),
            entries: Some(Entries::of_list(value)),
            origin: Origin::Computed,
        }
    }

    fn map(&mut self, entries: &[(Node, Element)], is_initializer: bool) -> Estimate<'s> {
        let (key_cost, key) = self.all(entries.iter().map(|(key, _)| key));
        let (value_cost, value) = self.all(entries.iter().map(|(_, element)| &element.value));
        Estimate {
            cost: sum([key_cost, value_cost, if is_initializer { CREATE_OBJECT } else { CREATE_MAP }]),
            size: Some(Size::exactly(entries.len() as u64)),
            entries: Some(Entries { key, value, is_list: false }),
            origin: Origin::Computed,
        }
    }

    /// Returns the total cost of some nodes, and the range of their sizes.
    fn all<'n>(&mut self, nodes: impl Iterator<Item = &'n Node>) -> (u64, Size) {
        let (mut cost, mut size) = (0_u64, None);
        for node in nodes {
            let estimate = self.estimate(node);
            cost = cost.saturating_add(estimate.cost);
            size = Some(size.unwrap_or(estimate.size()).union(estimate.size()));
        }
        (cost, size.unwrap_or(Size::exactly(0)))
    }

    fn binding_macro(&mut self, inner: &Macro) -> Estimate<'s> {
        let range = self.estimate(&inner.range);
        let outer_count = self.locals.len();
        self.declare_variables(inner, &range);
        let filter = inner.filter.as_ref().map_or(0, |filter| self.estimate(filter).cost);
        let body = self.estimate(&inner.body);
        self.locals.truncate(outer_count);
        macro_estimate(inner, &range, filter, &body)
    }

    fn declare_variables(&mut self, inner: &Macro, range: &Estimate<'s>) {
        let local = |size: Option<Size>, origin: Origin<'s>| Estimate { cost: 1, size, entries: None, origin };
        if matches!(inner.kind, MacroKind::OptMap | MacroKind::OptFlatMap) {
            return self.locals.push(local(None, Origin::Computed));
        }
        let key_node = |node: &'s schema::Node| matches!(node.shape, Shape::Map(_)).then_some(&MAP_KEY);
        let key = local(range.entries.map(|entries| entries.key), range.origin.step(self.schema, key_node));
        let value =
            local(range.entries.map(|entries| entries.value), range.origin.step(self.schema, schema::Node::element));
        let is_list = range.entries.map_or(matches!(inner.range.ty, Type::List(_)), |entries| entries.is_list);
        match (inner.two_variables, is_list) {
            (true, _) => self.locals.extend([key, value]),
            (false, true) => self.locals.push(value),
            (false, false) => self.locals.push(key),
        }
    }
}

fn macro_estimate<'s>(inner: &Macro, range: &Estimate<'s>, filter: u64, body: &Estimate<'s>) -> Estimate<'s> {
    let count = range.size();
    let MacroCost { accumulator, once, per_element } = MacroCost::of(inner.kind);
    let fixed = accumulator + once;
    let iterations = count.max.saturating_mul(sum([per_element, filter, body.cost]));
    let cost = sum([range.cost, fixed, iterations]);
    let (cost, size, entries) = match inner.kind {
        MacroKind::All | MacroKind::Exists | MacroKind::ExistsOne => (cost, None, None),
        MacroKind::TransformList => (cost, Some(count), Some(Entries::of_list(Size::up_to(body.size().max)))),
        MacroKind::TransformMap | MacroKind::TransformMapEntry => (cost, Some(count), None),
        MacroKind::SortBy => {
            let strings = inner.body.ty.is_wildcard() || matches!(inner.body.ty, Type::String | Type::Bytes);
            let size = Size::up_to(count.max.saturating_mul(count.max));
            (cost.saturating_add(pairs(count.max, strings)), Some(size), None)
        }
        MacroKind::OptMap | MacroKind::OptFlatMap => (sum([range.cost, range.cost, fixed, body.cost]), None, None),
    };
    Estimate { cost, size, entries, origin: Origin::Computed }
}

fn sum(costs: impl IntoIterator<Item = u64>) -> u64 {
    costs.into_iter().fold(0, u64::saturating_add)
}

fn literal_size(literal: &Literal) -> Size {
    Size::exactly(match literal {
        Literal::String(text) => text.chars().count() as u64,
        Literal::Bytes(bytes) => bytes.len() as u64,
        _ => 1,
    })
}
