//! `corten node add`: runs install.sh on another machine, through the system's ssh.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_release::{CHECKSUMS, KEY_FILE, Keys, MANIFEST, SIGNATURE};

use crate::connection::ServerOptions;
use crate::upgrade::source::{LocalFile, Release};
use crate::{Machine, block_on, printable, token};

const INSTALL_SCRIPT: &str = include_str!("../../../../install.sh");
/// The commands have no line break, backslash or `!`, so that every login shell passes them on unchanged.
const PROBE: &str = "sh -c 'echo corten $(uname -sm) $(id -u) $(sudo -n id -u 2>/dev/null)'";
const RECEIVE: &str =
    r#"sh -c 'd=$(mktemp -d /var/tmp/corten-add.XXXXXX) && trap "rm -rf $d" EXIT && cd $d && tar -xf - && sh run.sh'"#;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The token is deleted afterwards. This matters only if the command is killed.
const TOKEN_TTL: Duration = Duration::from_hours(1);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The machine, as for ssh; the user must be root, or have sudo without a password
    #[arg(value_name = "USER@HOST")]
    destination: String,
    /// Join as a server
    #[arg(long)]
    server: bool,
    /// URL or directory of the release to install [default: a copy of this program]
    #[arg(long, value_name = "RELEASE")]
    release: Option<String>,
    /// The publisher's public key, which the machine then trusts [default: /etc/corten/release-key.pem, if it exists]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// URL at which the machine reaches the API server [default: the one that this command uses]
    #[arg(long, value_name = "URL")]
    join: Option<String>,
    /// Option for ssh, such as Port=2222 or IdentityFile=FILE; repeatable
    #[arg(short = 'o', long, value_name = "OPTION")]
    ssh_option: Vec<String>,
    #[command(flatten)]
    cluster: ServerOptions,
    /// Options of `corten join` for the machine, after --
    #[arg(last = true, value_name = "OPTIONS")]
    options: Vec<String>,
}

/// The result of the probe.
#[derive(Debug, PartialEq, Eq)]
struct Remote {
    architecture: String,
    needs_sudo: bool,
}

/// A file to send.
enum Entry {
    Bytes(Vec<u8>),
    File(LocalFile),
}

pub(super) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<()> {
    let Arguments { destination, cluster, .. } = arguments;
    ensure!(!destination.starts_with('-'), "{destination:?} is not of the form USER@HOST");
    ensure!(arguments.release.is_some() || !machine.is_client(), "the client has no server to copy: add --release");
    let key = arguments.key()?;
    ensure!(key.is_some() || arguments.release.is_none(), "name the publisher's public key with --key FILE");
    let url = cluster.run(machine, REQUEST_TIMEOUT, async |_, url| Ok(url.to_owned()))?;
    let remote = arguments.probe()?;
    let mut files = block_on(Box::pin(arguments.program_files(&remote, key.as_deref())))?;
    let script = arguments.script(arguments.join.as_ref().unwrap_or(&url), key.is_some());
    files.extend(key.map(|key| ("key.pem".to_owned(), Entry::Bytes(key))));

    let description = format!("corten node add {destination}");
    let (token, _) = cluster.run(machine, REQUEST_TIMEOUT, async |connection, _| {
        token::issue(connection, TOKEN_TTL, Some(&description), arguments.server).await
    })?;
    let texts = [("install.sh", INSTALL_SCRIPT.to_owned()), ("run.sh", script), ("token", token.to_string())];
    files.extend(texts.map(|(name, text)| (name.to_owned(), Entry::Bytes(text.into_bytes()))));
    say!("Copying Corten to {}.", printable(destination));
    let result = arguments.send(&remote, &files);
    let deleted =
        cluster.run(machine, REQUEST_TIMEOUT, async |connection, _| token::withdraw(connection, &token).await);
    if let Err(error) = deleted {
        eprintln!("warning: the join token stays valid for an hour: {error:#}");
    }
    result
}

impl Arguments {
    fn key(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let default = Some(Path::new(KEY_FILE)).filter(|path| path.exists());
        let Some(path) = self.key.as_deref().or(default) else { return Ok(None) };
        let pem = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        Keys::parse(&pem).with_context(|| format!("cannot use {}", path.display()))?;
        ensure!(!String::from_utf8_lossy(&pem).contains("PRIVATE KEY"), "{} also has a private key", path.display());
        Ok(Some(pem))
    }

