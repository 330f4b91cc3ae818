//! How `corten compose` reads files, compared with `docker compose config`.

use std::path::Path;

use anyhow::{Context, Result};
use corten_testkit::Program;
use serde_json::{Value, json};

use crate::common::Host;
use crate::compose_cluster::compose;

/// Asserts that both programs load the same services.
fn compare(host: &Host, options: &[&str]) -> Result<()> {
    let services = |program: Program| -> Result<Value> {
        let mut config: Value =
            serde_json::from_str(&program.args(options).args(["config", "--format", "json"]).run()?)?;
        remove_defaults(&mut config["services"], "");
        Ok(config["services"].take())
    };
    let (actual, expected) = (services(compose(host, &[]))?, services(host.docker(["compose", "-p", "demo"]))?);
    for (name, service) in expected.as_object().context("no services")? {
        for (key, value) in service.as_object().context("not a service")? {
            assert_eq!(&actual[name][key], value, "{options:?}: {name}.{key}");
        }
    }
    assert_eq!(actual, expected, "{options:?}");
    Ok(())
}

/// Removes the default values that only one of the programs prints, and unifies the spelling of numbers and paths.
fn remove_defaults(value: &mut Value, key: &str) {
    match value {
        Value::Number(number) => *value = json!(number.to_string()),
        Value::String(path) if key == "source" => *path = path.trim_end_matches('/').to_owned(),
        Value::Array(items) => {
            items.iter_mut().for_each(|item| remove_defaults(item, key));
            if key == "extra_hosts" {
                items.sort_by_key(Value::to_string);
            }
        }
        Value::Object(fields) => fields.retain(|name, field| {
            remove_defaults(field, name);
            let defaults = [("mode", json!("ingress")), ("required", json!(true)), ("dockerfile", json!("Dockerfile"))];
            let is_default = defaults.iter().any(|(known, value)| known == name && value == field);
            let is_empty = (field.is_null() || *field == json!({})) && !matches!(key, "networks" | "environment");
            !(is_default || is_empty || (key == "secrets" && name == "target") || name.starts_with("x-"))
        }),
        _ => {}
    }
}

const FILES: &[(&str, &str)] = &[
    (
        "compose.yaml",
        r#"
include: [lib/compose.yaml]
x-common: &common
  image: "app:${TAG:-latest}"
  environment: &variables {A: "1", B: two, DROPPED: x}
x-more: &more {image: other, init: true}
services:
  web:
    <<: [*common, *more]
    command: serve --name "a b" 'c $$d' e\ f
    env_file: [web.env, {path: absent.env, required: false}, {path: raw.env, format: raw}]
    ports: [80, "8080-8081:80-81", "127.0.0.1:53:53/udp", "9000-9005:90", {target: 1, published: "2"}]
    volumes: ["./src:/src:ro,z", "data:/data:nocopy", /cache, "~/home:/home", "../up:/up/"]
    labels: [a=b=c]
    annotations: [bare]
    cap_add: [NET_ADMIN]
    dns_search: example.com
    extra_hosts: {b: 192.0.2.1, a: ["192.0.2.2", "::1"]}
    healthcheck: {test: curl -f localhost, interval: 1m30s}
    depends_on: [worker, cache]
    x-note: ignored
  worker:
    extends: {file: base/base.yaml, service: leaf}
    labels: {empty: }
    links: ["cache:store"]
    environment:
      <<: *variables
      NUMBERS: 1.10
      OCTAL: 010
      HEX: 0x1F
      BOOL: True
      WORD: yes
      DATE: 2024-01-02x
      FROM_ENV_FILE:
      ABSENT:
      NESTED: ${ABSENT:-${QUOTED}} ${EMPTY-a}${EMPTY:-b}${EMPTY+c}${EMPTY:+d} $$ $COMPOSE_PROJECT_NAME
  debug:
    extends: web
    profiles: [debug]
    entrypoint: ""
    ports: !reset []
volumes: {data: }
"#,
    ),
    (
        "compose.override.yaml",
        r#"
services:
  web:
    command: [other]
    environment: {B: three, DROPPED: !reset null, A: }
    ports: ["8080:80", "443:443"]
    volumes: ["./other:/src"]
    cap_add: [SYS_TIME, NET_ADMIN]
    labels: !override {only: this}
    dns_search: !reset []
    healthcheck: {test: [CMD, "true"]}
    depends_on: {cache: {condition: service_healthy, restart: true}}
  cache:
    environment: [OVERRIDE=1]
"#,
    ),
    (".env", "TAG=7 # comment\nexport QUOTED=\"a\\tb $TAG\"\nEMPTY=\nFROM_ENV_FILE='$TAG'\n"),
    ("other.env", "TAG=8\nQUOTED=q\nCOMPOSE_PROFILES=debug\n"),
    ("web.env", "B=ignored\r\nC=${TAG}-$B\r\nD=\"two\nlines\"\nTAG\nE = spaced \n"),
    ("raw.env", "RAW=\"$TAG\" # kept\n"),
    (
        "base/base.yaml",
        "services:
  root: {build: {context: ., args: [TAG, X=1]}, volumes: ['./conf:/conf'], command: root}
  leaf: {extends: root, environment: [LEAF=1], build: {target: last}}",
    ),
    ("lib/compose.yaml", "services: {cache: {image: 'cache:$TAG-$LIB', volumes: ['./files:/files']}}"),
    ("lib/.env", "LIB=lib\nTAG=shadowed"),
];

#[test]
fn files_load_as_in_docker_compose() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    FILES.iter().try_for_each(|(name, text)| host.write(name, text))?;
    compare(&host, &[])?;
    compare(&host, &["--profile", "debug"])?;
    compare(&host, &["-f", "compose.yaml", "--env-file", "other.env"])?;
    compare(&host, &["-f", "base/base.yaml", "--project-directory", "lib"])
}

#[test]
#[ignore = "needs reference data"]
fn public_compose_files_convert_or_name_the_unsupported_key() -> Result<()> {
    let data = std::env::var_os("CORTEN_REFERENCE_DATA").context("`cargo xtask docker` sets CORTEN_REFERENCE_DATA")?;
    let Some(host) = Host::start()? else { return Ok(()) };
    let archive = Path::new(&data).join("awesome-compose-odd.tar.xz");
    host.program(["tar", "--strip-components=1", "-xf"]).args([archive]).run()?;
    host.sh("kubectl create namespace demo")?;
    let (files, mut rejected) = (host.sh("ls */compose.y*ml")?, Vec::new());
    for file in files.lines() {
        let example = file.split('/').next().unwrap_or_default();
        // The archive has only the Compose files.
        host.write(&format!("{example}/db/password.txt"), "password")?;
        compare(&host, &["-f", file])?;
        let output = compose(&host, &["-f", file, "convert"]).output()?;
        if output.code == 0 {
            assert!(
                !["null", "{}", "[]", "status:"].iter().any(|text| output.stdout.contains(text)),
                "{}",
                output.stdout
            );
            host.sandbox
                .kubectl(["apply", "--server-side", "--dry-run=server", "-f", "-"])
                .input(output.stdout)
                .run()?;
        } else {
            let key = output.stderr.split_once(" is not supported").and_then(|(before, _)| before.rsplit(' ').next());
            rejected.push(format!("{example}: {}", key.context(output.all())?));
        }
    }
    assert_eq!(files.lines().count(), 20);
    assert_eq!(rejected, ["wasmedge-mysql-nginx: `io.containerd.wasmedge.v1`"]);
    Ok(())
}
