//! Generates docs/reference/cli.md. `UPDATE_EXPECT=1` makes the test write it.

use clap::{Arg, Command, CommandFactory};
use corten_common::help::GROUPS;

const HEADER: &str = "# Commands

<!-- Generated from the help text of the commands. -->

`corten COMMAND --help` prints the same information.
";

fn escape(text: &impl ToString) -> String {
    text.to_string().replace('<', "&lt;").replace('|', "\\|").replace('*', "\\*").replace('\n', " ")
}

fn row(argument: &Arg) -> String {
    let values = argument.get_value_names().filter(|_| argument.get_action().takes_values()).unwrap_or_default();
    let names =
        [argument.get_short().map(|short| format!("-{short},")), argument.get_long().map(|long| format!("--{long}"))];
    let words: Vec<String> = names.into_iter().flatten().chain(values.iter().map(ToString::to_string)).collect();
    let default = argument.get_default_values().first().filter(|_| argument.get_action().takes_values());
    let default = default.map(|value| format!(" [default: {}]", value.display())).unwrap_or_default();
    let help = argument.get_help().map(escape).unwrap_or_default();
    format!("| `{}` | {help}{default} |\n", words.join(" ").replace('|', "\\|"))
}

fn describe(path: &str, command: &Command, page: &mut String) {
    *page += &format!("\n### {path}\n\n{}.\n", command.get_about().map(escape).unwrap_or_default());
    let takes_options = command.get_arguments().any(|argument| argument.get_long() == Some("max-pods"));
    if takes_options {
        *page += "\nIt takes the [options](options.md).\n";
    }
    let is_listed =
        |argument: &&Arg| !(argument.is_hide_set() || takes_options && argument.get_help_heading().is_some());
    let rows: String = command.get_arguments().filter(is_listed).map(row).collect();
    if !rows.is_empty() {
        *page += &format!("\n| argument | meaning |\n|---|---|\n{rows}");
    }
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        describe(&format!("{path} {}", subcommand.get_name()), subcommand, page);
    }
}

#[test]
fn the_reference_page_is_current() {
    let (program, mut page) = (crate::Cli::command(), HEADER.to_owned());
    for (heading, names) in GROUPS {
        page += &format!("\n## {heading}\n");
        for name in names {
            describe(&format!("corten {name}"), program.find_subcommand(name).unwrap(), &mut page);
        }
    }
    expect_test::expect_file!["../../../docs/reference/cli.md"].assert_eq(&page);
}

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
