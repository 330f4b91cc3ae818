//! The tables in cases/. Each line has an expression and the answer of kube-apiserver 1.34, with `self` declared by
//! schema.json and bound to self.json.

use corten_cel::{Bindings, Budget, COST_BUDGET, CompileError, Environment, SchemaType};
use serde_json::Value;

fn environment() -> Environment {
    let schema = serde_json::from_str(include_str!("cases/schema.json")).expect("valid JSON");
    Environment::new().variable("self", &SchemaType::from_schema(&schema, false).expect("an object type"))
}

fn check(table: &str, answer: impl Fn(&str, &str) -> String) {
    let rows = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let differences: Vec<String> = rows
        .map(|row| row.split_once("  =>  ").expect("an expression and an answer"))
        .map(|(source, expected)| (source, expected, answer(source, expected)))
        .filter(|(_, expected, actual)| actual != expected)
        .map(|(source, expected, actual)| format!("{source}\n  expected {expected}\n       got {actual}"))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn evaluate(source: &str) -> String {
    let object: Value = serde_json::from_str(include_str!("cases/self.json")).expect("valid JSON");
    match environment().compile(source) {
        Err(CompileError::Invalid(message)) => {
            format!("invalid: {}", message.lines().next().unwrap_or_default().trim_start_matches("ERROR: <input>:"))
        }
        Err(CompileError::Instantiation(message)) => format!("not instantiated: {message}"),
        Ok(program) => match program.evaluate(&Bindings::new().json("self", &object), &mut Budget::default()) {
            Ok(output) => format!("{output:?}"),
            Err(error) => format!("error: {error}"),
        },
    }
}

#[test]
fn language() {
    check(include_str!("cases/language.txt"), |source, _| evaluate(source));
}

#[test]
fn libraries() {
    check(include_str!("cases/libraries.txt"), |source, _| evaluate(source));
}

#[test]
fn list_extension() {
    check(include_str!("cases/list_extension.txt"), |source, _| evaluate(source));
}

#[test]
fn values_of_a_schema() {
    check(include_str!("cases/schema.txt"), |source, _| evaluate(source));
}

#[test]
fn estimated_costs() {
    // The server reports a cost as a multiple of its limit: with seven digits, and not at all above 100.
    check(include_str!("cases/estimates.txt"), |source, expected| {
        match environment().compile(source).unwrap().estimated_cost() {
            1_000_000_001.. => "over".to_owned(),
            cost if expected.parse().is_ok_and(|other| cost.abs_diff(other) <= cost / 1_000_000) => expected.to_owned(),
            cost => cost.to_string(),
        }
    });
}

#[test]
fn errors_show_their_line_and_column() {
    let error = environment().compile("self.count > 0 &&\n  self.x > y").unwrap_err();
    let expected = "ERROR: <input>:2:7: undefined field 'x'\n |   self.x > y\n | ......^\n\
                    ERROR: <input>:2:12: undeclared reference to 'y' (in container '')\n |   self.x > y\n | ...........^";
    assert_eq!(error.to_string(), expected);
}

#[test]
fn actual_costs() {
    let object: Value = serde_json::from_str(include_str!("cases/self.json")).unwrap();
    // cel-go's charges for indexes, optionals and early exits depend on how it plans a program, which is not modelled.
    const TOLERANCE: u64 = 3;
    check(include_str!("cases/costs.txt"), |source, expected| {
        let (program, mut budget) = (environment().compile(source).unwrap(), Budget::default());
        program.evaluate(&Bindings::new().json("self", &object), &mut budget).unwrap();
        let cost = COST_BUDGET - budget.remaining();
        if cost.abs_diff(expected.parse().unwrap()) <= TOLERANCE { expected.to_owned() } else { cost.to_string() }
    });
}
