//! Command-line tests that need no cluster.

use std::path::Path;
use std::process::{Command, Output};

fn corten(words: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_corten")).args(words).output().expect("corten runs")
}

#[test]
fn version_shows_corten_and_kubernetes_versions() {
    let output = corten(&["version"]);
    assert!(output.status.success());
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(text.starts_with(concat!("corten ", env!("CARGO_PKG_VERSION"), ", Kubernetes v1.")), "{text}");
    assert!(text.ends_with(concat!(" (commit ", env!("CORTEN_BUILD_COMMIT"), ")\n")), "{text}");
}

#[test]
fn a_misspelled_option_gets_a_suggestion() {
    let output = corten(&["up", "--api-prot", "1"]);
    assert_eq!(output.status.code(), Some(2));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("--api-prot") && text.contains("--api-port"), "{text}");
}

#[test]
fn oci_errors_are_written_to_the_log_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log.json");
    let path = |path: &Path| path.to_str().expect("a path").to_owned();
    let (root, file) = (path(dir.path()), path(&log));
    let run = |words: &[&str]| {
        let global = ["oci", "--root", &root, "--log", &file, "--log-format", "json"];
        corten(&[&global[..], words].concat()).status.code()
    };
    assert_eq!([run(&["state", "web"]), run(&["exec", "web", "true"])], [Some(1), Some(255)]);
    let lines = std::fs::read_to_string(&log).expect("a log");
    for line in lines.lines() {
        let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        assert_eq!((&line["level"], &line["msg"]), (&"error".into(), &"container does not exist".into()));
    }
    assert_eq!(lines.lines().count(), 2);
}

#[test]
fn bash_completes_commands_and_options() {
    let script = r#"source <("$0" completion bash)
        complete_line() { COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _corten corten "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[@]}"; }
        complete_line corten doc
        complete_line corten up --tls"#;
    let output = Command::new("bash").args(["-c", script, env!("CARGO_BIN_EXE_corten")]).output().expect("bash runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "doctor\n--tls-san\n");
    for shell in ["zsh", "fish"] {
        assert!(String::from_utf8_lossy(&corten(&["completion", shell]).stdout).contains("tls-san"), "{shell}");
    }
}

#[test]
fn the_allocator_has_its_options() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corten"));
    let output = command.arg("version").env("MALLOC_CONF", "stats_print:true").output().expect("corten runs");
    let statistics = String::from_utf8_lossy(&output.stderr).into_owned();
    for option in ["opt.narenas: 2\n", "opt.dirty_decay_ms: 2000 ", "opt.tcache_max: 8192\n"] {
        assert!(statistics.contains(option), "{option}");
    }
}

#[test]
fn logs_of_a_workload_hints_at_the_right_command() {
    let output = corten(&["logs", "deployment/web", "--data-dir", "/nonexistent"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("`corten tail deployment/web`"));
}
