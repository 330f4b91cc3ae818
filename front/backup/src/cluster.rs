//! The running cluster, as a command on one of its servers reaches it.

use std::collections::HashMap;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use corten_admin_api::backups::{self, Record};
use corten_api::Typed;
use corten_api::api::core::v1::{ConfigMap, Pod};
use corten_api::meta::{APIResource, APIResourceList};
use corten_api::well_known::{TRANSFER_PATH, TRANSFER_PROTOCOL};
use corten_client::{Connection, RequestError, Wait, status_code};
use corten_transfer::{Client, Layout};
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};
use kube::api::AttachParams;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::OnceCell;

use crate::json::{name, namespace};
use crate::views::{List, Object};

const TIMEOUT: Duration = Duration::from_secs(60);
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const BUFFER_BYTES: usize = 256 << 10;
const MAX_CONFLICTS: usize = 10;
const MAX_OUTPUT_BYTES: u64 = 1000;
pub(crate) const NODES: &str = "/api/v1/nodes";
pub(crate) const VOLUMES: &str = "/api/v1/persistentvolumes";

/// An administrator's connection. All methods block.
pub struct Cluster {
    /// The name of this machine's node.
    pub(crate) node: String,
    layout: Layout,
    connection: Connection,
    tls_port: TlsPort,
    registry: OnceCell<kube::Client>,
    /// The resources of each API version.
    discovery: Mutex<HashMap<String, Vec<APIResource>>>,
    runtime: Runtime,
}

/// The API port of this server. The control socket does not serve the registry.
pub struct TlsPort {
    /// Its URL.
    pub url: String,
    /// The directory with the CA's and the administrator's certificates.
    pub pki_dir: PathBuf,
}

impl TlsPort {
    async fn client(&self) -> anyhow::Result<kube::Client> {
        let [ca, certificate, key] = ["ca.crt", "admin.crt", "admin.key"].map(|name| self.pki_dir.join(name));
        let kubeconfig = serde_json::from_value(serde_json::json!({
            "clusters": [{"name": "local", "cluster": {"server": self.url, "certificate-authority": ca}}],
            "users": [{"name": "local", "user": {"client-certificate": certificate, "client-key": key}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "local"}}],
            "current-context": "local",
        }))?;
        let mut config = corten_cli::kubeconfig::config(kubeconfig, None).await?;
        config.read_timeout = None;
        Ok(config.try_into()?)
    }
}

