//! `app list`.

use std::collections::BTreeMap;

use corten_cli::Output;
use serde::Serialize;

use super::{host, status};
use crate::commands::application::history::{self, Entry};
use crate::commands::ps::print_table;
use crate::commands::{Invocation, ls};
use crate::names;
use crate::object::{Kind, Object};

#[derive(Serialize)]
struct Row<'a> {
    name: &'a str,
    namespace: &'a str,
    status: String,
    release: Option<Entry>,
    urls: Vec<String>,
}

pub(super) async fn run(output: Output, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let services = format!("{},{}", names::PROJECT, names::SERVICE);
    let kinds = Kind::WORKLOADS.into_iter().chain([Kind::Ingress, Kind::Pod]).map(|kind| (kind, services.as_str()));
    let (objects, _) =
        ls::visible(invocation, &Vec::from_iter(kinds.chain([(Kind::ConfigMap, names::APPLICATION)]))).await?;
    let mut projects = BTreeMap::<(&str, &str), Vec<&Object>>::new();
    for object in objects.iter().filter(|object| !object.is_terminating() && object.label(names::ONE_OFF).is_empty()) {
        let label = if object.kind() == Kind::ConfigMap { names::APPLICATION } else { names::PROJECT };
        projects.entry((object.label(label), object.namespace())).or_default().push(object);
    }
    let row = |((name, namespace), objects): (_, Vec<&Object>)| {
        let services = status::services(&objects);
        let ready = services.iter().filter(|service| service.is_well).count();
        let history = objects.iter().find(|object| object.kind() == Kind::ConfigMap);
        let urls = host::served(objects.iter().copied()).into_iter().filter(|served| served.redirect_to.is_none());
        Row {
            name,
            namespace,
            status: if services.is_empty() { "down".to_owned() } else { format!("{ready}/{}", services.len()) },
            release: history.and_then(|record| history::parse(record).pop()),
            urls: urls.map(|served| served.url).collect(),
        }
    };
    output.print(&Vec::from_iter(projects.into_iter().map(row)), |rows| {
        let cells = |row: &Row<'_>| {
            let release = row.release.as_ref().map(|it| format!("{} by {}", it.number, it.author)).unwrap_or_default();
            [row.name.to_owned(), row.namespace.to_owned(), row.status.clone(), release, row.urls.join(", ")]
        };
        print_table(["NAME", "NAMESPACE", "READY", "RELEASE", "URLS"], rows.iter().map(cells).collect());
    })
}
