//! Groups the commands in `corten --help`.

use clap::Command;

/// The headings and their commands.
pub const GROUPS: [(&str, &[&str]); 7] = [
    ("This machine", &["up", "join", "install", "uninstall", "down", "shutdown", "reset"]),
    ("Cluster", &["config", "upgrade", "node", "member", "backup", "volume", "snapshot", "store", "registry"]),
    ("Access", &["user", "login", "token", "certificate"]),
    ("Applications", &["deploy", "app", "compose", "build", "image", "migrate", "dashboard"]),
    (
        "Troubleshooting",
        &["why", "alert", "status", "doctor", "search-logs", "tail", "history", "undo", "explain-scheduling"],
    ),
    ("Docker containers", &["run", "ps", "logs", "exec", "stop", "rm"]),
    ("Other", &["oci", "hollow", "completion", "version"]),
];

/// Replaces the list of commands, for which clap has no headings.
#[must_use]
pub fn with_groups(program: Command) -> Command {
    let mut commands = String::new();
    for (heading, names) in GROUPS {
        let mut rows = String::new();
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            rows += &format!("  {:20}{about}\n", command.get_name());
        }
        if !rows.is_empty() {
            commands += &format!("{heading}:\n{rows}\n");
        }
    }
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{commands}Options:\n{{options}}"
    ))
}
