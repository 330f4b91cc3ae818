//! List functions: Kubernetes' library, and cel-go's extensions for lists and sets.

use std::cmp::Ordering;
use std::mem::discriminant;

use super::Param::{A, Bool, Bytes, Double, Duration, Dyn, Int, List, Str, Timestamp, Uint};
use super::{Function, Implementation, Overload, Param, function, global, method, operators, strings};
use crate::cost::Cost;
use crate::types::Type;
use crate::value::{self, Fault, Meter, Outcome, Value, contains, equal, order};

pub(super) static FUNCTIONS: &[Function] = &[
    function("isSorted", &ordered(Some(Bool)), is_sorted),
    function("min", &ordered(None), |args, meter| extreme(args, "min", Ordering::Less, meter)),
    function("max", &ordered(None), |args, meter| extreme(args, "max", Ordering::Greater, meter)),
    Function { name: "sum", overloads: SUM, implementation: Implementation::Typed(sum) },
    function("indexOf", INDEX_OF, |args, meter| index_of(args, false, meter)),
    function("lastIndexOf", INDEX_OF, |args, meter| index_of(args, true, meter)),
    function("slice", &[method(&[List(&A), Int, Int], List(&A)).costs(Cost::Slice)], slice),
    function(
        "flatten",
        &[
            method(&[List(&List(&A))], List(&A)).costs(Cost::Flatten),
            method(&[List(&Dyn), Int], List(&Dyn)).costs(Cost::Flatten),
        ],
        flatten,
    ),
    function("sort", &sort_overloads(), |args, meter| {
        let list = receiver(args)?;
        sort_by_keys(list, &list.to_vec(meter)?, meter)
    }),
    function("reverse", &[method(&[List(&A)], List(&A)).costs(Cost::Reverse)], |args, meter| {
        value::List::build(receiver(args)?.to_vec(meter)?.into_iter().rev().collect(), meter)
    }),
    function("distinct", &[method(&[List(&A)], List(&A)).costs(Cost::Distinct)], distinct),
    function("lists.range", &[global(&[Int], List(&Int)).costs(Cost::Range)], |args, meter| {
        let [Value::Int(end)] = args else { return Err(Fault::NoOverload) };
        meter.allocate_values(usize::try_from(*end).unwrap_or(0))?;
        value::List::build((0..*end).map(Value::Int).collect(), meter)
    }),
    function("sets.contains", &[global(TWO_LISTS, Bool).costs(Cost::Sets(1))], |args, meter| {
        Ok(Value::Bool(!has_element(&args[1], false, &args[0], meter)?))
    }),
    function("sets.intersects", &[global(TWO_LISTS, Bool).costs(Cost::Sets(1))], |args, meter| {
        Ok(Value::Bool(has_element(&args[0], true, &args[1], meter)?))
    }),
    function("sets.equivalent", &[global(TWO_LISTS, Bool).costs(Cost::Sets(2))], |args, meter| {
        let differ = has_element(&args[0], false, &args[1], meter)? || has_element(&args[1], false, &args[0], meter)?;
        Ok(Value::Bool(!differ))
    }),
];

const TWO_LISTS: &[Param] = &[List(&A), List(&A)];

const ORDERED_LISTS: [&[Param]; 8] = [
    &[List(&Int)],
    &[List(&Uint)],
    &[List(&Double)],
    &[List(&Bool)],
    &[List(&Duration)],
    &[List(&Timestamp)],
    &[List(&Str)],
    &[List(&Bytes)],
];

const SUM: &[Overload] = &[
    method(&[List(&Int)], Int).costs(Cost::Traverse),
    method(&[List(&Uint)], Uint).costs(Cost::Traverse),
    method(&[List(&Double)], Double).costs(Cost::Traverse),
    method(&[List(&Duration)], Duration).costs(Cost::Traverse),
];

const INDEX_OF: &[Overload] = &[
    method(&[List(&A), A], Int).costs(Cost::Traverse),
    method(&[Str, Str], Int).costs(Cost::Traverse),
    method(&[Str, Str, Int], Int).costs(Cost::Traverse),
];

/// Declares a method on each list of ordered elements. The default result is the element type.
const fn ordered(result: Option<Param>) -> [Overload; 8] {
    let mut overloads = [const { method(&[], Dyn) }; 8];
    let mut index = 0;
    while index < overloads.len() {
        if let (Some(result), _) | (None, &[List(&result)]) = (result, ORDERED_LISTS[index]) {
            overloads[index] = method(ORDERED_LISTS[index], result).costs(Cost::Traverse);
        }
        index += 1;
    }
    overloads
}

const fn sort_overloads() -> [Overload; 8] {
    let mut overloads = ordered(None);
    let mut index = 0;
    while index < overloads.len() {
        let overload = &mut overloads[index];
        overload.cost = Cost::Sort { strings: matches!(overload.result, Str | Bytes) };
        overload.result = overload.params[0];
        index += 1;
    }
    overloads
}

fn receiver<'v, 'a>(args: &'v [Value<'a>]) -> Result<&'v value::List<'a>, Fault> {
    if let Value::List(list) = &args[0] { Ok(list) } else { Err(Fault::NoOverload) }
}

