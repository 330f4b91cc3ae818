//! `corten build`: a client of `POST /corten/build`, which reads contexts from this machine's file system, or of a
//! [`remote`] build.

mod arguments;
mod plain;
mod progress;
pub mod remote;
mod tty;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
pub use arguments::Arguments;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
pub use corten_build_api::Image;
use corten_build_api::{Location, Message, Start};
use progress::Display;
pub use progress::Progress;
use serde_json::{Value, json};

use crate::{Client, credentials};

/// Limit for a Dockerfile, an ignore file or a secret.
const MAX_FILE_BYTES: u64 = 4 << 20;
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// The options of a build. Relative paths start at the working directory.
#[derive(Clone, Default)]
pub struct Options {
    /// Directory of the build context.
    pub context: PathBuf,
    /// The Dockerfile.
    pub dockerfile: Dockerfile,
    /// Names of the image.
    pub tags: Vec<String>,
    /// The stage to build; the last one by default.
    pub target: Option<String>,
    /// Values of `ARG`s.
    pub build_args: BTreeMap<String, String>,
    /// Labels to add to the image.
    pub labels: BTreeMap<String, String>,
    /// Contents of the secrets, by ID.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// Named contexts: a directory or `docker-image://NAME`.
    pub contexts: BTreeMap<String, String>,
    /// Entries for /etc/hosts, as `HOST=ADDRESS` or `HOST:ADDRESS`.
    pub extra_hosts: Vec<String>,
    /// Network of `RUN` steps: `default`, `host` or `none`.
    pub network: Option<String>,
    /// Target platform; this machine's by default.
    pub platform: Option<String>,
    /// Images whose inline cache is used.
    pub cache_from: Vec<String>,
    /// Ignores the build cache.
    pub no_cache: bool,
    /// Pulls base images even if they are present.
    pub pull: bool,
    /// Format of the progress on standard error.
    pub progress: Progress,
}

/// The source of the Dockerfile.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Dockerfile {
    /// `Dockerfile` in the context.
    #[default]
    Default,
    /// A file.
    Path(PathBuf),
    /// The content itself.
    Inline(Vec<u8>),
}

/// Builds an image and returns its ID. Images are pulled with the credentials of `docker login`. Dropping the future
/// cancels the build.
pub async fn build(client: &Client, options: &Options) -> Result<String> {
    let context = directory(&options.context)?;
    let source = Source::read(options)?;
    let body = json!(request(options, &context, &source)?);
    let mut response = client.post("/corten/build").query("logins", true).json(&body).send().await?;
    let mut reporter = Reporter::new(options.progress);
    loop {
        let message = tokio::select! {
            message = response.next_json() => message?.context("the daemon stopped during the build")?,
            () = reporter.redraw() => continue,
        };
        reporter.show(&message, &source)?;
        match message {
            Message::Login { id, registry } => {
                client
                    .post("/corten/build/login")
                    .query("id", id)
                    .json(&reporter.login(registry).await?)
                    .send()
                    .await?;
            }
            Message::Built { id } => return Ok(id),
            _ => {}
        }
    }
}

/// Prints the progress of a build.
struct Reporter {
    display: Display,
    start: Instant,
    redraw: tokio::time::Interval,
}

impl Reporter {
    fn new(progress: Progress) -> Self {
        let mut redraw = tokio::time::interval(REDRAW_INTERVAL);
        redraw.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        Self { display: Display::new(progress), start: Instant::now(), redraw }
    }

    /// Waits until a live display is due, and draws it.
    async fn redraw(&mut self) {
        if !self.display.is_live() {
            return std::future::pending().await;
        }
        self.redraw.tick().await;
        print(&self.display.redraw(self.start.elapsed()));
    }

    /// Prints a message. Fails if that reports the failure of the build.
    fn show(&mut self, message: &Message, source: &Source) -> Result<()> {
        self.update(message);
        match message {
            Message::Failed { message, location: None } => bail!("{message}"),
            Message::Failed { message, location: Some(location) } => {
                bail!("{}:{}: {message}\n{}", source.name, location.line, excerpt(&source.content, location))
            }
            _ => Ok(()),
        }
    }

    /// Shows a finished step of the client.
    fn note(&mut self, name: String) {
        self.update(&Message::Started { step: name.clone(), name: name.clone() });
        self.update(&Message::Finished { step: name, cached: false, error: None });
    }

    /// Returns the credentials of `docker login`, or an empty object.
    async fn login(&mut self, registry: String) -> Result<Value> {
        let login = tokio::task::spawn_blocking(move || credentials::find(&registry)).await?.unwrap_or_else(|error| {
            self.update(&Message::Warning { message: format!("pulling without Docker's credentials: {error:#}") });
            None
        });
        Ok(login.unwrap_or_else(|| json!({})))
    }

