//! Three servers that run the application in `tests/e2e/application`: PostgreSQL, a built and a pushed image, an
//! Ingress and a compose project. Tests break the cluster, and judge the result as the application's client.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Lan, Program, Sandbox, eventually};

use crate::cluster::{NAMESPACE, kubectl};

/// Covers the restart backoff of containers, and cached DNS records.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The server that builds the images, has the registry's content and runs the compose project.
pub const BUILDER: usize = 1;
/// The host name under which the databases are served.
pub const DATABASE_HOST: &str = "rows.test";
const PUSHED_IMAGE: &str = "localhost:6443/demo/web:1";

/// The cluster, and the rows that its client has written.
pub struct Application {
    /// The first three machines are the servers. The others are not started.
    pub lan: Lan,
    tools: PathBuf,
    postgres: PathBuf,
    tables: Vec<Table>,
}

/// A list of rows on one disk, numbered from 1.
struct Table {
    host: &'static str,
    name: String,
    node: String,
    rows: usize,
}

impl Application {
    /// Runs a test on a started application with this many spare machines, and panics if it fails.
    pub fn check(spare: usize, test: impl FnOnce(&mut Self) -> Result<()>) {
        Self::check_with(None, spare, test);
    }

    /// Like [`Self::check`], with another build of corten on all machines.
    pub fn check_with(program: Option<&Path>, spare: usize, test: impl FnOnce(&mut Self) -> Result<()>) {
        let Some(mut application) = Self::new(spare) else { return };
        if let Some(program) = program {
            application.lan.hosts.iter_mut().for_each(|host| drop(host.set_program(program)));
        }
        let started = application.lan.start_servers(3, &[]).and_then(|()| application.deploy());
        if let Err(error) = started.and_then(|()| test(&mut application)) {
            panic!("{error:?}\n{}", application.describe());
        }
    }

    /// Creates the machines, and starts none; `None` as in [`Sandbox::new`].
    #[must_use]
    pub fn new(spare: usize) -> Option<Self> {
        let (tools, postgres) = Sandbox::tool("CORTEN_DOCKER").zip(Sandbox::tool("CORTEN_POSTGRES_IMAGE"))?;
        Some(Self { lan: Lan::new(3 + spare)?, tools, postgres, tables: Vec::new() })
    }

    /// Lists the nodes, pods and warnings.
    #[must_use]
    pub fn describe(&self) -> String {
        let describe = |words: &str| self.server().ok()?.kubectl(words.split(' ')).run().ok();
        let state = ["get nodes,pods -A -owide", "get events -A --field-selector=type=Warning"].map(describe);
        state.map(Option::unwrap_or_default).concat()
    }

    /// Starts the application on the running servers.
    pub fn deploy(&mut self) -> Result<()> {
        let builder = &self.lan.hosts[BUILDER];
        let busybox = self.tools.join("busybox.tar");
        let sources = builder.dir().join("application");
        Program::new(["cp", "-r", concat!(env!("CARGO_MANIFEST_DIR"), "/application")]).args([&sources]).run()?;
        for image in [&self.postgres, &busybox] {
            builder.corten_image([Path::new("import"), image, Path::new("--data-dir"), &builder.data_dir()]).run()?;
        }
        builder.corten("build", ["-t", "localhost/api:1"]).args([sources.join("api")]).run()?;

        kubectl(builder, &["create", "namespace", NAMESPACE])?;
        kubectl(builder, &["create", "serviceaccount", "ci"])?;
        kubectl(builder, &["create", "rolebinding", "ci", "--clusterrole=edit", "--serviceaccount=demo:ci"])?;
        self.log_in_to_registry()?;
        self.crane(&["push"]).args([&busybox]).args([PUSHED_IMAGE]).run()?;

        builder.kubectl(["-n", NAMESPACE, "apply", "-f"]).args([sources.join("cluster.yaml")]).run()?;
        let compose = builder.inside([builder.program()]).args(["compose", "--data-dir"]).args([builder.data_dir()]);
        compose.args(["-f"]).args([sources.join("notes/compose.yaml")]).args(["up", "-d"]).timeout(TIMEOUT).run()?;
        self.wait_for_pods()?;
        for name in ["db-0", "db-1", "db-2"] {
            let node = kubectl(builder, &["get", "pod", name, "-ojsonpath={.spec.nodeName}"])?;
            self.tables.push(Table { host: DATABASE_HOST, name: name.to_owned(), node, rows: 0 });
        }
        for name in ["volume", "bind"] {
            let node = builder.node_name().to_owned();
            self.tables.push(Table { host: "notes.test", name: name.to_owned(), node, rows: 0 });
        }
        self.verify("the start")
    }

