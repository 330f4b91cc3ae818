//! Operators and functions. Each file declares the overloads of one library, with their costs and implementations.
//!
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#cel-options-language-features-and-libraries>

mod authorization;
mod conversions;
mod formatting;
mod lists;
mod named_formats;
mod network;
mod operators;
mod optionals;
mod pattern;
mod quantity;
mod strings;
mod timestamp;
mod url;
mod versions;

pub(crate) use formatting::{literal, validate_format};
pub(crate) use lists::sort_by_keys;
pub(crate) use pattern::Pattern;

use crate::cost::Cost;
use crate::syntax::Selection;
use crate::types::{Opaque, Type};
use crate::value::{Fault, Meter, Outcome, Value};

static LIBRARIES: &[&[Function]] = &[
    operators::FUNCTIONS,
    conversions::FUNCTIONS,
    strings::FUNCTIONS,
    pattern::FUNCTIONS,
    optionals::FUNCTIONS,
    lists::FUNCTIONS,
    timestamp::FUNCTIONS,
    formatting::FUNCTIONS,
    url::FUNCTIONS,
    quantity::FUNCTIONS,
    versions::FUNCTIONS,
    network::FUNCTIONS,
    named_formats::FUNCTIONS,
    authorization::FUNCTIONS,
];

/// Finds a function. All overloads of a name are in one entry, even if they belong to different libraries.
pub(crate) fn find(name: &str, has_mutation: bool) -> Option<&'static Function> {
    let mutation = if has_mutation { strings::MUTATION_FUNCTIONS } else { &[] };
    LIBRARIES.iter().copied().flatten().chain(mutation).find(|function| function.name == name)
}

/// Describes a call whose arguments have the wrong run-time types. As in cel-go, only some calls name them.
pub(crate) fn no_overload(function: &Function, args: &[Value<'_>]) -> Fault {
    match function.name {
        "size" => "no such overload: size".into(),
        "contains" | "startsWith" | "endsWith" => Fault::NoOverload,
        name if name.starts_with(char::is_alphabetic) => {
            let types: Vec<&str> = args.iter().map(Value::type_name).collect();
            format!("no such overload: {name}({})", types.join(", ")).into()
        }
        _ => Fault::NoOverload,
    }
}

#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: &'static str,
    /// At most 32, each with at most four parameters.
    pub(crate) overloads: &'static [Overload],
    pub(crate) implementation: Implementation,
}

/// Receives the evaluated arguments. Their number is that of an overload, but their types may be wrong.
type Strict = for<'a> fn(&[Value<'a>], &mut Meter) -> Outcome<'a>;
/// Receives the compiled second argument, the first argument, and the third if there is one.
type Search = for<'a> fn(&regex::Regex, &str, Option<&Value<'a>>, &mut Meter) -> Outcome<'a>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Implementation {
    Strict(Strict),
    /// Also receives the static type of the first argument.
    Typed(for<'a> fn(&[Value<'a>], &Type, &mut Meter) -> Outcome<'a>),
    Regex(Search),
    Index(Selection),
    /// Evaluates only one of its branches.
    Conditional,
    /// `or` and `orValue`, which evaluate their argument only if the receiver is empty.
    Alternative {
        unwrap: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Overload {
    /// Whether the first parameter is the receiver.
    pub(crate) is_method: bool,
    pub(crate) params: &'static [Param],
    pub(crate) result: Param,
    pub(crate) cost: Cost,
}

/// A type in a signature. `A` and `B` are type parameters.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Param {
    A,
    B,
    Dyn,
    Bool,
    Int,
    Uint,
    Double,
    Str,
    Bytes,
    Duration,
    Timestamp,
    Opaque(Opaque),
    List(&'static Param),
    Map(&'static Param, &'static Param),
    Optional(&'static Param),
    Meta(&'static Param),
}

const fn function(name: &'static str, overloads: &'static [Overload], implementation: Strict) -> Function {
    Function { name, overloads, implementation: Implementation::Strict(implementation) }
}

const fn global(params: &'static [Param], result: Param) -> Overload {
    Overload { is_method: false, params, result, cost: Cost::Unit }
}

const fn method(params: &'static [Param], result: Param) -> Overload {
    Overload { is_method: true, params, result, cost: Cost::Unit }
}

impl Overload {
    const fn costs(self, cost: Cost) -> Self {
        Self { cost, ..self }
    }
}

/// Applies a function to the only argument, which must be a string.
fn with_string<'a>(args: &[Value<'a>], apply: impl FnOnce(&str) -> Outcome<'a>) -> Outcome<'a> {
    if let [Value::String(text)] = args { apply(text) } else { Err(Fault::NoOverload) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_fit_the_checker_and_the_interpreter() {
        for function in LIBRARIES.iter().copied().flatten() {
            assert!(std::ptr::eq(find(function.name, true).unwrap(), function), "{} is declared twice", function.name);
            assert!(function.overloads.len() <= 32, "{}", function.name);
            assert!(function.overloads.iter().all(|overload| overload.params.len() <= 4), "{}", function.name);
        }
    }
}
