//! `corten reset`.

mod volumes;

use std::io::{BufRead, Write};
use std::process::ExitCode;

use anyhow::Context;
use corten_cli::{ClusterDirs, control, last_copies};
use corten_config::Settings;

use crate::{machine, remove};

#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    dirs: ClusterDirs,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (data_dir, run_dir) = machine::directories(&arguments.dirs)?;
    if let Some(settings) = Settings::load(&data_dir)? {
        volumes::print(&settings);
        let query = async |connection: &_| Ok(last_copies::warning(connection, &settings.node.name).await);
        if let Ok(Some(warning)) = control::query(&settings.paths.run_dir, query) {
            eprintln!("{warning}");
        }
    }
    if !arguments.yes
        && !confirm(&format!(
            "This stops all containers and permanently deletes the cluster, its images, its volumes and all its data in {}. Continue? [y/N] ",
            data_dir.display()
        ))?
    {
        say!("Nothing was changed.");
        return Ok(ExitCode::FAILURE);
    }
    let Some(found) = remove::find(&data_dir, &run_dir)? else {
        say!("There is no cluster in {}: nothing was removed.", data_dir.display());
        return Ok(ExitCode::SUCCESS);
    };
    if let Some(report) = found.orphan_notice() {
        say!("{report}");
    }
    let (name, store) = (found.settings.node.name.clone(), found.settings.store_directory());
    let remains = found.stop()?;
    let had_peers = corten_store::offline::has_peers(&store);
    let unreachable = remains.remove_pods()?;
    let (mut foreign, snapshots) = (remains.remove_files()?, data_dir.join("snapshots").display().to_string());
    say!("removed");
    if foreign.extract_if(.., |path| *path == snapshots).count() > 0 {
        say!("The snapshots in {snapshots} were kept. They contain the cluster's keys and Secrets.");
    }
    if had_peers {
        say!("This was one of several servers. Unless that is done, run `corten member remove {name}` on another.");
    }
    if unreachable {
        print_unreachable_notice();
    }
    if !foreign.is_empty() {
        say!("These are not corten's and were left alone: {}", foreign.join(" "));
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a notice that links and rules may remain in another network namespace.
pub(super) fn print_unreachable_notice() {
    say!(
        "Its network links and rules, if any are left, are in another network namespace: \
         run this command there too, or remove that namespace."
    );
}

fn confirm(question: &str) -> anyhow::Result<bool> {
    let mut out = std::io::stdout().lock();
    write!(out, "{question}").and_then(|()| out.flush()).context("cannot write the prompt")?;
    let mut reply = String::new();
    std::io::stdin().lock().read_line(&mut reply).context("cannot read standard input")?;
    Ok(matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"))
}
