//! `corten user`.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use corten_admin_api::routes::USERS;
use corten_admin_api::users::{Action, Change, Grant, KubeconfigRequest, Outcome, User};
use corten_base::duration;

use crate::connection::ServerOptions;
use crate::{Machine, Output, printable};

/// Covers an election, and the confirmations of the nodes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Add a user with roles, and print its kubeconfig
    Add {
        #[command(flatten)]
        user: Target,
        #[command(flatten)]
        roles: Roles,
        #[command(flatten)]
        credential: Credential,
    },
    /// List the users, with their roles and expiry, and the revoked names
    List {
        #[command(flatten)]
        cluster: ServerOptions,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Print a new kubeconfig for a user, which keeps its roles
    Renew {
        #[command(flatten)]
        user: Target,
        #[command(flatten)]
        credential: Credential,
        /// Revoke its earlier kubeconfigs, which otherwise last until they expire
        #[arg(long)]
        revoke_old: bool,
    },
    /// End all credentials and connections of a user; the name admin.conf stands for the copies of that file
    Revoke {
        #[command(flatten)]
        user: Target,
        /// Accept a name that is in no role binding, such as an OpenID user who has roles through groups
        #[arg(long)]
        force: bool,
    },
    /// Let a revoked name sign in through the OpenID provider again
    Unblock {
        #[command(flatten)]
        user: Target,
    },
}

#[derive(clap::Args)]
pub(crate) struct Target {
    /// Name of the user
    name: String,
    #[command(flatten)]
    cluster: ServerOptions,
}

#[derive(clap::Args)]
pub(crate) struct Roles {
    /// Role in each --namespace, such as view, edit or admin; repeatable
    #[arg(
        long,
        value_name = "ROLE",
        value_delimiter = ',',
        requires = "namespace",
        required_unless_present = "cluster_role"
    )]
    role: Vec<String>,
    /// Namespace, which is created if it is missing; repeatable, and the first is the kubeconfig's default
    #[arg(short, long, value_name = "NAME", value_delimiter = ',', requires = "role")]
    namespace: Vec<String>,
    /// Role in the whole cluster, such as view or cluster-admin; repeatable
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    cluster_role: Vec<String>,
}

#[derive(clap::Args)]
pub(crate) struct Credential {
    /// Time until the kubeconfig expires, such as 12h or 365d
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = parse_ttl)]
    ttl: Duration,
    /// URL at which the user reaches the API server [default: the one that this command uses]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
}

impl Roles {
    fn grants(&self) -> Vec<Grant> {
        let scopes = self.namespace.iter().map(|name| (Some(name), &self.role)).chain([(None, &self.cluster_role)]);
        scopes
            .flat_map(|(namespace, roles)| {
                roles.iter().map(move |role| Grant { namespace: namespace.cloned(), role: role.clone() })
            })
            .collect()
    }
}

impl Credential {
    fn request(&self, url: &str) -> KubeconfigRequest {
        KubeconfigRequest { server: self.server.as_deref().unwrap_or(url).to_owned(), ttl_seconds: self.ttl.as_secs() }
    }
}

fn parse_ttl(text: &str) -> Result<Duration, &'static str> {
    duration::parse_with_days(text).ok_or("expected a duration such as 12h or 90d")
}

pub(crate) fn run(command: &Command, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let change = |Target { name, cluster }: &Target, done: &str, action: &dyn Fn(&str) -> Action| {
        let external_url = cluster.external_url(machine);
        let outcome = cluster.run(machine, TIMEOUT, async |connection, url| {
            let url = external_url.as_deref().unwrap_or(url);
            Ok(connection.post(USERS.path(), &Change { name: name.clone(), action: action(url) }).await?)
        })?;
        report(&outcome, &format!("{done} {name}"))
    };
    match command {
        Command::List { cluster, output } => {
            let users: Vec<User> = cluster.get(machine, TIMEOUT, USERS.path())?;
            output.print(&users, |users| print(users)).map(|()| ExitCode::SUCCESS)
        }
        Command::Add { user, roles, credential } => {
            change(user, "added", &|url| Action::Add { grants: roles.grants(), kubeconfig: credential.request(url) })
        }
        Command::Renew { user, credential, revoke_old } => change(user, "renewed", &|url| Action::Renew {
            kubeconfig: credential.request(url),
            revoke_old: *revoke_old,
        }),
        Command::Revoke { user, force } => change(user, "revoked", &|_| Action::Revoke { force: *force }),
        Command::Unblock { user } => change(user, "unblocked", &|_| Action::Unblock),
    }
}

/// Prints the kubeconfig or else the summary on standard output, and the rest on standard error.
pub(crate) fn report(outcome: &Outcome, summary: &str) -> anyhow::Result<ExitCode> {
    match &outcome.kubeconfig {
        Some(text) => print_secret(text).with_context(|| {
            format!("{summary}, but cannot write its kubeconfig; `corten user renew` prints another")
        })?,
        None => say!("{}", printable(summary)),
    }
    for (label, lines) in [("", &outcome.notes), ("warning: ", &outcome.warnings), ("error: ", &outcome.errors)] {
        for line in lines {
            eprintln!("{label}{}", printable(line));
        }
    }
    Ok(if outcome.errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_secret(text: &str) -> std::io::Result<()> {
    #[cfg(unix)]
    if let Err(error) = make_output_private() {
        eprintln!("warning: other users may be able to read the kubeconfig: cannot change its mode: {error}");
    }
    std::io::stdout().write_all(text.as_bytes())
}

/// A shell creates the file of a redirection with its umask, which usually lets everyone read it.
#[cfg(unix)]
fn make_output_private() -> std::io::Result<()> {
    use std::os::fd::AsFd;
    use std::os::unix::fs::PermissionsExt;

    let output = std::fs::File::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    if output.metadata()?.is_file() { output.set_permissions(PermissionsExt::from_mode(0o600)) } else { Ok(()) }
}

fn print(users: &[User]) {
    let width = users.iter().map(|user| user.name.len()).fold("NAME".len(), usize::max) + 2;
    say!("{:width$}{:11}{:22}ROLES", "NAME", "STATUS", "UNTIL");
    for User { name, status, expires, revoked, grants } in users {
        let until = expires.or(*revoked).map(|time| format!("{time:.0}")).unwrap_or_default();
        let describe = |Grant { namespace, role }: &Grant| match namespace {
            Some(namespace) => format!("{role} in {namespace}"),
            None => format!("{role} cluster-wide"),
        };
        let roles = grants.iter().map(describe).collect::<Vec<_>>().join(", ");
        say!("{}", printable(format!("{name:width$}{status:11}{until:22}{roles}").trim_end()));
    }
}
