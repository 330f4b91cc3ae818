//! Groups the commands in `corten --help`.

use clap::Command;

/// The headings and their commands.
pub(crate) const GROUPS: [(&str, &[&str]); 7] = [
    ("This machine", &["up", "join", "install", "uninstall", "down", "shutdown", "reset"]),
    ("Cluster", &["config", "node", "member", "backup", "volume", "snapshot", "store", "registry"]),
    ("Access", &["user", "login", "token", "certificate"]),
    ("Applications", &["deploy", "compose", "build", "image", "dashboard"]),
    (
        "Troubleshooting",
        &["why", "alert", "status", "doctor", "search-logs", "tail", "history", "undo", "explain-scheduling"],
    ),
    ("Docker containers", &["run", "ps", "logs", "exec", "stop", "rm"]),
    ("Other", &["oci", "hollow", "completion", "version"]),
];

/// Replaces the list of commands, for which clap has no headings.
pub(crate) fn with_groups(program: Command) -> Command {
    let mut commands = String::new();
    for (heading, names) in GROUPS {
        commands += &format!("{heading}:\n");
        for name in names {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            commands += &format!("  {name:20}{}\n", about.map(ToString::to_string).unwrap_or_default());
        }
        commands.push('\n');
    }
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{commands}Options:\n{{options}}"
    ))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let program = crate::Cli::command();
        let mut declared: Vec<&str> = program.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        declared.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, declared);
        program.debug_assert();
    }
}
