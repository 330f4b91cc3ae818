//! `corten hollow`.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::quantity::Quantity;
use corten_cli::kubeconfig;
use corten_cli::transport::Connector;
use corten_hollow::{Fleet, FleetConfig};
use http_body_util::BodyExt;
use http_body_util::combinators::BoxBody;
use hyper::body::Bytes;
use hyper::{Request, Response};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt};
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};

use crate::{descriptors, logging};

/// Maximum number of nodes per process, limited by the size of their address range.
const MAX_NODES: i64 = 100_000;

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=MAX_NODES))]
    nodes: u32,
    /// Path to the kubeconfig [default: KUBECONFIG, ~/.kube/config, or the in-cluster configuration]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Prefix of the node names
    #[arg(long, value_name = "PREFIX", default_value = "hollow-")]
    prefix: String,
    /// Number of CPUs per node
    #[arg(long, value_name = "N", default_value_t = 4)]
    cpus: u16,
    /// Memory per node
    #[arg(long, value_name = "QUANTITY", default_value = "8Gi", value_parser = parse_bytes)]
    memory: i64,
    /// Maximum number of pods per node
    #[arg(long, value_name = "N", default_value_t = 110)]
    pods: u32,
    /// Directory for the nodes' temporary files
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir().join("corten-hollow"))]
    data_dir: PathBuf,
    /// Log filter, such as debug or info,corten_agent=debug
    #[arg(long, value_name = "FILTER", default_value = "warn")]
    log: String,
}

fn parse_bytes(text: &str) -> Result<i64, String> {
    let quantity = Quantity::from_api(&ApiQuantity(text.to_owned())).map_err(|error| error.to_string())?;
    Some(quantity.units()).filter(|bytes| *bytes > 0).ok_or_else(|| "it must be greater than zero".to_owned())
}

pub(super) fn run(arguments: Arguments) -> anyhow::Result<()> {
    logging::start(&arguments.log, None)?;
    descriptors::raise_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(serve(arguments))
}

async fn serve(arguments: Arguments) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let file = arguments.kubeconfig.as_deref();
    let load = async { kubeconfig::config(kubeconfig::read(file)?, None).await };
    let config = match load.await {
        Err(error) if file.is_none() => kube::Config::incluster().or(Err(error)),
        config => config,
    };
    let config = config.context("cannot load a kubeconfig: specify one with --kubeconfig")?;
    let dir = arguments.data_dir.join(std::process::id().to_string());
    let Arguments { nodes, prefix, cpus, memory, pods, .. } = arguments;
    let plan = FleetConfig { nodes, prefix, cpus: cpus.into(), memory, pods, dir: dir.clone() };
    let mut stopped = std::pin::pin!(async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    });
    let client = connect(&config)?;
    if let Err(error) = client.apiserver_version().await {
        bail!("{} cannot be reached: {}", config.cluster_url, corten_base::chain(&error));
    }
    tokio::select! {
        () = &mut stopped => {}
        fleet = Fleet::start(plan, || connect(&config)) => {
            let _fleet = fleet?;
            say!("{nodes} hollow nodes are Ready. They run until this command is stopped; then delete them with:");
            say!("    kubectl delete nodes -l {}", corten_hollow::LABEL);
            stopped.await;
        }
    }
    let _ = std::fs::remove_dir_all(&dir);
    Ok(())
}

/// Creates a client with its own HTTP/2 connections. With HTTP/1.1, each watch would need a connection.
fn connect(config: &kube::Config) -> anyhow::Result<kube::Client> {
    let mut tls = config.rustls_client_config().context("cannot use the kubeconfig's keys")?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let connector = HttpsConnector::from((Connector::new(config)?, Arc::new(tls)));
    // Each open stream holds a reference to its connection.
    let pool = Arc::new(Mutex::new(Vec::new()));
    let http = tower::service_fn(move |request| {
        let mut pool = pool.lock();
        let free = pool.iter().position(|connection| Arc::strong_count(connection) <= corten_join::MAX_STREAMS);
        let index = free.unwrap_or_else(|| {
            pool.push(Arc::new(Client::builder(TokioExecutor::new()).http2_only(true).build(connector.clone())));
            pool.len() - 1
        });
        send(Arc::clone(&pool[index]), request)
    });
    let service = tower::ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer().context("cannot use the kubeconfig's credentials")?)
        .map_err(tower::BoxError::from)
        .service(http);
    Ok(kube::Client::new(service, "default"))
}

async fn send(
    connection: Arc<Client<HttpsConnector<Connector>, Body>>,
    request: Request<Body>,
) -> Result<Response<BoxBody<Bytes, hyper::Error>>, hyper_util::client::legacy::Error> {
    let response = connection.request(request).await?;
    let hold = move |frame| {
        let _open = &connection;
        frame
    };
    Ok(response.map(|body| body.map_frame(hold).boxed()))
}