    fn update(&mut self, message: &Message) {
        print(&self.display.update(message, self.start.elapsed()));
    }
}

fn print(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// A Dockerfile and its ignore file.
struct Source {
    name: String,
    content: Vec<u8>,
    ignore: Option<Vec<u8>>,
}

impl Source {
    fn read(options: &Options) -> Result<Self> {
        let path = match &options.dockerfile {
            Dockerfile::Inline(content) => {
                return Ok(Self { name: "Dockerfile".to_owned(), content: content.clone(), ignore: None });
            }
            Dockerfile::Path(path) => path.clone(),
            Dockerfile::Default => {
                let [usual, lowercase] = ["Dockerfile", "dockerfile"].map(|name| options.context.join(name));
                if !usual.exists() && lowercase.exists() { lowercase } else { usual }
            }
        };
        let ignore = path.with_added_extension("dockerignore");
        Ok(Self {
            name: path.strip_prefix(".").unwrap_or(&path).display().to_string(),
            content: read_file(&path)?,
            ignore: ignore.exists().then(|| read_file(&ignore)).transpose()?,
        })
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    File::open(path).map_err(Into::into).and_then(read).with_context(|| format!("cannot read {}", path.display()))
}

fn read(input: impl Read) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    let length = input.take(MAX_FILE_BYTES + 1).read_to_end(&mut content)?;
    ensure!(length as u64 <= MAX_FILE_BYTES, "it is larger than {} MiB", MAX_FILE_BYTES >> 20);
    Ok(content)
}

/// Returns the absolute path of a context.
fn directory(path: &Path) -> Result<String> {
    let text = path.to_string_lossy();
    ensure!(
        text != "-" && !text.contains("://") && !text.starts_with("git@"),
        "the build context {text} is not supported: download or unpack it, and name its directory"
    );
    let absolute =
        corten_platform::canonicalize(path).with_context(|| format!("cannot open the build context {text}"))?;
    ensure!(absolute.is_dir(), "the build context {text} is not a directory");
    absolute.to_str().map(str::to_owned).with_context(|| format!("the path of the build context {text} is not UTF-8"))
}

/// Returns the request's body. Its `options` are those of BuildKit's Dockerfile frontend.
fn request(options: &Options, context: &str, source: &Source) -> Result<Start> {
    let mut directories = BTreeMap::from([("context".to_owned(), context.into())]);
    let simple = [
        ("filename", Some(source.name.clone())),
        ("target", options.target.clone()),
        ("platform", options.platform.clone()),
        ("force-network-mode", options.network.clone()),
        ("add-hosts", Some(options.extra_hosts.join(","))),
        ("cache-from", Some(options.cache_from.join(","))),
        ("no-cache", options.no_cache.then(String::new)),
        ("image-resolve-mode", options.pull.then(|| "pull".to_owned())),
    ];
    let mut frontend: HashMap<_, _> =
        simple.into_iter().filter_map(|(key, value)| Some((key.into(), value?))).collect();
    frontend.extend(options.build_args.iter().map(|(name, value)| (format!("build-arg:{name}"), value.clone())));
    frontend.extend(options.labels.iter().map(|(name, value)| (format!("label:{name}"), value.clone())));
    for (name, value) in &options.contexts {
        if value.starts_with("docker-image://") {
            frontend.insert(format!("context:{name}"), value.clone());
        } else {
            // The main context's directory has the name `context`.
            let local = if name.trim_start_matches('_') == "context" { format!("_{name}") } else { name.clone() };
            frontend.insert(format!("context:{name}"), format!("local:{local}"));
            directories.insert(local, directory(Path::new(value))?.into());
        }
    }
    Ok(Start {
        dockerfile: BASE64_STANDARD.encode(&source.content),
        dockerignore: source.ignore.as_ref().map(|content| BASE64_STANDARD.encode(content)),
        directories,
        options: frontend,
        tags: options.tags.clone(),
        secrets: options.secrets.iter().map(|(id, data)| (id.clone(), BASE64_STANDARD.encode(data))).collect(),
    })
}

/// Returns the numbered lines of an instruction.
fn excerpt(dockerfile: &[u8], location: &Location) -> String {
    const MAX_LINES: usize = 20;
    let text = String::from_utf8_lossy(dockerfile);
    let lines = (1..).zip(text.lines()).filter(|(number, _)| (location.line..=location.end_line).contains(number));
    let lines = lines.take(MAX_LINES).map(|(number, line)| format!("{number:4} | {line:.500}"));
    lines.collect::<Vec<_>>().join("\n")
}