impl Cluster {
    /// Uses the control socket of the server `node`.
    pub fn new(run_dir: &Path, node: String, layout: Layout, tls_port: TlsPort) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let connection = runtime.block_on(async { corten_cli::control::connect(run_dir).without_limits() });
        Ok(Self { node, layout, connection, tls_port, registry: OnceCell::new(), discovery: Mutex::default(), runtime })
    }

    pub(crate) fn get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        match self.send(Method::GET, path, None) {
            Err(error) if has_code(&error, 404) => Ok(None),
            found => found.map(Some),
        }
    }

    /// The items get their `apiVersion` and `kind`.
    pub(crate) fn list(&self, path: &str) -> anyhow::Result<Vec<Value>> {
        let list = self.send(Method::GET, path, None)?;
        let complete = |item: Object<'_>| {
            let mut object = item.0.clone();
            Object::set_api_version(&mut object, Object(&list).api_version());
            Object::set_kind(&mut object, Object(&list).kind().trim_end_matches("List"));
            object
        };
        Ok(List(&list).items().into_iter().map(complete).collect())
    }

    /// Returns the current version of an object.
    pub(crate) fn current(&self, object: &Value) -> anyhow::Result<Option<Value>> {
        self.get(&self.path(object)?)
    }

    pub(crate) fn create(&self, object: &Value) -> anyhow::Result<Value> {
        self.send(Method::POST, &self.collection(object)?, Some(object))
    }

    /// Changes the current version of an object.
    pub(crate) fn update(&self, object: &Value, change: impl Fn(&mut Value)) -> anyhow::Result<Value> {
        let path = self.path(object)?;
        retry_conflicts(|| {
            let mut current = self.send(Method::GET, &path, None)?;
            change(&mut current);
            self.send(Method::PUT, &path, Some(&current))
        })
    }

    /// Fails if the API server would refuse to store this version of an object.
    pub(crate) fn check_update(&self, object: &Value) -> anyhow::Result<()> {
        let mut object = object.clone();
        crate::json::remove(&mut object, "/metadata", &["resourceVersion"]);
        self.send(Method::PUT, &format!("{}?dryRun=All", self.path(&object)?), Some(&object)).map(drop)
    }

    /// Deletes this very object, with its grace period or with none.
    pub(crate) fn delete(&self, object: &Value, at_once: bool) -> anyhow::Result<()> {
        let options = serde_json::json!({
            "preconditions": {"uid": Object(object).uid()}, "gracePeriodSeconds": at_once.then_some(0),
        });
        match self.send(Method::DELETE, &self.path(object)?, Some(&options)) {
            Err(error) if !has_code(&error, 404) && !has_code(&error, 409) => Err(error),
            _ => Ok(()),
        }
    }

    /// Changes the record of the backups.
    pub(crate) fn record(&self, change: impl Fn(&mut Record)) -> anyhow::Result<()> {
        let written = retry_conflicts(|| {
            let previous = self.record_object()?;
            let mut record = Record::of(previous.as_ref());
            change(&mut record);
            let object = record.to_object(previous.as_ref());
            match previous {
                Some(_) => self.send(Method::PUT, &self.path(&object)?, Some(&object)),
                None => self.create(&object),
            }
        });
        written.map(drop).context("cannot record the result in the cluster")
    }

    /// Returns the record of the backups.
    pub fn backups(&self) -> anyhow::Result<Record> {
        Ok(Record::of(self.record_object()?.as_ref()))
    }

    fn record_object(&self) -> anyhow::Result<Option<ConfigMap>> {
        let object = self.get(&format!("/api/v1/namespaces/{}/configmaps/{}", backups::NAMESPACE, backups::NAME))?;
        Ok(object.map(ConfigMap::from_value).transpose()?)
    }

    /// Starts a session with a node.
    pub(crate) fn connect(&self, node: &str) -> anyhow::Result<Client> {
        if node == self.node {
            return Ok(Client::local(self.layout.clone())?);
        }
        let path = format!("{NODES}/{node}/proxy{TRANSFER_PATH}");
        let (ours, theirs) = UnixStream::pair()?;
        let connect = async {
            let mut wait = Wait::new(RECONNECT_TIMEOUT, Duration::from_millis(500));
            let upgraded = loop {
                match self.connection.upgrade(&path, &[], TRANSFER_PROTOCOL).await {
                    Err(RequestError::Unexpected { code: StatusCode::NOT_FOUND, .. }) => {
                        bail!("it runs an earlier release: upgrade it")
                    }
                    // The node cannot authorize the request while it reconnects to a server.
                    Err(RequestError::Unexpected { code, .. }) if code == 500 && wait.pause().await => {}
                    result => break result?,
                }
            };
            let mut remote = hyper_util::rt::TokioIo::new(upgraded);
            theirs.set_nonblocking(true)?;
            let mut local = tokio::net::UnixStream::from_std(theirs)?;
            tokio::spawn(async move {
                tokio::io::copy_bidirectional_with_sizes(&mut local, &mut remote, BUFFER_BYTES, BUFFER_BYTES).await
            });
            Ok(())
        };
        self.wait(TIMEOUT, connect).with_context(|| format!("cannot reach the node {node}"))?;
        Ok(Client::new(ours)?)
    }

    /// Delays the effect of SIGINT and SIGTERM while the result is held.
    #[expect(clippy::disallowed_methods, reason = "it takes the place of the signal's default action")]
    pub(crate) fn defer_signals(&self) -> anyhow::Result<MutexGuard<'static, ()>> {
        static DEFERRED: Mutex<()> = Mutex::new(());
        let _runtime = self.runtime.enter();
        for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
            let mut signals = signal(kind)?;
            tokio::spawn(async move {
                signals.recv().await;
                std::thread::spawn(move || {
                    let _guard = DEFERRED.lock();
                    std::process::exit(128 + kind.as_raw_value());
                });
            });
        }
        Ok(DEFERRED.lock())
    }

    /// Runs a command in a container, and fails with the start of its error output.
    pub(crate) fn exec(
        &self,
        pod: &Value,
        container: &str,
        command: &[String],
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let run = async {
            let pods = kube::Api::<Pod>::namespaced(self.connection.client.clone(), namespace(pod));
            let options = AttachParams::default().container(container).stdout(false);
            let mut process = pods.exec(name(pod), command, &options).await?;
            let status = process.take_status().context("there is no status")?;
            let mut stream = process.stderr().context("there is no output")?;
            let mut output = Vec::new();
            (&mut stream).take(MAX_OUTPUT_BYTES).read_to_end(&mut output).await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
            match status.await.context("the connection was lost")? {
                status if status.status.as_deref() == Some("Success") => Ok(()),
                status => bail!("{} {}", status.message.unwrap_or_default(), String::from_utf8_lossy(&output).trim()),
            }
        };
        self.wait(timeout, run)
    }

    /// Sends a request to this server's registry, and returns the response whatever its status.
    pub(crate) fn send_to_registry(
        &self,
        request: http::Request<Bytes>,
        timeout: Duration,
    ) -> anyhow::Result<http::Response<Bytes>> {
        self.wait(timeout, async {
            let client = self.registry.get_or_try_init(|| self.tls_port.client()).await?;
            let (head, body) = client.send(request.map(Into::into)).await?.into_parts();
            Ok(http::Response::from_parts(head, body.collect_bytes().await?))
        })
    }

    fn path(&self, object: &Value) -> anyhow::Result<String> {
        let name = percent_encoding::utf8_percent_encode(name(object), ESCAPED);
        Ok(format!("{}/{name}", self.collection(object)?))
    }

    fn collection(&self, object: &Value) -> anyhow::Result<String> {
        let version = Object(object).api_version();
        let prefix = format!("/{}/{version}", if version.contains('/') { "apis" } else { "api" });
        let mut discovery = self.discovery.lock();
        if !discovery.contains_key(version) {
            let list = self.get(&prefix)?.map(serde_json::from_value::<APIResourceList>).transpose()?;
            discovery.insert(version.to_owned(), list.unwrap_or_default().resources);
        }
        let kind = Object(object).kind();
        let resource = discovery[version].iter().find(|found| found.kind == kind && !found.name.contains('/'));
        let plural = &resource.with_context(|| format!("the cluster does not serve this kind in {version}"))?.name;
        Ok(match namespace(object) {
            "" => format!("{prefix}/{plural}"),
            namespace => format!("{prefix}/namespaces/{namespace}/{plural}"),
        })
    }

    fn send(&self, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
        let request = http::Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
        let request = request.body(body.map(Value::to_string).unwrap_or_default().into_bytes())?;
        self.wait(TIMEOUT, async { Ok(self.connection.request(request).await?) })
    }

    fn wait<T>(&self, timeout: Duration, future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let limited = async { tokio::time::timeout(timeout, Box::pin(future)).await };
        self.runtime.block_on(limited).map_err(|_| anyhow!("it timed out after {timeout:?}"))?
    }
}

/// The characters that a path segment cannot have. The names of RBAC objects may have almost anything.
const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.');

pub(crate) fn has_code(error: &anyhow::Error, code: u16) -> bool {
    status_code(error) == Some(code)
}

fn retry_conflicts<T>(attempt: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut results = std::iter::repeat_with(&attempt).take(MAX_CONFLICTS);
    results.find(|result| !result.as_ref().is_err_and(|error| has_code(error, 409))).unwrap_or_else(&attempt)
}
