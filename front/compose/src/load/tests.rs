//! Tests of loading. The end-to-end tests compare a larger project with `docker compose config`.

use std::collections::BTreeSet;
use std::fs;

use expect_test::expect;
use serde_json::{Value, json};

use super::keys::{Keys, ROOT, Rule};
use super::{Environment, Options, Project};

/// Loads the project `demo` from these files, with `SET=x` and `EMPTY=`. Messages name its directory `.`.
pub(crate) fn project(files: &[(&str, &str)], options: &Options, selection: &[String]) -> Result<Project, String> {
    let parent = tempfile::tempdir().expect("a directory");
    let directory = parent.path().join("demo");
    for (name, text) in files {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(&path, text)).expect("written");
    }
    let variables = [("SET", "x"), ("EMPTY", "")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let environment = Environment { directory: directory.clone(), variables, ..Environment::default() };
    let loaded = super::load(options, &environment, selection).and_then(Project::prepare);
    loaded.map_err(|error| relative(&format!("{error:#}")))
}

/// Removes the temporary directory from paths.
pub(crate) fn relative(text: &str) -> String {
    let word = |word: &str| match word.split_once("/demo/") {
        Some((before, path)) => format!("{}./{path}", before.split('/').next().unwrap_or_default()),
        None => word.to_owned(),
    };
    text.split_inclusive([' ', '\n']).map(word).collect()
}

fn service(files: &[(&str, &str)]) -> Value {
    project(files, &Options::default(), &[]).expect("a valid project").root.to_json()["services"]["a"].clone()
}

#[test]
fn variables_are_interpolated() {
    let cases = [
        ("$SET/${SET}y", "x/xy"),
        ("$$SET $ $1 5$", "$SET $ $1 5$"),
        ("${EMPTY-d}|${EMPTY:-d}|${UNSET-d}|${SET:-d}", "|d|d|x"),
        ("${EMPTY+r}|${EMPTY:+r}|${UNSET+r}|${SET:+r}", "r|||r"),
        ("${EMPTY?e}|${SET:?e}", "|x"),
        ("${UNSET:-${OTHER:-${SET}}}!", "x!"),
        ("${UNSET:-{a:{b}}} $COMPOSE_PROJECT_NAME", "{a:{b}} demo"),
    ];
    for (template, expected) in cases {
        let file = format!("services: {{a: {{image: i, environment: {{V: '{template}'}}}}}}");
        assert_eq!(service(&[("compose.yaml", &file)])["environment"]["V"], expected, "{template}");
    }
}

#[test]
fn environment_files_accept_windows_text_quotes_and_comments() {
    let text = "\u{feff}# note\r\nexport A = 1 # one\r\nB='$A\\n'\r\nC=\"$A\\n\\$A\r\nz\" # c\r\nD=a#b\r\nSET\r\nUNSET\r\nE: e";
    let files = [("compose.yaml", "services:\r\n  a:\r\n    image: i\r\n    env_file: a.env\r\n"), ("a.env", text)];
    let expected = json!({"A": "1", "B": "$A\\n", "C": "1\n$A\nz", "D": "a#b", "E": "e", "SET": "x"});
    assert_eq!(service(&files)["environment"], expected);
}

