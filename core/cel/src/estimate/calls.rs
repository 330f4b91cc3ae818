//! Estimates the cost of a call and the size of its result.

use super::{Entries, Estimate, Origin, Size, sum};
use crate::cost::{AUTHORIZE, Cost, contains_address, list_call, pairs, read, search, selector};
use crate::syntax::Literal;
use crate::tree::Call;
use crate::types::{Opaque, Type, schema};

const MAX_ADDRESS_BYTES: u64 = 16;
/// The cost of a named format for each unit of reading its argument.
const FORMAT_PATTERN_COST: u64 = 32;
/// The cost of comparing two named formats.
const FORMAT_EQUALITY_COST: u64 = 7;

/// Takes the worst case among the overloads that the static types allow.
pub(super) fn estimate<'s>(call: &Call, args: &[Estimate<'s>], root: Option<&'s schema::Node>) -> Estimate<'s> {
    let mut result = Estimate::default();
    for overload in call.overloads() {
        let (cost, size) = own_estimate(overload.cost, call, args);
        result.cost = result.cost.max(cost);
        result.size = result.size.into_iter().chain(size).reduce(Size::union);
        match overload.cost {
            Cost::Identity => result.entries = args[0].entries,
            Cost::Conditional => result.entries = Entries::union(args[1].entries, args[2].entries),
            Cost::ConcatenateLists => result.entries = Entries::union(args[0].entries, args[1].entries),
            Cost::ListIndex | Cost::MapIndex => result.origin = args[0].origin.step(root, schema::Node::element),
            _ => {}
        }
    }
    let arguments = match args {
        [condition, left, right] if call.cost == Cost::Conditional => sum([condition.cost, left.cost.max(right.cost)]),
        _ => sum(args.iter().map(|arg| arg.cost)),
    };
    Estimate { cost: result.cost.saturating_add(arguments), ..result }
}

/// Returns the cost without that of the arguments, and the size of the result if it is known.
fn own_estimate(cost: Cost, call: &Call, args: &[Estimate<'_>]) -> (u64, Option<Size>) {
    let size = |index: usize| args.get(index).map_or(Size::exactly(0), Estimate::size);
    let constant = |index: usize| match call.args.get(index)?.literal()? {
        Literal::Int(value) => Some(*value),
        _ => None,
    };
    let count = |index: usize| constant(index).map(|value| u64::try_from(value).unwrap_or(0));
    let (first, second) = (size(0).max, size(1).max);
    let both = Size { min: sum([size(0).min, size(1).min]), max: sum([first, second]) };
    let up_to = |max: u64| Some(Size::up_to(max));
    match cost {
        Cost::Unit => (1, None),
        Cost::Parse(passes) => (read(first.saturating_mul(passes.into())), None),
        Cost::Conditional => (0, Some(size(1).union(size(2)))),
        Cost::Identity => (1, args[0].size),
        Cost::ListIndex | Cost::MapIndex => (1, args[0].entries.map(|entries| entries.value)),
        Cost::Equal if let Some(cost) = library_equality(call, args) => (cost, None),
        Cost::Compare | Cost::Equal => (read(first.min(second)), None),
        Cost::Concatenate => (read(both.max), Some(both)),
        Cost::ConcatenateLists => (1, Some(both)),
        Cost::Membership => (second, None),
        Cost::Affix => (read(second), None),
        Cost::Substring => (read(first).saturating_mul(read(second)), None),
        Cost::Matches => (search(first, second), None),
        Cost::Find => (search(first, second), up_to(first)),
        Cost::Scan => (read(first), Some(size(0))),
        Cost::Format => (read(first), None),
        Cost::Quote => (read(first), up_to(first.wrapping_mul(2).wrapping_add(2))),
        Cost::ToBytes => (read(first), up_to(first.wrapping_mul(4))),
        Cost::ToString => (read(first), up_to(first)),
        Cost::Replace => (read(first.saturating_mul(2)), up_to(replaced_size(first, size(1).min, size(2).max))),
        Cost::Split => (read(first.saturating_mul(2)), up_to(constant(2).map_or(first, i64::cast_unsigned))),
        Cost::Join => {
            let elements = if let Type::List(_) = call.args[0].ty { element_size(&args[0]) } else { 0 };
            let length = sum([first.saturating_mul(elements), first.saturating_sub(1).saturating_mul(second)]);
            (read(length), up_to(length))
        }
        Cost::Traverse => match &call.args[0].ty {
            Type::List(element) if matches!(**element, Type::String | Type::Bytes) => {
                (first.saturating_mul(1 + read(element_size(&args[0]))), None)
            }
            Type::List(_) => (first, None),
            _ => (read(first), None),
        },
        Cost::Sets(passes) => (first.saturating_mul(second).saturating_mul(passes.into()).saturating_add(1), None),
        Cost::Slice => new_list(count(2).unwrap_or(first).wrapping_sub(count(1).unwrap_or(0)), 1),
        Cost::Range => new_list(count(0).unwrap_or(u64::MAX), 1),
        Cost::Reverse => new_list(first, 1),
        Cost::Flatten => new_list(first, if args.len() == 1 { 1 } else { count(1).unwrap_or(u64::MAX) }),
        Cost::Distinct => (pairs(first, false), up_to(first.saturating_mul(first))),
        Cost::Sort { strings } => (pairs(first, strings), up_to(first.saturating_mul(first))),
        Cost::Contains { range, parse } => {
            (contains_address(MAX_ADDRESS_BYTES, range, if parse { second } else { 0 }), None)
        }
        Cost::Validate => (read(second).saturating_mul(FORMAT_PATTERN_COST), None),
        Cost::Selector => (selector(second), None),
        Cost::Authorize => (AUTHORIZE, None),
    }
}

fn new_list(length: u64, cost_per_element: u64) -> (u64, Option<Size>) {
    (list_call(length.saturating_mul(cost_per_element)), Some(Size::up_to(length)))
}

/// The libraries know the size of a list's elements only from the schema.
fn element_size(list: &Estimate<'_>) -> u64 {
    match list.origin {
        Origin::Path(Some(node)) => node.element().map_or(u64::MAX, |element| element.max_size),
        _ => u64::MAX,
    }
}

fn replaced_size(text: u64, shortest_old: u64, longest_new: u64) -> u64 {
    match shortest_old {
        0 => sum([text.saturating_add(1).saturating_mul(longest_new), text]),
        _ if longest_new <= shortest_old => text,
        _ => text.div_ceil(shortest_old).saturating_mul(longest_new),
    }
}

fn library_equality(call: &Call, args: &[Estimate<'_>]) -> Option<u64> {
    match (&call.args[0].ty, &call.args[1].ty) {
        (Type::Opaque(Opaque::Url), Type::Opaque(Opaque::Url)) => Some(read(args[1].size.map_or(1, |size| size.max))),
        (Type::Opaque(Opaque::Format), Type::Opaque(Opaque::Format)) => Some(FORMAT_EQUALITY_COST),
        (Type::Opaque(_), Type::Opaque(_)) => Some(1),
        _ => None,
    }
}
