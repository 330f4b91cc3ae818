//! Keeps the variables of an application out of its workloads, which the role `view` and the history show.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};

use super::container::escape;
use super::{Service, Translator, names};
use crate::load::Variables;
use crate::object::{Kind, Object};

/// The prefixes of the variables that proxies read through the Docker socket, which shows only those of the pod.
const PUBLIC_PREFIXES: [&str; 2] = ["VIRTUAL_", "LETSENCRYPT_"];
/// The parts of a name that suggest a secret.
const SECRET_WORDS: [&str; 4] = ["PASS", "SECRET", "KEY", "TOKEN"];

impl Translator<'_> {
    /// Moves a container's variables, and the words of its commands that have the value of one, to a Secret. That is
    /// named after its content, so a change rolls out and old pods keep theirs.
    ///
    /// Returns a volume with it, which the pod must have but not mount: `prune`, also that of release 0.2.0, keeps the
    /// Secrets that are volumes.
    pub(super) fn hide_variables(
        &mut self,
        service: &Service<'_>,
        container: &mut Value,
    ) -> anyhow::Result<Option<Value>> {
        let Some(salt) = &self.target.salt else { return Ok(None) };
        let mut hidden = service.node.pairs("environment");
        hidden.retain(|name, value| !value.is_empty() && !PUBLIC_PREFIXES.iter().any(|it| name.starts_with(it)));
        let words = self.hide_words(service, container);
        let added = Vec::from_iter(words.keys().map(|name| json!({"name": name})));
        hidden.extend(words);
        if hidden.is_empty() {
            return Ok(None);
        }
        let name = format!("{}-env-{}", service.id, names::hash(json!([salt, hidden]).to_string().as_bytes()));
        let mut data = Map::new();
        let Some(variables) = container["env"].as_array_mut() else { return Ok(None) };
        variables.extend(added);
        for variable in variables {
            let Some((variable_name, value)) = hidden.get_key_value(crate::json::text(&variable["name"])) else {
                continue;
            };
            let is_key =
                variable_name.len() < 200 && variable_name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
            let key =
                if is_key { variable_name.clone() } else { format!("-{}", names::hash(variable_name.as_bytes())) };
            *variable = json!({"name": variable_name, "valueFrom": {"secretKeyRef": {"name": name, "key": key}}});
            data.insert(key, json!(BASE64_STANDARD.encode(value)));
        }
        let secret = self.object(Kind::Secret, &name, None, Variables::new(), json!({"data": data}));
        self.manifests.shared.push(Object::new(secret)?);
        Ok(Some(json!({"name": names::VARIABLES_VOLUME, "secret": {"secretName": name}})))
    }

    /// Replaces the words that were interpolated with references to new variables, and returns these.
    fn hide_words(&mut self, service: &Service<'_>, container: &mut Value) -> Variables {
        let (node, project) = (service.node, self.project);
        let values = |key: &str| {
            let names = node.get(key).into_iter().flat_map(|it| it.references());
            names.filter_map(|name| project.variables.get_key_value(name)).filter(|(_, value)| !value.is_empty())
        };
        let mut words = Variables::new();
        let mut hide = |word: &str| {
            let name = format!("{}{}", names::HIDDEN_WORD, words.len() + 1);
            words.insert(name.clone(), word.to_owned());
            name
        };
        for key in ["entrypoint", "command"] {
            for word in node.texts(key).into_iter().filter(|word| values(key).any(|(_, it)| word.contains(&**it))) {
                let reference = json!(format!("$({})", hide(word)));
                for field in ["command", "args"] {
                    let items = container[field].as_array_mut().into_iter().flatten();
                    items.filter(|item| **item == escape(word)).for_each(|item| *item = reference.clone());
                }
            }
        }
        let test = node.texts("healthcheck.test");
        let mut visible = vec!["labels", "annotations", "post_start", "pre_stop"];
        if let ["CMD-SHELL", script @ ..] = &test[..]
            && values("healthcheck.test").next().is_some()
        {
            // A probe gets the container's variables, but its words are not expanded.
            let command = json!(["/bin/sh", "-c", format!("eval \"${}\"", hide(&script.join(" ")))]);
            for probe in ["readinessProbe", "startupProbe"] {
                if let Some(exec) = container.get_mut(probe).and_then(|probe| probe.get_mut("exec")) {
                    exec["command"] = command.clone();
                }
            }
        } else {
            visible.push("healthcheck");
        }
        for key in visible {
            for (name, _) in values(key).filter(|(name, _)| SECRET_WORDS.iter().any(|word| name.contains(word))) {
                self.warn(service, key, &format!("the role `view` can read the value of {name} here"));
            }
        }
        words
    }
}

#[cfg(test)]
mod tests {
    use crate::load::Options;
    use crate::load::tests::project;
    use crate::object::pods;
    use crate::translate::{Target, translate};

    #[test]
    fn no_workload_of_an_application_has_a_value() {
        let file = r#"services: {a: {image: i, command: "serve --password=${PASSWORD} -v",
            healthcheck: {test: "ping -a ${PASSWORD}"}, labels: {key: "${API_KEY}"},
            environment: {URL: "db://u:hunter2$$(x)@db", "a.b/c": hunter2, EMPTY: "", VIRTUAL_HOST: a.test}}}"#;
        let files = [("compose.yaml", file), (".env", "PASSWORD=hunter2\nAPI_KEY=other")];
        let project = project(&files, &Options::default(), &[]).unwrap();
        let convert =
            |salt: &str| translate(&project, &Target { salt: Some(salt.into()), ..Target::default() }).unwrap();
        let manifests = convert("one");
        let workload = &manifests.workloads[0].object;
        let text = workload.json().to_string();
        assert!(!text.contains("hunter2") && text.contains("a.test"), "{text}");
        assert_eq!(workload.container().args.as_ref().unwrap(), &["serve", "$(CORTEN_WORD_1)", "-v"]);
        expect_test::expect![[r#"{"CORTEN_WORD_1": "--password=hunter2", "CORTEN_WORD_2": "ping -a hunter2", "EMPTY": "", "URL": "db://u:hunter2$(x)@db", "VIRTUAL_HOST": "a.test", "a.b/c": "hunter2"}"#]]
            .assert_eq(&format!("{:?}", pods::variables(workload, &manifests.shared)));
        assert!(manifests.warnings[0].ends_with("can read the value of API_KEY here"), "{:?}", manifests.warnings);
        assert!(pods::files(workload).any(|(_, name)| name.starts_with("a-env-")));
        assert_ne!(convert("two").workloads[0].revision, manifests.workloads[0].revision);
    }
}