#[test]
fn override_files_merge_by_the_rules_of_each_key() {
    let base =
        "services: {a: {image: i, command: x y, cap_add: [A], environment: [K=1, L=2], ports: ['1:1'], dns_search: d,
        expose: [1], volumes: ['/x:/t', '/y:/u']}}";
    let over =
        "services: {a: {command: [z], cap_add: [B, A], environment: {K: 3, L: !reset null}, ports: !override ['2:2'],
        dns_search: !reset [], volumes: ['/z:/t/']}}";
    let merged = service(&[("compose.yaml", base), ("compose.override.yaml", over)]);
    expect![[r#"{"cap_add":["A","B"],"command":["z"],"environment":{"K":"3"},"expose":[1],"image":"i","networks":{"default":null},"ports":[{"protocol":"tcp","published":"2","target":2}],"volumes":[{"bind":{"create_host_path":true},"source":"/z","target":"/t","type":"bind"},{"bind":{"create_host_path":true},"source":"/y","target":"/u","type":"bind"}]}"#]]
        .assert_eq(&merged.to_string());
}

#[test]
fn an_override_without_a_value_takes_it_from_the_environment() {
    let base = "services: {a: {environment: {SET: file}, build: {context: ., args: {SET: file}}}}";
    let over = "services: {a: {environment: [SET], build: {args: {SET: null}}}}";
    let merged = service(&[("compose.yaml", base), ("compose.override.yaml", over)]);
    assert_eq!([&merged["environment"]["SET"], &merged["build"]["args"]["SET"]], ["x", "x"]);
}

#[test]
fn profiles_and_names_select_services() {
    let file =
        "services: {a: {image: i, depends_on: [b]}, b: {image: i}, c: {image: i, profiles: [p], depends_on: [a]},
        d: {image: i, depends_on: {c: {condition: service_started, required: false}}}}";
    let cases: [(&[&str], &[&str], &str); 5] = [
        (&[], &[], "b a d"),
        (&["p"], &[], "b a c d"),
        (&["*"], &[], "b a c d"),
        (&[], &["a"], "b a"),
        (&[], &["c"], "b a c"),
    ];
    for (profiles, names, expected) in cases {
        let owned = |list: &[&str]| list.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let options = Options { profiles: owned(profiles), ..Options::default() };
        assert_eq!(project(&[("compose.yaml", file)], &options, &owned(names)).unwrap().order.join(" "), expected);
    }
}

