//! Expensive, deep and malformed expressions end with an error.

use corten_cel::{Bindings, Budget, Environment, EvalError, Program, SchemaType, Type};
use proptest::prelude::*;
use serde_json::{Value, json};

fn environment() -> Environment {
    Environment::new().variable("self", &SchemaType::dynamic()).mutation()
}

fn run(source: &str, object: &Value) -> Result<Value, String> {
    let program = environment().compile(source).map_err(|error| error.to_string())?;
    let output = program.evaluate(&Bindings::new().json("self", object), &mut Budget::new(u64::MAX));
    output.and_then(|output| output.to_json()).map_err(|error| error.to_string())
}

/// Leaves a quarter of the default stack of 2 MiB to the callers.
fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(1536 << 10).spawn(test).expect("a thread").join().expect("no panic");
}

/// The prefix and suffix of the inner expression, at each level of nesting.
const NESTINGS: &[(&str, &str)] = &[
    ("(", ")"),
    ("size([", "])"),
    ("[", "][0]"),
    ("{1: ", "}[1]"),
    ("Object{a: ", "}.a"),
    ("dyn(", ")"),
    ("-(", ")"),
    ("", " + 1"),
    ("1 + 1 * (", ")"),
    ("false ? 1 : ", ""),
    ("[1][", " - 1]"),
    ("self.map(x, ", ")[0]"),
    ("optional.of(1).optMap(x, ", ").value()"),
];
const BOOLEAN_NESTINGS: &[(&str, &str)] = &[
    ("self.all(x, ", ")"),
    ("self.exists_one(x, ", ")"),
    ("self.filter(x, ", ") != []"),
    ("self.transformMap(k, v, ", ")[0]"),
    ("false || (", ")"),
];

#[test]
fn the_deepest_accepted_expressions_run() {
    on_small_stack(|| {
        let numeric = NESTINGS.iter().map(|nesting| (nesting, "1"));
        for ((before, after), inner) in numeric.chain(BOOLEAN_NESTINGS.iter().map(|nesting| (nesting, "true"))) {
            let nested = |depth: usize| run(&(before.repeat(depth) + inner + &after.repeat(depth)), &json!([1]));
            let too_deep = |depth: usize| nested(depth).is_err_and(|error| error.contains("recursion limit exceeded"));
            let deepest = Vec::from_iter(1..300).partition_point(|&depth| !too_deep(depth));
            assert!((80..=250).contains(&deepest), "{before}{after}: {deepest}");
            assert_eq!(nested(deepest).err(), None, "{before}{after}");
            assert!(too_deep(2000), "{before}{after}");
        }
    });
}

#[test]
fn nested_patterns_compile_in_the_deepest_expression() {
    on_small_stack(|| {
        let nested = |groups: usize| {
            let pattern = "(a|b".repeat(groups) + &")*".repeat(groups);
            run(&format!("{}'a'.matches('{pattern}'){}", "self.all(x, ".repeat(245), ")".repeat(245)), &json!([1]))
        };
        assert_eq!(nested(15), Ok(json!(true)));
        assert_eq!(nested(1000), Err("error parsing regexp: expression too large".to_owned()));
    });
}

#[test]
fn long_chains_of_logical_operators_are_not_nested() {
    assert_eq!(run(&["false"; 10_000].join("||"), &Value::Null), Ok(json!(false)));
    assert!(run(&["false"; 20_000].join("||"), &Value::Null).unwrap_err().contains("size exceeds limit"));
}

#[test]
fn lazy_variables_share_the_depth_limit() {
    on_small_stack(|| {
        let environment = environment().lazy_variable("next", &Type::Dyn);
        for source in ["variables.next", &("self.all(x, ".repeat(200) + "variables.next" + &")".repeat(200))] {
            let (program, object) = (environment.compile(source).unwrap(), json!([1]));
            let bindings = Bindings::new().json("self", &object).lazy_variable("next", &program);
            let error = program.evaluate(&bindings, &mut Budget::default()).unwrap_err().to_string();
            assert!(error.ends_with("variables are nested too deeply"), "{error}");
        }
    });
}

