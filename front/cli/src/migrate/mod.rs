//! `corten migrate`: turns the export of another cluster into manifests for this one. It contacts no cluster.

mod classes;
mod network;
mod notes;
mod plan;
mod pods;
mod provider;
mod storage;
#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corten_api::codec;
use corten_api::json::name;
use serde_json::Value;

use crate::portable::kind;
use classes::Mapping;

const MAX_INPUT_BYTES: u64 = 256 << 20;

#[derive(Default, clap::Args)]
#[command(after_help = "Example:\n  kubectl get namespace shop -o yaml > namespace.yaml\n  \
    kubectl get all,configmap,secret,serviceaccount,role,rolebinding,pvc,ingress,networkpolicy -n shop -o yaml > shop.yaml\n  \
    corten migrate namespace.yaml shop.yaml > manifests.yaml")]
pub(crate) struct Arguments {
    /// The output of `kubectl get -o yaml` or `-o json` [default: standard input]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The storage class that replaces OLD, or all others; NAME=NAME keeps one [default: the cluster's default class]
    #[arg(long, value_name = "[OLD=]NEW")]
    storage_class: Vec<Mapping>,
    /// The ingress class that replaces OLD, or all other public ones [default: corten]
    #[arg(long, value_name = "[OLD=]NEW")]
    ingress_class: Vec<Mapping>,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let stdin = [PathBuf::from("-")];
    let mut objects = Vec::new();
    for file in if arguments.files.is_empty() { &stdin[..] } else { &arguments.files } {
        let source = if file == Path::new("-") { Path::new("standard input") } else { file };
        let bytes = read(file).with_context(|| format!("cannot read {}", source.display()))?;
        objects.extend(parse(&bytes).with_context(|| format!("cannot use {}", source.display()))?);
    }
    ensure!(!objects.is_empty(), "the input has no objects: pass the output of `kubectl get -o yaml`");
    let (manifests, notes) = plan::plan(&objects, arguments);
    let text: String = manifests.iter().map(document).collect();
    io::stdout()
        .write_all(text.as_bytes())
        .and_then(|()| io::stdout().flush())
        .context("cannot write the manifests")?;
    eprint!("{notes}");
    Ok(())
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    let input: Box<dyn Read> = if file == Path::new("-") {
        ensure!(!io::stdin().is_terminal(), "it is a terminal: pass a file with the output of `kubectl get -o yaml`");
        Box::new(io::stdin())
    } else {
        Box::new(std::fs::File::open(file)?)
    };
    let mut bytes = Vec::new();
    let length = input.take(MAX_INPUT_BYTES + 1).read_to_end(&mut bytes)?;
    ensure!(length as u64 <= MAX_INPUT_BYTES, "it has more than 256 MiB: export one namespace at a time");
    Ok(bytes)
}

/// Returns the objects of all documents, with the items of lists in their place.
fn parse(bytes: &[u8]) -> anyhow::Result<Vec<Value>> {
    let (documents, findings) = codec::yaml_documents(bytes)?;
    // Two exports in one file, without a separator, would otherwise lose the first.
    if let Some(finding) = findings.messages().first() {
        anyhow::bail!("{finding}\nhint: pass each export as a file of its own, or separate them with a line `---`");
    }
    let mut objects = Vec::new();
    for mut document in documents.into_iter().filter(|document| !document.is_null()) {
        let is_list = kind(&document).ends_with("List");
        match document.get_mut("items").and_then(Value::as_array_mut).filter(|_| is_list) {
            Some(items) => objects.append(items),
            None => objects.push(document),
        }
    }
    for (number, object) in (1..).zip(&objects) {
        let is_complete = object["apiVersion"].is_string() && !kind(object).is_empty() && !name(object).is_empty();
        ensure!(
            is_complete,
            "object {number} lacks an apiVersion, a kind or a name: export it with `kubectl get -o yaml`"
        );
    }
    Ok(objects)
}

/// Returns an object as a YAML document. One that kubectl would read differently is written as JSON, which is YAML too.
fn document(object: &Value) -> String {
    let is_exact = |text: &String| codec::yaml(text.as_bytes()).is_ok_and(|(read, _)| read == *object);
    let text = serde_saphyr::to_string(object).ok().filter(is_exact);
    // Without the comment, kubectl would take a file that starts with a brace for JSON alone.
    format!("---\n{}", text.unwrap_or_else(|| format!("# JSON\n{object:#}\n")))
}
