//! Runs a small project for each key of a service under Docker Compose on dockerd, and under `corten compose` on two
//! nodes. The scripts in `scripts/compose/` print what the containers and another machine observe.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use corten_testkit::Program;
use serde_json::Value;

use crate::common::Host;
use crate::comparison::{SCRIPTS, compare_on};

const RUN: &str = r#"exec 2>&1; . "$1/common.sh"; . "$1/compose/common.sh"; . "$1/compose/$2"; key; wait; echo done"#;

fn compare(script: &str) -> Result<()> {
    let Some((corten, dockerd, lan)) = Host::start_beside_dockerd()? else { return Ok(()) };
    let outside = lan.outside.in_background(&lan.outside.inside(["sleep", "3600"]), &lan.outside.dir().join("log"))?;
    compare_on(&corten, &dockerd, |host| {
        let (engine, command) = if std::ptr::eq(host, &raw const corten) {
            (
                "corten",
                format!(
                    "{} compose --data-dir {}",
                    host.sandbox.program().display(),
                    host.sandbox.data_dir().display()
                ),
            )
        } else {
            ("docker", "docker compose".to_owned())
        };
        let program = host.program(["bash", "-c", RUN, "bash", SCRIPTS, script]);
        let program = program.env("ENGINE", engine).env("COMPOSE", command).env("ADDRESS", host.sandbox.address());
        Ok(program.env("OUTSIDE", outside.pid().to_string()))
    })
}

#[test]
fn process() -> Result<()> {
    compare("process.sh")
}

#[test]
fn network() -> Result<()> {
    compare("network.sh")
}

#[test]
fn storage() -> Result<()> {
    compare("storage.sh")
}

#[test]
fn lifecycle() -> Result<()> {
    compare("lifecycle.sh")
}

#[test]
#[ignore = "needs reference data"]
fn every_key_of_the_schema_has_a_case() -> Result<()> {
    let data = std::env::var_os("CORTEN_REFERENCE_DATA").context("`cargo xtask test` sets CORTEN_REFERENCE_DATA")?;
    let archive = Path::new(&data).join("compose-schema.tar.xz");
    let schema = Program::new(["tar", "--wildcards", "-xOf"]).args([archive]).args(["*compose-spec.json"]).run()?;
    let schema: Value = serde_json::from_str(&schema)?;
    let definitions = schema.get("$defs").unwrap_or(&schema["definitions"]);
    let keys = definitions["service"]["properties"].as_object().context("the schema has no service")?;
    let mut covered = BTreeSet::new();
    for entry in fs::read_dir(Path::new(SCRIPTS).join("compose"))? {
        for line in fs::read_to_string(entry?.path())?.lines() {
            let mut words = line.split(' ').map(str::to_owned);
            match words.next().as_deref() {
                Some("key") => covered.extend(words),
                Some("ignored" | "refused") => covered.extend(words.next()),
                _ => {}
            }
        }
    }
    assert_eq!(covered, keys.keys().cloned().collect());
    Ok(())
}