#[test]
fn errors_name_file_line_and_text() {
    let lines = [
        "imagee: x",
        "image: twice",
        "ports: ['80:http']",
        "ports: ['1-3:1-2']",
        "ports: 80",
        "volumes: ['./a:b']",
        "volumes: ['data:/d']",
        "networks: [other]",
        "command: a && b",
        "user: ${UNSET:?set it}",
        "user: ${SET",
        "user: ${SET/a}",
        "user: *nothing",
        "user: !secret x",
        "mem_limit: 1x",
        "healthcheck: {interval: 10}",
        "environment: [A: 1]",
        "env_file: missing.env",
        "depends_on: [b]",
        "depends_on: [a]",
        "extends: a",
        "extends: {file: compose.yaml, service: a}",
        "gpus: all",
        "deploy: {mode: global-job}",
        "\ttty: true",
    ];
    let error = |line: &&str| {
        let file = format!("services:\n  a:\n    image: i\n    {line}\n");
        project(&[("compose.yaml", &file)], &Options::default(), &[]).err().expect(line) + "\n"
    };
    expect![[r#"
        ./compose.yaml:4: unknown key services.a.imagee; did you mean `image`?
            imagee: x
        ./compose.yaml:4: `image` is already defined at line 3
            image: twice
        ./compose.yaml:4: invalid port `80:http`: expected numbers from 1 to 65535
            ports: ['80:http']
        ./compose.yaml:4: invalid port `1-3:1-2`: the ranges differ in length
            ports: ['1-3:1-2']
        ./compose.yaml:4: services.a.ports must be a list, not `80`
            ports: 80
        ./compose.yaml:4: invalid volume `./a:b`: the path in the container must be absolute
            volumes: ['./a:b']
        ./compose.yaml:4: service a refers to undefined volume data: add it to `volumes`
            volumes: ['data:/d']
        ./compose.yaml:4: service a refers to undefined network other: add it to `networks`
            networks: [other]
        ./compose.yaml:4: the command has an unquoted `&`, but no shell runs it: use sh -c "..."
            command: a && b
        ./compose.yaml:4: required variable UNSET is missing a value: set it
            user: ${UNSET:?set it}
        ./compose.yaml:4: invalid interpolation format `${SET`: write a literal $ as $$
            user: ${SET
        ./compose.yaml:4: invalid interpolation format `${SET/a}`: write a literal $ as $$
            user: ${SET/a}
        ./compose.yaml:4: while parsing node, found unknown anchor
            user: *nothing
        ./compose.yaml:4: unknown tag `!secret`: quote a value that starts with `!`
            user: !secret x
        ./compose.yaml:4: services.a.mem_limit must be a size such as 512m, not `1x`
            mem_limit: 1x
        ./compose.yaml:4: services.a.healthcheck.interval must be a duration such as 1m30s, not `10`
            healthcheck: {interval: 10}
        ./compose.yaml:4: expected a string: quote an entry that contains `: `
            environment: [A: 1]
        ./compose.yaml:4: cannot read ./missing.env: No such file or directory (os error 2)
            env_file: missing.env
        ./compose.yaml:4: service a depends on undefined service b, or on one whose profile is not enabled
            depends_on: [b]
        ./compose.yaml:4: dependency cycle detected: a -> a
            depends_on: [a]
        ./compose.yaml:4: `extends` has a cycle: a -> a
            extends: a
        ./compose.yaml:4: `extends` has a cycle: a -> a in ./compose.yaml -> a in ./compose.yaml
            extends: {file: compose.yaml, service: a}
        ./compose.yaml:4: services.a.gpus is not supported: name the device's files in `devices`
            gpus: all
        ./compose.yaml:4: services.a.deploy.mode: `global-job` is not supported: use replicated or replicated-job or global
            deploy: {mode: global-job}
        ./compose.yaml:4: while scanning a plain scalar, found a tab
            tty: true
    "#]]
    .assert_eq(&lines.iter().map(error).collect::<String>());
}

#[test]
fn runaway_input_is_rejected() {
    let mut aliases = "x-0: &a0 [x]\n".to_owned();
    (1..40).for_each(|level| aliases += &format!("x-{level}: &a{level} [*a{0}, *a{0}]\n", level - 1));
    let nested = format!("x-a: {}{}", "[".repeat(100), "]".repeat(100));
    for (file, expected) in
        [(&*aliases, "too much data"), (&nested, "levels deep"), ("include: [compose.yaml]", "cycle")]
    {
        let error = project(&[("compose.yaml", file)], &Options::default(), &[]).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
#[ignore = "needs reference data"]
fn the_key_table_matches_the_compose_schema() {
    let data = std::env::var_os("CORTEN_REFERENCE_DATA").expect("`cargo xtask test` sets CORTEN_REFERENCE_DATA");
    let archive = std::path::Path::new(&data).join("compose-schema.tar.xz");
    let tar =
        std::process::Command::new("tar").arg("-xOf").arg(archive).arg("compose-schema/compose-spec.json").output();
    let schema: Value = serde_json::from_slice(&tar.unwrap().stdout).unwrap();
    compare(&schema, &schema, ROOT, "");
}

/// Asserts that a table and a part of the schema have the same keys, down to the keys that are reported as a whole.
fn compare(root: &Value, schema: &Value, keys: Keys, path: &str) {
    let properties = properties(root, schema).expect(path);
    let listed: BTreeSet<&str> = keys.iter().map(|(key, _)| *key).filter(|key| !key.starts_with("x-")).collect();
    assert_eq!(listed, properties.keys().map(String::as_str).collect(), "{path}");
    for (key, rule) in keys {
        if let Rule::Object(keys) | Rule::List(keys) | Rule::Named(keys) = rule {
            compare(root, &properties[*key], keys, &format!("{path}.{key}"));
        }
    }
}

/// Returns the properties of the object that a schema describes, directly or as an element.
fn properties<'a>(root: &'a Value, schema: &'a Value) -> Option<&'a serde_json::Map<String, Value>> {
    let reference = schema["$ref"].as_str().and_then(|path| root.pointer(&path[1..]));
    let values = schema["patternProperties"].as_object().into_iter().flat_map(serde_json::Map::values);
    let mut inner =
        reference.into_iter().chain(schema.get("items")).chain(crate::json::items(&schema["oneOf"])).chain(values);
    schema["properties"].as_object().or_else(|| inner.find_map(|schema| properties(root, schema)))
}
