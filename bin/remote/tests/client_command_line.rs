//! Tests of the client that need no cluster.

use std::process::Command;

/// Runs the client in an empty home directory, checks its exit code, and returns both outputs.
fn corten(line: &str, code: i32) -> String {
    let home = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_corten-remote"));
    command.args(line.split(' ')).current_dir(&home).env("HOME", home.path()).env_remove("KUBECONFIG");
    let output = command.output().expect("the client runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

#[test]
fn the_help_shows_only_the_commands_and_options_of_the_client() {
    for (line, present, absent) in [
        ("--help", "  deploy ", "This machine"),
        ("compose up --help", "--kubeconfig", "--data-dir"),
        ("completion powershell", "search-logs", "uninstall"),
        ("version", "client only", "Kubernetes"),
    ] {
        let text = corten(line, 0);
        assert!(text.contains(present) && !text.contains(absent), "{line}: {text}");
    }
}

#[test]
fn errors_say_whether_a_node_or_a_kubeconfig_is_needed() {
    for (line, code, expected) in [
        ("install --tls-san a.test", 1, "has no `corten install`\nhint: run it on a node"),
        ("help backup", 1, "has no `corten backup`"),
        ("member recover", 1, "has no `corten member recover`"),
        ("logs web", 1, "use `corten compose logs`"),
        ("deplyo", 2, "'deploy'"),
        ("compose ls --data-dir data", 2, "no cluster on this machine"),
        ("build .", 1, "no kubeconfig"),
        ("compose ls", 1, "no kubeconfig"),
        ("member list", 1, "no kubeconfig"),
        ("status", 1, "no kubeconfig"),
    ] {
        let text = corten(line, code);
        assert!(text.contains(expected), "{line}: {text}");
    }
}