fn is_sorted<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let list = receiver(args)?;
    for index in 1..list.len() {
        if order(&list.at(index - 1, meter)?, &list.at(index, meter)?)?.is_gt() {
            return Ok(Value::Bool(false));
        }
    }
    Ok(Value::Bool(true))
}

fn extreme<'a>(args: &[Value<'a>], name: &str, preferred: Ordering, meter: &mut Meter) -> Outcome<'a> {
    let list = receiver(args)?;
    let mut best = list.get(0, meter)?.ok_or_else(|| format!("{name} called on empty list"))?;
    for index in 1..list.len() {
        let element = list.at(index, meter)?;
        if order(&element, &best)? == preferred {
            best = element;
        }
    }
    Ok(best)
}

fn sum<'a>(args: &[Value<'a>], list_type: &Type, meter: &mut Meter) -> Outcome<'a> {
    let list = receiver(args)?;
    let first = list.get(0, meter)?;
    let declared = if let Type::List(element) = list_type { element } else { &Type::Dyn };
    let mut total = match (&first, declared) {
        (Some(Value::Uint(_)), _) | (None, Type::Uint) => Value::Uint(0),
        (Some(Value::Double(_)), _) | (None, Type::Double) => Value::Double(0.0),
        (Some(Value::Duration(_)), _) | (None, Type::Duration) => Value::Duration(0),
        _ => Value::Int(0),
    };
    for index in 0..list.len() {
        total = operators::add(&[total, list.at(index, meter)?], meter)?;
    }
    Ok(total)
}

fn index_of<'a>(args: &[Value<'a>], last: bool, meter: &mut Meter) -> Outcome<'a> {
    let [Value::List(list), value] = args else { return strings::index_of(args, last) };
    for position in 0..list.len() {
        let index = if last { list.len() - 1 - position } else { position };
        if equal(&list.at(index, meter)?, value, meter)? {
            return Ok(Value::count(index));
        }
    }
    Ok(Value::Int(-1))
}

fn slice<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let [Value::List(list), Value::Int(start), Value::Int(end)] = args else { return Err(Fault::NoOverload) };
    let problem = match (usize::try_from(*start), usize::try_from(*end)) {
        (Ok(start), Ok(end)) if start > end => "start index must be less than or equal to end index".to_owned(),
        (Ok(_), Ok(end)) if end > list.len() => format!("list is length {}", list.len()),
        (Ok(start), Ok(end)) => {
            meter.allocate_values(end - start)?;
            let elements = (start..end).map(|index| list.at(index, meter)).collect::<Result<_, _>>()?;
            return value::List::build(elements, meter);
        }
        _ => "negative indexes not supported".to_owned(),
    };
    Err(format!("cannot slice({start}, {end}), {problem}").into())
}

fn flatten<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let depth = match args.get(1) {
        None => 1,
        Some(Value::Int(depth)) => u64::try_from(*depth).map_err(|_| "level must be non-negative")?,
        Some(_) => return Err(Fault::NoOverload),
    };
    let mut elements = Vec::new();
    flatten_into(receiver(args)?, depth, &mut elements, meter)?;
    value::List::build(elements, meter)
}

fn flatten_into<'a>(
    list: &value::List<'a>,
    depth: u64,
    elements: &mut Vec<Value<'a>>,
    meter: &mut Meter,
) -> Result<(), Fault> {
    for element in list.to_vec(meter)? {
        match element {
            Value::List(inner) if depth > 0 => flatten_into(&inner, depth - 1, elements, meter)?,
            other => elements.push(other),
        }
    }
    Ok(())
}

/// Sorts a list, given the key of each element.
pub(crate) fn sort_by_keys<'a>(list: &value::List<'a>, keys: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    for key in keys {
        if discriminant(key) != discriminant(&keys[0]) {
            return Err("list elements must have the same type".into());
        }
        order(key, key).map_err(|_| "list elements must be comparable")?;
        meter.scan(key.text_length().saturating_mul(keys.len().ilog2() as usize + 1))?;
    }
    let mut indexes: Vec<usize> = (0..keys.len()).collect();
    indexes.sort_by(|&left, &right| order(&keys[left], &keys[right]).unwrap_or(Ordering::Equal));
    meter.allocate_values(keys.len())?;
    let elements = indexes.into_iter().map(|index| list.at(index, meter)).collect::<Result<_, _>>()?;
    value::List::build(elements, meter)
}

fn distinct<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let mut unique: Vec<Value<'a>> = Vec::new();
    'elements: for element in receiver(args)?.to_vec(meter)? {
        for earlier in &unique {
            if equal(&element, earlier, meter)? {
                continue 'elements;
            }
        }
        unique.push(element);
    }
    value::List::build(unique, meter)
}

/// Whether `list` has an element that is in `other` if `shared`, and otherwise one that is not.
fn has_element<'a>(list: &Value<'a>, shared: bool, other: &Value<'a>, meter: &mut Meter) -> Result<bool, Fault> {
    let (Value::List(list), Value::List(other)) = (list, other) else { return Err(Fault::NoOverload) };
    for index in 0..list.len() {
        if contains(other, &list.at(index, meter)?, meter)? == shared {
            return Ok(true);
        }
    }
    Ok(false)
}
