//! `corten history` and `corten undo`.

use anyhow::{Context, Result};
use corten_e2e::cluster::{get, kubectl};
use corten_testkit::{Program, Sandbox};
use serde_json::Value;

pub(super) fn corten(sandbox: &Sandbox, line: &str) -> Program {
    sandbox.inside([sandbox.program()]).args(line.split(' ')).args(["--data-dir"]).args([sandbox.data_dir()])
}

/// Returns the revision of an object's newest change.
pub(super) fn newest(sandbox: &Sandbox, object: &str) -> Result<String> {
    let page: Value = serde_json::from_str(&corten(sandbox, &format!("history {object} -n demo -o json")).run()?)?;
    Ok(page["items"][0]["revision"].as_str().context("there is no change")?.to_owned())
}

#[test]
fn changes_are_shown_and_undone_after_a_key_rotation_and_a_restart() -> Result<()> {
    let Some(sandbox) = Sandbox::new() else { return Ok(()) };
    let sandbox = &sandbox;
    sandbox.start()?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    kubectl(sandbox, &["create", "configmap", "app", "--from-literal=text=one\ntwo\n"])?;
    kubectl(sandbox, &["patch", "configmap", "app", "-p", r#"{"data":{"text":"one\n\u001b[2J\n"}}"#])?;
    kubectl(sandbox, &["create", "secret", "generic", "db", "--from-literal=password=hunter2"])?;
    kubectl(sandbox, &["delete", "secret", "db"])?;
    corten(sandbox, "store rotate-key").run()?;
    sandbox.corten("down", [""; 0]).run()?;
    sandbox.resume()?;

    let text = corten(sandbox, "history -A --full").run()?;
    assert!(text.contains("configmap/app in demo  updated by kubernetes-admin (kubectl-patch)"), "{text}");
    assert!(text.contains("  ~ data.text:\n      one\n  -   two\n  +   \\u{1b}[2J\n"), "{text}");
    assert!(text.contains("  - data.password: (hidden)") && !text.contains("aHVudGVy"), "{text}");
    assert_eq!(text.matches(" by ").count(), 5, "{text}");

    let undo = format!("undo {}", newest(sandbox, "secret/db")?);
    assert!(corten(sandbox, &undo).fail()?.contains("add --yes"));
    assert!(corten(sandbox, &format!("{undo} --dry-run")).run()?.contains("restores secret/db in demo"));
    assert!(get(sandbox, &["secret/db"]).is_err());
    corten(sandbox, &format!("{undo} --yes")).run()?;
    assert_eq!(get(sandbox, &["secret/db"])?["data"]["password"], "aHVudGVyMg==");

    let preview = corten(sandbox, &format!("undo {} --dry-run", newest(sandbox, "namespace/demo")?)).run()?;
    assert!(preview.contains("This also deletes everything in the namespace."), "{preview}");

    let undo = format!("undo {} --yes", newest(sandbox, "cm/app")?);
    kubectl(sandbox, &["patch", "configmap", "app", "-p", r#"{"data":{"text":"later"}}"#])?;
    assert!(corten(sandbox, &undo).fail()?.contains("add --force"));
    corten(sandbox, &format!("{undo} --force")).run()?;
    assert_eq!(get(sandbox, &["cm/app"])?["data"]["text"], "one\ntwo\n");
    sandbox.corten("reset", ["--yes"]).run()?;
    assert_eq!(sandbox.leftovers(), [""; 0]);
    Ok(())
}