    fn ssh(&self, command: &str) -> Command {
        let mut ssh = Command::new("ssh");
        ssh.args(self.ssh_option.iter().flat_map(|option| ["-o", option]));
        ssh.args(["-T", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15", &self.destination, command]);
        ssh
    }

    fn probe(&self) -> anyhow::Result<Remote> {
        let output = self.ssh(PROBE).stdin(Stdio::null()).stderr(Stdio::inherit()).output();
        let output = output.context("cannot run ssh: install OpenSSH's client")?;
        ensure!(
            output.status.success(),
            "cannot run a command on {:?}: ssh failed ({})",
            self.destination,
            output.status
        );
        parse_probe(&String::from_utf8_lossy(&output.stdout))
            .with_context(|| format!("cannot add {:?}", self.destination))
    }

    /// Returns the verified files of the release, or this program.
    async fn program_files(&self, remote: &Remote, key: Option<&[u8]>) -> anyhow::Result<Vec<(String, Entry)>> {
        let Some(location) = &self.release else {
            let (own, other) = (std::env::consts::ARCH, &remote.architecture);
            ensure!(own == other, "the machine is {}, and this program is for {own}: add --release", printable(other));
            return Ok(vec![("corten".to_owned(), Entry::File(LocalFile::Original(corten_base::THIS_BINARY.into())))]);
        };
        let release = Release::open(location).await?;
        release.signed.verify(&Keys::parse(key.unwrap_or_default())?)?;
        let description = [MANIFEST, CHECKSUMS, SIGNATURE].into_iter().zip(release.signed.files());
        let mut files =
            Vec::from_iter(description.map(|(name, bytes)| (format!("release/{name}"), Entry::Bytes(bytes))));
        for artifact in release.manifest.server(&remote.architecture)?.artifacts() {
            files.push((format!("release/{}", artifact.name), Entry::File(release.fetch(artifact).await?)));
        }
        Ok(files)
    }

    fn script(&self, url: &str, has_key: bool) -> String {
        let source = if self.release.is_some() { "release" } else { "--program corten" };
        let install = format!("sh install.sh {source}{}", if has_key { " --key key.pem" } else { "" });
        let options = |is_kept: fn(&&String) -> bool| -> String {
            self.options.iter().filter(is_kept).map(|option| format!(" {}", quote(option))).collect()
        };
        // `doctor` has the options of `up`, and `join` can be told to ignore its findings.
        let checked = options(|option| *option != "--force");
        let ignores =
            self.options.iter().any(|it| it.strip_suffix("=true").unwrap_or(it) == "--ignore-preflight-errors");
        let server = if self.server { " --server" } else { "" };
        format!(
            "{install} --doctor --{checked} || {}\n{install} --join {} --token-file token{server} --{}\n",
            if ignores { "true" } else { "exit" },
            quote(url),
            options(|_| true),
        )
    }

    fn send(&self, remote: &Remote, files: &[(String, Entry)]) -> anyhow::Result<()> {
        let command = format!("{}{RECEIVE}", if remote.needs_sudo { "sudo -n " } else { "" });
        let mut ssh = self.ssh(&command).stdin(Stdio::piped()).spawn().context("cannot run ssh")?;
        let sent = write_archive(ssh.stdin.take().context("ssh has no input")?, files);
        let status = ssh.wait()?;
        match sent {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error).context("cannot send the files"),
            _ if status.success() => Ok(()),
            _ => bail!(
                "{:?} was not added ({status}): correct the cause above, and repeat the command",
                self.destination
            ),
        }
    }
}

/// A login script may print other lines.
fn parse_probe(output: &str) -> anyhow::Result<Remote> {
    let line = output.lines().rev().find_map(|line| line.strip_prefix("corten ")).context("it has no POSIX shell")?;
    match Vec::from_iter(line.split_whitespace())[..] {
        ["Linux", architecture, user, ref sudo @ ..] if user == "0" || sudo == ["0"] => {
            Ok(Remote { architecture: architecture.to_owned(), needs_sudo: user != "0" })
        }
        ["Linux", ..] => bail!("the user is not root, and has no sudo without a password"),
        _ => bail!("nodes run on Linux, and `uname -sm` there begins {:?}", line.split(' ').next().unwrap_or_default()),
    }
}

fn write_archive(output: impl Write, files: &[(String, Entry)]) -> io::Result<()> {
    let mut archive = tar::Builder::new(io::BufWriter::with_capacity(256 << 10, output));
    for (name, entry) in files {
        let (size, content): (u64, Box<dyn Read>) = match entry {
            Entry::Bytes(bytes) => (bytes.len() as u64, Box::new(&bytes[..])),
            Entry::File(file) => {
                file.open().and_then(|file: File| Ok((file.metadata()?.len(), Box::new(file) as _)))?
            }
        };
        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        archive.append_data(&mut header, name, content)?;
    }
    archive.into_inner()?.flush()
}

fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_needs_linux_and_a_way_to_root() {
        let remote = |needs_sudo| Remote { architecture: "aarch64".to_owned(), needs_sudo };
        assert_eq!(parse_probe("Welcome\ncorten Linux aarch64 0\n").unwrap(), remote(false));
        assert_eq!(parse_probe("corten Linux aarch64 1000 0\r\n").unwrap(), remote(true));
        for (output, refusal) in [
            ("corten Linux aarch64 1000\n", "no sudo without a password"),
            ("corten Darwin arm64 0\n", "\"Darwin\""),
            ("'sh' is not recognized", "no POSIX shell"),
        ] {
            assert!(parse_probe(output).unwrap_err().to_string().contains(refusal), "{output}");
        }
    }
}
