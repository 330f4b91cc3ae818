//! The conformance cases of the CEL specification. docs/reference/cel.md reports the score.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use corten_cel::{Bindings, Budget, Environment};

use crate::textproto::Message;

const PROTOBUF: &str = "not applicable: protobuf messages and enums";
const EXTENSION: &str = "not applicable: extensions that Kubernetes does not enable";
const DECLARATIONS: &str = "not applicable: containers, qualified variables and declared types or functions";
const UNCHECKED: &str = "not applicable: rejected by the type checker, which the case disables";
const MIXED_LITERAL: &str = "not applicable: literals with mixed types";

#[test]
#[ignore = "needs reference data"]
fn cel_conformance_cases_have_the_documented_score() {
    let data = std::env::var_os("CORTEN_REFERENCE_DATA").expect("`cargo xtask test` sets CORTEN_REFERENCE_DATA");
    let directory = tempfile::tempdir().unwrap();
    let archive = Path::new(&data).join("cel-conformance.tar.xz");
    assert!(Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(directory.path()).status().unwrap().success());

    let mut score: BTreeMap<&str, usize> = BTreeMap::new();
    let mut failures = Vec::new();
    for path in directory.path().join("cel-conformance").read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let Some(file) = path.file_name().unwrap().to_str().unwrap().strip_suffix(".textproto") else { continue };
        for section in Message::parse(&std::fs::read_to_string(&path).unwrap()).all("section") {
            for case in section.all("test") {
                let verdict = judge(file, case).unwrap_or_else(|problem| {
                    println!("{file}: {}\n  {problem}", case.text_of("expr"));
                    failures.push(format!("{file}/{}/{}", section.text_of("name"), case.text_of("name")));
                    "failed"
                });
                *score.entry(verdict).or_default() += 1;
            }
        }
    }
    failures.sort();
    let known: Vec<&str> =
        include_str!("conformance-failures.txt").lines().filter(|line| !line.starts_with('#')).collect();
    println!("{score:#?}");
    assert_eq!(failures, known);
    let expected = [
        ("passed", 1299),
        ("failed", 38),
        (PROTOBUF, 714),
        (EXTENSION, 236),
        (DECLARATIONS, 27),
        (UNCHECKED, 95),
        (MIXED_LITERAL, 47),
    ];
    assert_eq!(score, expected.into());
}

/// Returns `passed` or why the case does not apply, or an error that describes the failure.
fn judge(file: &str, case: &Message) -> Result<&'static str, String> {
    if let Some(reason) = missing_feature(file, case) {
        return Ok(reason);
    }
    // A macro binds each variable.
    let source = case.all("bindings").fold(case.text_of("expr"), |source, binding| {
        let value = binding.get("value").and_then(|value| value.get("value")).expect("a value");
        format!("[{}].map({}, {source}\n)[0]", literal(value), binding.text_of("key"))
    });
    let expects_error = case.get("eval_error").or(case.get("any_eval_errors")).is_some();
    match evaluate(&source) {
        Err(error) if error.starts_with("ERROR") && case.get("disable_check").is_some() => Ok(UNCHECKED),
        Err(error) if error.contains("' but found '") => Ok(MIXED_LITERAL),
        Err(_) if expects_error => Ok("passed"),
        Ok(output) if expects_error => Err(format!("got {output} instead of an error")),
        Err(error) if error.starts_with("ERROR") => Err(error),
        _ if case.get("check_only").is_some() => Ok("passed"),
        output => compare(&source, &output?, case),
    }
}

fn missing_feature(file: &str, case: &Message) -> Option<&'static str> {
    let expr = case.text_of("expr");
    let whole = format!("{expr} {case:?}");
    let cannot_declare = |declaration: &Message| {
        let name = declaration.text_of("name");
        let is_bound = case.all("bindings").any(|binding| binding.text_of("key") == name);
        !is_bound || name.contains('.') || ["true", "false", "null"].contains(&name.as_str())
    };
    if ["enums", "proto2", "proto2_ext", "proto3", "wrappers", "dynamic"].contains(&file)
        || ["TestAllTypes", "object_value", "GlobalEnum", "message_type"].iter().any(|word| whole.contains(word))
        || (expr.contains("google.protobuf.") && expr.contains('{'))
    {
        Some(PROTOBUF)
    } else if ["bindings_ext", "block_ext", "encoders_ext", "math_ext"].contains(&file) {
        Some(EXTENSION)
    } else {
        let uses_container = file == "namespace" && case.get("container").is_some();
        (uses_container || case.all("type_env").any(cannot_declare)).then_some(DECLARATIONS)
    }
}

/// Compares both the text and the value with those of the expected result, which is `true` by default.
fn compare(source: &str, output: &str, case: &Message) -> Result<&'static str, String> {
    let expected = case.get("value").or_else(|| case.get("typed_result")?.get("result"));
    let expected = expected.map_or_else(|| "dyn(true)".to_owned(), literal);
    let same = "a == b && type(a) == type(b) || a != a && b != b";
    let is_equal = evaluate(&format!("[dyn({source}\n)].all(a, [{expected}].all(b, {same}))"))? == "true";
    let expected = evaluate(&expected)?;
    if is_equal && output == expected { Ok("passed") } else { Err(format!("got {output} instead of {expected}")) }
}

fn evaluate(source: &str) -> Result<String, String> {
    let program = Environment::new().compile(source).map_err(|error| error.to_string())?;
    let output = program.evaluate(&Bindings::new(), &mut Budget::default()).map_err(|error| error.to_string())?;
    Ok(format!("{output:?}"))
}

/// Converts a `cel.expr.Value` to an expression of type `dyn`.
fn literal(value: &Message) -> String {
    let (kind, value) = &value.fields[0];
    let field = |entry: &Message, name: &str| literal(entry.get(name).expect("a complete entry"));
    let text = match kind.as_str() {
        "null_value" => "null".to_owned(),
        "uint64_value" => value.text() + "u",
        "double_value" => format!("double('{}')", value.text()),
        "string_value" => {
            format!("'{}'", String::from_iter(value.text().chars().map(|c| format!("\\U{:08x}", c as u32))))
        }
        "bytes_value" => format!("b'{}'", String::from_iter(value.scalar.iter().map(|byte| format!("\\x{byte:02x}")))),
        "list_value" => format!("[{}]", Vec::from_iter(value.all("values").map(literal)).join(", ")),
        "map_value" => {
            let entries = value.all("entries").map(|entry| field(entry, "key") + ": " + &field(entry, "value"));
            format!("{{{}}}", Vec::from_iter(entries).join(", "))
        }
        _ => value.text(),
    };
    format!("dyn({text})")
}
