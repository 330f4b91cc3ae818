//! `corten backup restore`.

use anyhow::{Context, ensure};
use corten_cli::printable;
use corten_cluster_backup::{MachineRestore, Overrides, Selection};

use super::access::{RepositoryArguments, Server};
use crate::commands::snapshot::replacement::{Intent, Replacement};
use crate::{address, cluster_files};

#[derive(clap::Args)]
pub(in crate::commands) struct Arguments {
    /// An ID from `corten backup list`, or latest
    #[arg(value_name = "ID")]
    id: String,
    /// Restore this namespace into the running cluster
    #[arg(short, long, value_name = "NAME", value_parser = name)]
    namespace: Option<String>,
    /// Restore it beside the original, as this namespace
    #[arg(long, value_name = "NAME", requires = "namespace", value_parser = name)]
    into: Option<String>,
    /// Restore only this claim of the namespace
    #[arg(long, value_name = "NAME", requires = "namespace", value_parser = name)]
    claim: Option<String>,
    /// Restore only the data of these nodes; also works in the running cluster
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "namespace")]
    node: Vec<String>,
    /// In the running cluster, the node that receives the data [default: the one that has it]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// For a whole cluster, the name that this machine's node will have [default: its name or hostname]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["namespace", "to"], value_parser = name)]
    node_name: Option<String>,
    /// Leave out the data of these claims
    #[arg(long, value_name = "NAMESPACE/CLAIM", value_delimiter = ',')]
    skip: Vec<String>,
    /// Give the volumes of these claims at least this capacity, such as shop/data=10Gi
    #[arg(long, value_name = "NAMESPACE/CLAIM=SIZE", value_delimiter = ',', value_parser = claim_size)]
    size: Vec<(String, u64)>,
    #[command(flatten)]
    intent: Intent,
    /// Do not ask before existing data is replaced
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    repository: RepositoryArguments,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let server = arguments.repository.load()?;
    if arguments.namespace.is_none() && arguments.to.is_none() && server.running()?.is_none() {
        return restore_machine(arguments, &server);
    }
    let Arguments { id, namespace, into, claim, node, to, intent, .. } = arguments;
    let is_whole = intent.force || intent.trial;
    ensure!(
        !is_whole || (namespace.is_none() && to.is_none()),
        "--force and --trial apply to a whole cluster: to try the backup of a namespace, use --into"
    );
    let cluster = server.cluster()?;
    ensure!(
        (namespace.is_some() || !node.is_empty()) && arguments.node_name.is_none() && !is_whole,
        "the cluster is running: restore a part of it with --namespace or --node, or all of it after `corten down`"
    );
    let selection = Selection {
        namespace: namespace.clone(),
        into: into.clone(),
        claim: claim.clone(),
        nodes: node.clone(),
        to: to.clone(),
        overrides: arguments.overrides(),
    };
    let confirm = |replaced: &[String]| confirm(replaced, arguments.yes);
    corten_cluster_backup::restore(&cluster, &server.open()?, id, server.cluster_id().as_deref(), &selection, confirm)
}

impl Arguments {
    fn overrides(&self) -> Overrides {
        Overrides { skip: self.skip.iter().cloned().collect(), sizes: self.size.iter().cloned().collect() }
    }
}

fn restore_machine(arguments: &Arguments, server: &Server) -> anyhow::Result<()> {
    let saved = Some(server.dir.settings.node.name.clone()).filter(|name| !name.is_empty());
    let known = saved.clone().or_else(|| server.options.node_name.clone());
    if let Some((known, given)) = known.as_ref().zip(arguments.node_name.as_ref()) {
        ensure!(known == given, "this machine's node is named {known:?}: omit --node-name");
    }
    let node = known.or_else(|| arguments.node_name.clone()).unwrap_or_else(address::node_name);
    let repository = server.open()?;
    let (id, cluster_id, overrides) = (&arguments.id, server.cluster_id(), arguments.overrides());
    let mut restore = MachineRestore::plan(&repository, id, cluster_id.as_deref(), &node, &arguments.node, &overrides)?;
    let options = cluster_files::cluster_options(&restore.snapshot.files)?;
    if options.is_some_and(|options| options.value("backup-repository").is_some()) {
        restore.suspend_schedule();
    }
    if saved.is_none() {
        cluster_files::set_option(&mut restore.snapshot.files, "node-name", &node)?;
    }
    let replacement =
        Replacement::prepare(&server.dir, &restore.snapshot, &arguments.intent).context("cannot restore the backup")?;
    let layout = server.layout()?;
    let mut replaced = restore.replaced(&layout)?;
    if corten_store::offline::exists(&server.dir.store) {
        replaced.splice(..0, ["all objects of the cluster".to_owned()].into_iter().chain(restore.claims()));
    }
    confirm(&replaced, arguments.yes)?;
    let edits = restore.write_data(&layout)?;
    replacement.install(&mut restore.snapshot, edits)?;
    let result = restore.report();
    replacement.print_next_steps(arguments.repository.server.encryption_key_file.is_some());
    result
}

fn confirm(replaced: &[String], yes: bool) -> anyhow::Result<()> {
    if replaced.is_empty() {
        return Ok(());
    }
    say!("This replaces the following. Files are set aside, and not deleted.");
    replaced.iter().for_each(|what| say!("  {}", printable(what)));
    ensure!(yes || corten_cli::confirm("nothing was changed; confirm with --yes")?, "nothing was changed");
    Ok(())
}

fn claim_size(text: &str) -> Result<(String, u64), &'static str> {
    let parsed = text.split_once('=').map(|(claim, size)| (claim.to_owned(), corten_api::local_volume::bytes(size)));
    parsed.filter(|(_, bytes)| *bytes > 0).ok_or("expected NAMESPACE/CLAIM=SIZE, such as shop/data=10Gi")
}

fn name(text: &str) -> Result<String, &'static str> {
    let is_edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_valid = text.starts_with(is_edge)
        && text.ends_with(is_edge)
        && text.chars().all(|c| is_edge(c) || c == '-' || c == '.');
    (is_valid && text.len() <= 253).then(|| text.to_owned()).ok_or("expected lowercase letters, digits, - and .")
}