    /// Gives the registry's client a new service account token.
    pub fn log_in_to_registry(&self) -> Result<()> {
        let token = kubectl(&self.lan.hosts[BUILDER], &["create", "token", "ci"])?;
        self.crane(&["auth", "login", "localhost:6443", "-u", "ci", "--password-stdin"]).input(token).run().map(drop)
    }

    /// Adds a row to every table, and reads all rows through the ingress proxy of every running server. Also checks
    /// the pushed image.
    pub fn verify(&mut self, after: &str) -> Result<()> {
        self.tables.iter_mut().for_each(|table| table.rows += 1);
        for table in &self.tables {
            let expected: Vec<String> = (1..=table.rows).map(|row| row.to_string()).collect();
            for server in self.servers() {
                let what =
                    format!("after {after}, {} on {} has its rows at {}", table.name, table.node, server.address());
                eventually(&what, TIMEOUT, || {
                    let rows = self.add_row(server.address(), table)?;
                    ensure!(rows.lines().eq(&expected), "expected {} rows: {rows}", table.rows);
                    Ok(())
                })?;
            }
        }
        if self.lan.hosts[BUILDER].is_running() {
            self.crane(&["validate", "--remote", PUSHED_IMAGE]).run()?;
        }
        eprintln!("all rows are readable after {after}");
        Ok(())
    }

    /// Returns the database pods that are not on a node.
    #[must_use]
    pub fn databases_beside(&self, node: &str) -> Vec<String> {
        let tables = self.tables.iter().filter(|table| table.host == DATABASE_HOST && table.node != node);
        tables.map(|table| table.name.clone()).collect()
    }

    /// Adds a row to a database through an address of the ingress proxy, with a single request.
    pub fn write(&mut self, address: &str, database: &str) -> Result<()> {
        let index = self.tables.iter().position(|table| table.name == database).context("no such database")?;
        self.tables[index].rows += 1;
        let rows = self.add_row(address, &self.tables[index])?;
        ensure!(rows.lines().eq((1..=self.tables[index].rows).map(|row| row.to_string())), "{database} has {rows}");
        Ok(())
    }

    /// Stops expecting the rows on a node's disk. Returns the name of its database pod.
    pub fn lose_disk(&mut self, node: &str) -> Result<String> {
        let lost: Vec<Table> = self.tables.extract_if(.., |table| table.node == node).collect();
        lost.into_iter().next().map(|table| table.name).context("the node has no database")
    }

    /// Waits until every workload has all its pods.
    pub fn wait_for_pods(&self) -> Result<()> {
        for (namespace, workload) in
            [("demo", "sts/db"), ("demo", "deploy/api"), ("demo", "deploy/web"), ("notes", "deploy/notes")]
        {
            self.server()?.kubectl(["-n", namespace, "rollout", "status", workload]).timeout(TIMEOUT).run()?;
        }
        Ok(())
    }

    fn servers(&self) -> impl Iterator<Item = &Sandbox> {
        self.lan.hosts.iter().filter(|host| host.is_running() && host.kubeconfig().exists())
    }

    fn server(&self) -> Result<&Sandbox> {
        self.servers().next().context("no server is running")
    }

    /// Adds the table's last row unless it exists, and returns all rows.
    fn add_row(&self, address: &str, table: &Table) -> Result<String> {
        let url = format!("http://{address}/cgi-bin/rows/{}?{}", table.name, table.rows);
        let host = format!("Host: {}", table.host);
        self.lan.outside.inside(["curl", "-sS", "--noproxy", "*", "--max-time", "5", "-H", &host, &url]).run()
    }

    fn crane(&self, args: &[&str]) -> Program {
        let builder = &self.lan.hosts[BUILDER];
        (builder.inside([self.tools.join("bin/crane")]).args(args))
            .env("DOCKER_CONFIG", builder.dir())
            .env("SSL_CERT_FILE", builder.data_dir().join("pki/ca.crt"))
    }
}
