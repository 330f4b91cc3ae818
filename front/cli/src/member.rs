//! `corten member list` and `corten member remove`.

use std::time::Duration;

use anyhow::{Context, ensure};
use corten_admin_api::members::MemberInfo;
use corten_admin_api::routes::MEMBERS;
use http::Method;
use serde::de::IgnoredAny;

use crate::connection::{ServerOptions, is_object_name};
use crate::{Machine, Output, last_copies};

/// The summary of the command in the help text.
pub const ABOUT: &str = "Manage the servers that replicate the store";

/// Covers an election, the check of all members and the change itself.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Subcommand)]
#[expect(missing_docs, reason = "comments would become help text")]
pub enum Member {
    /// List the servers, with their roles and revisions; also works without a quorum
    List {
        #[command(flatten)]
        server: ServerOptions,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Remove another server and its node, unless the cluster would lose its quorum
    Remove {
        #[command(flatten)]
        server: ServerOptions,
        /// Name or ID of the server
        name: String,
    },
}

/// Runs the command.
pub fn run(command: &Member, machine: &dyn Machine) -> anyhow::Result<()> {
    match command {
        Member::List { server, output } => {
            output.print(&server.get::<Vec<_>>(machine, LIST_TIMEOUT, MEMBERS.path())?, |members| print(members))
        }
        Member::Remove { server, name } => remove(server, machine, name),
    }
}

fn print(members: &[MemberInfo]) {
    let width = members.iter().map(|member| member.name.len()).fold("NAME".len(), usize::max) + 2;
    say!("{:width$}{:18}{:23}{:13}{:18}{:9}PROBLEM", "NAME", "ID", "ADDRESS", "ROLE", "REVISION", "VERSION");
    for MemberInfo { name, id, address, role, revision, version, error } in members {
        let (address, revision) =
            (address.to_string(), revision.map_or("-".to_owned(), |revision| revision.to_string()));
        let (version, error) = (version.as_deref().unwrap_or("-"), error.as_deref().unwrap_or_default());
        let line = format!("{name:width$}{id:18}{address:23}{role:13}{revision:18}{version:9}{error}");
        say!("{}", line.replace(char::is_control, " ").trim_end());
    }
}

fn remove(server: &ServerOptions, machine: &dyn Machine, name: &str) -> anyhow::Result<()> {
    ensure!(is_object_name(name), "{name:?} is not a server's name: see `corten member list`");
    let path = format!("{MEMBERS}/{name}");
    let warning = server.run(machine, REMOVE_TIMEOUT, async |connection, _| {
        let warning = last_copies::warning(connection, name).await;
        let removed = connection.json::<IgnoredAny>(Method::DELETE, &path, &[]).await;
        removed.with_context(|| format!("cannot remove {name}"))?;
        Ok(warning)
    })?;
    say!("removed {name}");
    if let Some(warning) = warning {
        eprintln!("{warning}. Join it again, or build, import or push them again.");
    }
    eprintln!(
        "That machine still has its volumes and the cluster's keys. There, `corten join --server` adds it again, and \
         `corten reset` deletes both. If someone else has it, run `corten certificate rotate-ca` here."
    );
    Ok(())
}