#[test]
fn types_and_values_cannot_grow_without_limit() {
    let doubling_type = "[1]".to_owned() + &".map(x, {x: x})".repeat(60);
    assert!(run(&doubling_type, &Value::Null).unwrap_err().contains("nested parameters"));
    let deep_value = "[1]".to_owned() + &".map(x, dyn([[[[x]]]]))".repeat(60);
    assert!(run(&deep_value, &Value::Null).unwrap_err().contains("nested more than"));
}

#[test]
fn expensive_expressions_are_cancelled() {
    let object = json!({"text": "a".repeat(100_000), "numbers": Vec::from_iter(0..1000)});
    let shared_tree = "[1]".to_owned() + &".map(x, dyn([x, x]))".repeat(50);
    for source in [
        "self.numbers.all(a, self.numbers.all(b, true))",
        "lists.range(9223372036854775807)",
        "self.text.replace('', self.text)",
        "self.numbers.map(x, self.text).join(self.text)",
        &("[self.text]".to_owned() + &".map(x, x + x)".repeat(50)),
        &("[self.numbers]".to_owned() + &".map(x, x + x)".repeat(50)),
        r"'x'.matches(self.text.substring(0, 100).replace('a', r'\pL{1000}'))",
        r"'x'.matches(self.text.substring(0, 1000).replace('a', r'(?i)[ -\x{10ffff}]'))",
        &shared_tree,
        &format!("{shared_tree}.flatten(50)"),
    ] {
        assert_eq!(run(source, &object), Err(EvalError::CostLimit.to_string()), "{source}");
    }
}

#[test]
fn temporary_values_do_not_count_towards_the_memory_limit() {
    let object = json!({"text": "a".repeat(100_000), "numbers": Vec::from_iter(0..1000)});
    assert_eq!(run("self.numbers.all(x, self.text + self.text != '')", &object), Ok(json!(true)));
}

#[test]
fn evaluations_share_a_budget() {
    let (program, object): (Program, _) = (environment().compile("self.all(x, x > 0)").unwrap(), json!([1, 2, 3]));
    let bindings = Bindings::new().json("self", &object);
    let mut budget = Budget::new(20);
    assert!(program.evaluate(&bindings, &mut budget).is_ok());
    assert_eq!(budget.remaining(), 3);
    assert_eq!(program.evaluate(&bindings, &mut budget).unwrap_err(), EvalError::BudgetExhausted);
}

/// Generates calls of all functions with arguments of any type, which only the interpreter can reject.
fn expression() -> impl Strategy<Value = String> {
    const LEAVES: &str = "self self.a null true 0 -1 9223372036854775807 1u 0.5 1e308 '' 'é%s' '1.2.3.4/8' 'a{2}[' \
        '/a?%' '1e99' b'\\xff' [] {} optional.none() duration('-1s') timestamp(0) quantity('1') ip('::1')";
    const METHODS: &str = "size contains matches find findAll charAt indexOf lastIndexOf substring replace split join \
        format slice flatten sort distinct sum min isSorted first orValue getHours add asApproximateFloat containsIP";
    const FUNCTIONS: &str = "int uint double string bytes duration timestamp url quantity cidr semver lists.range";
    let word = |words: &'static str| prop::sample::select(Vec::from_iter(words.split_whitespace()));
    word(LEAVES).prop_map(str::to_owned).prop_recursive(3, 12, 3, move |inner| {
        let arg = inner.prop_map(|inner| format!("dyn({inner})"));
        let args = prop::collection::vec(arg.clone(), 0..3).prop_map(|args| args.join(", "));
        prop_oneof![
            (arg.clone(), word("+ - * / % == < in && ||"), arg.clone()).prop_map(|(a, op, b)| format!("{a} {op} {b}")),
            (arg.clone(), word(METHODS), args.clone()).prop_map(|(a, name, args)| format!("{a}.{name}({args})")),
            (word(FUNCTIONS), arg.clone()).prop_map(|(name, a)| format!("{name}({a})")),
            (arg.clone(), word("all map filter sortBy"), arg).prop_map(|(a, name, b)| format!("{a}.{name}(x, x[{b}])")),
            args.prop_map(|args| format!("[{args}]")),
        ]
    })
}

proptest! {
    #[test]
    fn evaluation_is_deterministic_and_does_not_panic(source in prop_oneof![expression(), "[ -~é]{0,20}"]) {
        let object = json!({"a": [1, "b", {"c": null}]});
        prop_assert_eq!(run(&source, &object), run(&source, &object));
    }
}
