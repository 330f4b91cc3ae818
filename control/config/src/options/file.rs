//! The configuration file: a YAML mapping from option names to values.

use std::fmt;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use clap::ArgAction;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::Declaration;
use super::values::{self, Values};

/// Read if it exists and `--config` names no other file.
pub const DEFAULT: &str = "/etc/corten/config.yaml";
const MAX_BYTES: u64 = 1 << 20;

/// Reads and validates the named file, or the default one.
pub fn load(named: Option<&Path>) -> anyhow::Result<Values> {
    read(named, parse)
}

/// Reads only `data-dir`, so that an invalid value of another key does not keep `corten down` from finding the cluster.
pub fn data_dir(named: Option<&Path>) -> anyhow::Result<Option<PathBuf>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Location {
        data_dir: Option<String>,
    }
    read(named, |text, directory| match serde_saphyr::from_str::<Location>(text) {
        Ok(Location { data_dir: Some(path) }) if !path.trim().is_empty() => Ok(Some(directory.join(path.trim()))),
        // With a named file, a misspelled key must not direct `reset` to the default cluster.
        Ok(Location { data_dir: None }) if named.is_none() => Ok(None),
        _ => Ok(parse(text, directory)?.path("data-dir")),
    })
}

fn read<T: Default>(named: Option<&Path>, parse: impl Fn(&str, &Path) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let path = named.unwrap_or(Path::new(DEFAULT));
    let read = || {
        // The file is read again by the detached process and at later starts.
        ensure!(!path.metadata().is_ok_and(|file| file.file_type().is_fifo()), "it is a pipe: use a regular file");
        let mut bytes = Vec::new();
        match std::fs::File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && named.is_none() => return Ok(T::default()),
            file => file?.take(MAX_BYTES + 1).read_to_end(&mut bytes)?,
        };
        ensure!(bytes.len() as u64 <= MAX_BYTES, "it is larger than {} MiB", MAX_BYTES >> 20);
        let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
        parse(&text.context("it is not UTF-8 text: save it in that encoding")?, path.parent().unwrap_or(path))
    };
    read().with_context(|| format!("cannot use the configuration file {}", path.display()))
}

