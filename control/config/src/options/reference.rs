//! Generates docs/reference/options.md. `UPDATE_EXPECT=1` makes the test write it.

use super::{Declaration, Retention, Workers, all};

const HEADER: &str = "# Options

<!-- Generated from control/config/src/options/declarations.rs. -->

These are the flags of `corten up`, `join`, `install` and `doctor`, and the keys of the configuration file and of `corten config`.
[Configuration](../operations/configuration.md) explains how they combine.

- **Scope:** a *cluster* option has one value, in the store. A *node* option belongs to one machine, and a *server* option is one
  that workers refuse.
- **Change:** a new value applies *live*, after a *restart* of the process, or never (*fixed*; a cluster can add IPv6 ranges).
- **Saved:** the flag applies to later starts too.
";

fn row(option: &Declaration) -> String {
    let (policy, (help, default)) = (option.policy, option.help());
    let help = option.aliases().iter().fold(help, |help, alias| format!("{help}; also spelled `{alias}`"));
    let declared = option.default_value().filter(|value| !value.is_empty());
    let default = default.or(declared.map(|value| format!("`{value}`"))).unwrap_or_default();
    let scope = if !policy.is_cluster() && policy.workers == Workers::Refused { "server" } else { policy.scope.name() };
    let saved = if policy.retention == Retention::Saved { "yes" } else { "" };
    let [help, default] = [help, default].map(|text| text.replace('<', "&lt;").replace('*', "\\*"));
    let (name, value, change) = (option.name(), option.value_name(), policy.change.name());
    format!("| `{name}` | `{value}` | {default} | {scope} | {change} | {saved} | {help} |\n")
}

#[test]
fn the_reference_page_is_current() {
    let mut page = HEADER.to_owned();
    let mut section = None;
    for option in all() {
        let heading = option.argument.get_help_heading().unwrap();
        if section.replace(heading) != Some(heading) {
            page += &format!(
                "\n## {heading}\n\n| key | value | default | scope | change | saved | meaning |\n|---|---|---|---|---|---|---|\n"
            );
        }
        page += &row(option);
    }
    expect_test::expect_file!["../../../../docs/reference/options.md"].assert_eq(&page);
}
