use serde_json::json;

use super::*;

fn read(text: &str) -> Value {
    yaml(text.as_bytes()).expect(text).0
}

fn error(text: &str) -> String {
    yaml(text.as_bytes()).expect_err(text).0
}

/// The expected values are the responses of kube-apiserver 1.34.
#[test]
fn scalars_resolve_as_upstream() {
    for (texts, expected) in [
        (&["0644", "0o644", "0O644", "0x1A4", "0X_1a4", "4_20", "+420", "420.0", "4.2e2", "420."][..], json!(420)),
        (&["!!int '0644'", "!!float 420", "0b110100100"], json!(420)),
        (&["-0644", "-0b110100100", "-42E1"], json!(-420)),
        (&["089"], json!(89)),
        (&["0", "-0.0", "1e-999"], json!(0)),
        (&[".5", ".5_0", "0.50", "+.05e1"], json!(0.5)),
        (&["18446744073709551615"], json!(u64::MAX)),
        (&["-9223372036854775808"], json!(i64::MIN)),
        (&["1e21"], json!(1e21)),
        (&["y", "Yes", "ON", "true", "!!bool yes"], json!(true)),
        (&["n", "NO", "off", "False"], json!(false)),
        (&["", "~", "null", "NULL"], Value::Null),
        (&["'1'", "!!str 1", "!foo 1", "! 1", "!!binary MQ=="], json!("1")),
        (&["''", "!!str"], json!("")),
        (&["|\n  x", ">\n  x", "|+\n  x", "|-\n  x\n", "\tx", "x\t# c", "x\n---\n"], json!("x")),
        (&["|\n  x\n", "|\r\n  x\r\n\r\n"], json!("x\n")),
        (&["[a,\nb]", "[\n \ta, b]"], json!(["a", "b"])),
        (&["\"a\nb\""], json!("a b")),
    ] {
        for text in texts {
            assert_eq!(read(&format!("v: {text}"))["v"], expected, "{text}");
        }
    }
    let strings = "12e34567 _1 ._5 +-1 0x 0x+1 0x1p3 1:30 1,000 1.2.3 2001-01-01 oN nULL inf -inf NaN << = 500m";
    for text in strings.split(' ') {
        assert_eq!(read(&format!("v: {text}"))["v"], text);
    }
    assert_eq!(read("{0x10: a, on: b, 1.5: c, '<<': d}"), json!({"16": "a", "true": "b", "1.5": "c", "<<": "d"}));
}

#[test]
fn merge_overrides_earlier_keys_only() {
    for (text, expected, findings) in [
        ("{<<: *a, b: 3}", json!({"b": 3, "c": 2}), 0),
        ("{b: 3, <<: *a}", json!({"b": 1, "c": 2}), 1),
        ("{<<: [*a, {b: 4, d: 5}]}", json!({"b": 1, "c": 2, "d": 5}), 0),
        ("{!!merge <<: *a}", json!({"b": 1, "c": 2}), 0),
    ] {
        let (value, found) = yaml(format!("a: &a {{b: 1, c: 2}}\nv: {text}").as_bytes()).expect(text);
        assert_eq!((&value["v"], found.messages().len()), (&expected, findings), "{text}");
    }
}

#[test]
fn duplicate_keys_and_further_documents_are_reported() {
    let (value, findings) = yaml(b"a: 1\na:\n  x: 2\n1: a\n1: b\n---\n# empty\n---\nb: 1\n").expect("parses");
    assert_eq!(value, json!({"a": {"x": 2}, "1": "b"}));
    expect_test::expect![[r#"
        yaml: unmarshal errors:
          line 3: key "a" already set in map
          line 5: key 1 already set in map
          line 9: only the first YAML document is read"#]]
    .assert_eq(&findings.summary());
    assert!(yaml(b"---\na: 1\n---\n# end\n").expect("parses").1.is_empty());
}

#[test]
fn byte_order_mark_selects_the_encoding() {
    let text = "\u{feff}v: é";
    let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(yaml(&bytes).expect("parses").0, json!({"v": "é"}));
    }
    assert!(yaml(b"a: 1\nv: \xe9").expect_err("Latin-1").0.starts_with("yaml: line 2: invalid UTF-8"));
}

#[test]
fn errors_name_the_line() {
    for text in [".inf", "!!int x", "!!binary '!'", "{~: 1}", "{[a]: 1}", "{<<: 1}", "*no", "&a [*a]", "a: b", "@a"] {
        let error = error(&format!("a: 1\nv: {text}\n"));
        assert!(error.starts_with("yaml: line 2: "), "{text}: {error}");
    }
    assert!(error("a:1\nb: 2\n").starts_with("yaml: line 2: "));
}

#[test]
fn aliases_are_limited_by_size_and_depth_not_by_count() {
    let many = read(&format!("a: &a {{b: 1}}\nv: [{}]", "*a,".repeat(5000)));
    assert_eq!(many["v"][4999], json!({"b": 1}));

    let levels = |count, body: fn(String) -> String| {
        let lines = (1..count).map(|level: usize| format!("- &a{level} {}\n", body(format!("*a{}", level - 1))));
        format!("- &a0 x\n{}", lines.collect::<String>())
    };
    assert!(error(&levels(30, |alias| format!("[{alias}, {alias}, {alias}]"))).contains("excessive aliasing"));
    assert!(error(&format!("- &a {}\n{}", "x".repeat(1 << 20), "- *a\n".repeat(40))).contains("excessive aliasing"));
    assert!(error(&levels(200, |alias| format!("[{alias}]"))).contains("max depth"));
    assert!(error(&"- ".repeat(200)).contains("max depth"));
    assert!(yaml("[".repeat(100_000).as_bytes()).is_err());
}

/// Responses in YAML are written by another library, which must quote whatever this reader would resolve.
#[test]
fn written_strings_are_read_back() {
    for text in "y n on No ~ null 0644 089 0X1f 0O7 1_000 1__ .5_0 1. 1e3 +1 .inf .NaN << 12e34567".split(' ') {
        let value = json!({text: text});
        assert_eq!(read(&serde_saphyr::to_string(&value).expect("YAML")), value);
    }
}