/// Parses the file's text. Relative paths are resolved against `directory`.
pub fn parse(text: &str, directory: &Path) -> anyhow::Result<Values> {
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    let documents: Vec<Document> = serde_saphyr::from_str_multiple_with_options(text, options).map_err(|error| {
        anyhow!("{}", error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: "))
    })?;
    ensure!(documents.len() <= 1, "it has {} YAML documents: remove the `---` between them", documents.len());
    let mut all = Values::default();
    for (option, items) in documents.into_iter().flat_map(|document| document.0) {
        let name = option.name();
        let only = |items: Vec<String>| Values([(name.to_owned(), items)].into());
        let mut items: Vec<String> =
            items.iter().map(|item| values::resolve(option, item, directory)).collect::<Result<_, _>>()?;
        // On the command line, an empty value turns off a list that has a default.
        if items.is_empty() && only(vec![String::new()]).parse().is_ok() {
            items.push(String::new());
        }
        let entry = only(items);
        entry.parse().with_context(|| format!("key {name}"))?;
        all = entry.over(&all);
    }
    Ok(all)
}

/// The options as lines of the file.
pub fn render(options: &Values) -> String {
    let line = |option: &Declaration| {
        let name = option.name();
        let value = match option.argument.get_action() {
            ArgAction::Append => Value::from(options.0.get(name)?.clone()),
            ArgAction::SetTrue => Value::from(options.first(name)? == "true"),
            _ => Value::from(options.first(name)?),
        };
        Some(format!("{name}: {value}\n"))
    };
    super::all().filter_map(line).collect()
}

/// Each value is read as its option's type, so that `node-name: 007` is not taken for a number.
#[derive(Default)]
struct Document(Vec<(&'static Declaration, Vec<String>)>);

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for Document {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("lines such as `api-port: 6443`")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            let option = super::find_key(&key).ok_or_else(|| A::Error::custom(super::unknown_key(&key)))?;
            if self.0.iter().any(|(earlier, _)| earlier.name() == option.name()) {
                return Err(A::Error::custom(format!("duplicate key: {} is given in two spellings", option.name())));
            }
            let items = match option.argument.get_action() {
                ArgAction::Append => map.next_value::<Option<Value>>()?.map(|list| items(&key, list)).transpose()?,
                ArgAction::SetTrue => map.next_value::<Option<bool>>()?.map(|value| vec![value.to_string()]),
                _ => map.next_value::<Option<String>>()?.map(|value| vec![value.trim().to_owned()]),
            };
            self.0.extend(items.map(|items| (option, items)));
        }
        Ok(self)
    }
}

/// A sequence, or one comma-separated string.
fn items<E: Error>(key: &str, list: Value) -> Result<Vec<String>, E> {
    match list {
        Value::String(text) => Ok(text.split(',').map(|item| item.trim().to_owned()).collect()),
        Value::Array(list) => {
            Ok(list.into_iter().map(|item| items(key, item)).collect::<Result<Vec<_>, E>>()?.concat())
        }
        other => Err(E::custom(format!("{key} takes a list of strings in the syntax of --{key}, not {other}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_flags() {
        for (text, flags) in [
            ("", ""),
            ("# nothing\n---\n", ""),
            ("node-name:\n", ""),
            ("\u{feff}---\r\napi-port: 7443 # moved\r\n---\r\n", "--api-port=7443"),
            ("api-port: '7443'\nnode-name: 007", "--api-port=7443 --node-name=007"),
            ("node-name: no\npod-max-pids: -1", "--node-name=no --pod-max-pids=-1"),
            ("tls-san:\n- a.test\n- 192.0.2.1", "--tls-san=a.test --tls-san=192.0.2.1"),
            ("tls-san: a.test, b.test", "--tls-san=a.test --tls-san=b.test"),
            (
                "service-cluster-ip-range: 10.1.0.0/16,fd00::/112",
                "--service-cidr=10.1.0.0/16 --service-cidr=fd00::/112",
            ),
            ("node-ip: [192.0.2.1, '2001:db8::1']", "--node-ip=192.0.2.1 --node-ip=2001:db8::1"),
            ("tls-san: []\neviction-hard: []", "--eviction-hard="),
            ("detach: false\ndisable-firewall-rules: yes", "--detach=false --disable-firewall-rules=true"),
            ("disable-firewall-rules: 'true'", "--disable-firewall-rules=true"),
            ("private-registry: r.yaml\ndata-dir: /d", "--data-dir=/d --private-registry=/etc/corten/r.yaml"),
        ] {
            let values = parse(text, Path::new("/etc/corten")).expect(text);
            assert_eq!(values.arguments().join(" "), flags);
            assert_eq!(parse(&render(&values), Path::new("/")).expect(text), values);
        }
    }

    #[test]
    fn errors_name_the_key_or_line() {
        for (text, expected) in [
            ("nodeName: a", "did you mean \"node-name\"?"),
            ("tls_sans: [a]", "did you mean \"tls-san\"?"),
            ("config: other.yaml", "unknown key \"config\""),
            ("api-port: 70000", "key api-port: invalid value '70000'"),
            ("cpu-manager-policy: fast", "none, static"),
            ("api-port: 1\napi-port: 2", "duplicate"),
            ("node-cidr-mask-size: 24\nnode-cidr-mask-size-ipv4: 25", "two spellings"),
            ("log: info\nnode-name: [a, b]", "line 2"),
            ("kube-reserved: {cpu: 1}", "kube-reserved takes a list"),
            ("api-port=7443", "lines such as"),
            ("log: info\n---\nlog: debug", "2 YAML documents"),
        ] {
            let error = format!("{:#}", parse(text, Path::new("/")).expect_err(text));
            assert!(error.contains(expected) && !error.contains('\n'), "{text}: {error}");
        }
        assert!(load(Some(Path::new("/nonexistent/config.yaml"))).is_err());
    }
}
