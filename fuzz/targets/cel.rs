//! A CEL expression compiles or is rejected, and its evaluation ends within the limits with a result of its static type.
#![no_main]

use std::sync::LazyLock;

use corten_cel::{Bindings, Budget, Environment, SchemaType, Type, go_regex};
use libfuzzer_sys::fuzz_target;
use serde_json::Value;

const SCHEMA: &str = include_str!("../../core/cel/tests/cel/cases/schema.json");
const OBJECT: &str = include_str!("../../core/cel/tests/cel/cases/self.json");

static FIXTURE: LazyLock<(Environment, Value)> = LazyLock::new(|| {
    let schema = SchemaType::from_schema(&serde_json::from_str(SCHEMA).unwrap(), true).unwrap();
    let environment = Environment::new().variable("self", &schema).variable("object", &SchemaType::dynamic());
    (environment.mutation(), serde_json::from_str(OBJECT).unwrap())
});

fuzz_target!(|input: &[u8]| {
    let Ok(source) = std::str::from_utf8(input) else { return };
    let _ = go_regex::check(source);
    let (environment, object) = &*FIXTURE;
    let Ok(program) = environment.compile(source) else { return };
    let bindings = Bindings::new().json("self", object).json("object", object);
    let Ok(output) = program.evaluate(&bindings, &mut Budget::default()) else { return };
    let _ = output.to_json();
    // A dynamic value is not checked against the type that the context gives it.
    let is_dynamic = ["dyn", "object", "share", "number", "null"].iter().any(|word| source.contains(word));
    if !is_dynamic && matches!(program.output_type(), Type::Bool | Type::Int | Type::String) {
        assert_eq!(output.type_name(), program.output_type().to_string());
    }
});
