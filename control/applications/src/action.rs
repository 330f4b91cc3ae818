//! The actions that a caller can request, and the command line of each.

use serde::Deserialize;

/// The body of a request.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Command {
    pub(crate) namespace: String,
    project: String,
    action: Action,
    /// A change of a variable or a host does not request the application's URLs, which the server may not reach.
    #[serde(default)]
    no_check: bool,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", deny_unknown_fields)]
enum Action {
    Rollback { release: u32 },
    ListVariables,
    SetVariable { name: String, value: String, service: Option<String> },
    UnsetVariable { name: String, service: Option<String> },
    AddHost { host: String },
    RemoveHost { host: String },
}

impl Command {
    /// Returns the arguments of `corten`, or the reason why an operand is invalid.
    pub(crate) fn arguments(&self) -> Result<Vec<String>, String> {
        let variable = |name| operand("variable name", name, "_.-");
        let host = |host| operand("host", host, "_.-:/=~%");
        let action: &[&str] = match &self.action {
            Action::Rollback { release } => &["rollback", &release.to_string()],
            Action::ListVariables => &["env", "list", "-o", "json"],
            Action::SetVariable { name, value, .. } => &["env", "set", &format!("{}={value}", variable(name)?)],
            Action::UnsetVariable { name, .. } => &["env", "unset", variable(name)?],
            Action::AddHost { host: name } => &["host", "add", host(name)?],
            Action::RemoveHost { host: name } => &["host", "remove", host(name)?],
        };
        let mut arguments = [&["app"], action].concat();
        arguments.extend(["-n", operand("namespace", &self.namespace, "-")?]);
        arguments.extend(["-p", operand("project", &self.project, "_.-")?]);
        if let Action::SetVariable { service: Some(service), .. }
        | Action::UnsetVariable { service: Some(service), .. } = &self.action
        {
            arguments.extend(["--service", operand("service", service, "_.-")?]);
        }
        if self.no_check && !matches!(self.action, Action::Rollback { .. } | Action::ListVariables) {
            arguments.push("--no-check");
        }
        Ok(arguments.into_iter().map(str::to_owned).collect())
    }
}

/// Accepts letters, digits and `punctuation`, unless the text could be taken for an option. The command checks the rest.
fn operand<'a>(what: &str, text: &'a str, punctuation: &str) -> Result<&'a str, String> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || punctuation.contains(character);
    let is_valid = !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed);
    is_valid.then_some(text).ok_or_else(|| format!("{text:?} is not a valid {what}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn arguments(namespace: &str, project: &str, action: &Value) -> Result<Vec<String>, String> {
        let command = json!({"namespace": namespace, "project": project, "action": action});
        serde_json::from_value::<Command>(command).map_err(|error| error.to_string())?.arguments()
    }

    #[test]
    fn a_value_stays_one_argument() {
        let action = json!({"type": "setVariable", "name": "KEY", "value": "a b\n--kubeconfig=$(x)", "service": "db"});
        let expected =
            ["app", "env", "set", "KEY=a b\n--kubeconfig=$(x)", "-n", "shop", "-p", "my_app", "--service", "db"];
        assert_eq!(arguments("shop", "my_app", &action).unwrap(), expected);
    }

    #[test]
    fn no_operand_becomes_an_option() {
        let rollback = json!({"type": "rollback", "release": 3});
        for (namespace, project, action, expected) in [
            ("", "web", &rollback, "not a valid namespace"),
            ("shop", "--data-dir", &rollback, "not a valid project"),
            ("shop", "web", &json!({"type": "rollback", "release": -1}), "expected u32"),
            ("shop", "web", &json!({"type": "setVariable", "name": "-f", "value": ""}), "not a valid variable name"),
            ("shop", "web", &json!({"type": "setVariable", "name": "A=B", "value": ""}), "not a valid variable name"),
            ("shop", "web", &json!({"type": "unsetVariable", "name": "--all"}), "not a valid variable name"),
            ("shop", "web", &json!({"type": "unsetVariable", "name": "A", "service": "-n"}), "not a valid service"),
            ("shop", "web", &json!({"type": "addHost", "host": "a.test -f"}), "not a valid host"),
            ("shop", "web", &json!({"type": "exec"}), "unknown variant"),
        ] {
            let error = arguments(namespace, project, action).unwrap_err();
            assert!(error.contains(expected), "{action}: {error}");
        }
    }
}
