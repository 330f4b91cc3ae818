//! Probes against real listeners on the loopback interface and a fake runtime.

use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::result::ProbeResult;
use super::*;
use crate::ports::{
    ContainerSpec, ContainerState, ExecSpec, MachineUsage, PodSpec, PodState, PodUsage, PortError, RuntimeEvent,
    Session,
};
use crate::testing::{self, FakeApi};

const SECOND: Duration = Duration::from_secs(1);

/// Starts a server with a fixed response. Returns its port and a channel with the first bytes of each request.
async fn server(reply: String) -> (u16, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a listener");
    let port = listener.local_addr().expect("an address").port();
    let (sender, requests) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut buffer = vec![0; 4096];
            let count = stream.read(&mut buffer).await.unwrap_or(0);
            let _ = sender.send(String::from_utf8_lossy(&buffer[..count]).into_owned());
            let _ = stream.write_all(reply.as_bytes()).await;
        }
    });
    (port, requests)
}

fn response(status: &str, headers: &str) -> String {
    format!("HTTP/1.1 {status}\r\n{headers}Content-Length: 2\r\n\r\nok")
}

fn target(port: u16) -> http::Target {
    http::Target { https: false, host: "127.0.0.1".to_owned(), port, path: "/healthz".to_owned(), headers: Vec::new() }
}

/// Returns a port with no listener.
async fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").await.expect("a listener").local_addr().expect("an address").port()
}

#[tokio::test]
async fn http_statuses() {
    for (status, expected) in [
        ("200 OK", ProbeResult::Healthy),
        ("304 Not Modified", ProbeResult::Healthy),
        ("404 Not Found", ProbeResult::Unhealthy("HTTP probe failed with statuscode: 404".to_owned())),
        ("503 Service Unavailable", ProbeResult::Unhealthy("HTTP probe failed with statuscode: 503".to_owned())),
    ] {
        let (port, _requests) = server(response(status, "")).await;
        assert_eq!(http::run(&target(port), SECOND).await, expected);
    }
}

#[tokio::test]
async fn http_requests_look_like_the_kubelets() {
    let (port, mut requests) = server(response("200 OK", "")).await;
    let mut target = target(port);
    target.path = "/ready?full=1".to_owned();
    target.headers = vec![("Host".to_owned(), "web.example".to_owned()), ("X-Own".to_owned(), "1".to_owned())];
    assert_eq!(http::run(&target, SECOND).await, ProbeResult::Healthy);
    let request = requests.recv().await.expect("a request");
    let mut lines: Vec<&str> = request.trim_end().split("\r\n").collect();
    lines[1..].sort_unstable();
    let expected = [
        "GET /ready?full=1 HTTP/1.1",
        "Accept: */*",
        "Connection: close",
        "Host: web.example",
        "User-Agent: kube-probe/1.36",
        "X-Own: 1",
    ];
    assert_eq!(lines, expected);
}

#[tokio::test]
async fn http_paths_are_escaped_once() {
    let (port, mut requests) = server(response("200 OK", "")).await;
    let action = serde_json::from_value(json!({"path": "my app/é%2F?q=1", "port": port})).expect("an action");
    let target = prober::target(&action, &Default::default(), "127.0.0.1".to_owned()).expect("a target");
    assert_eq!(http::run(&target, SECOND).await, ProbeResult::Healthy);
    let request = requests.recv().await.expect("a request");
    assert!(request.starts_with("GET /my%20app/%C3%A9%2F?q=1 "), "{request}");
}

#[tokio::test]
async fn http_redirects() {
    let (backend_port, _requests) = server(response("200 OK", "")).await;
    let (port, _redirect_requests) =
        server(response("302 Found", &format!("Location: http://127.0.0.1:{backend_port}/there\r\n"))).await;
    assert_eq!(http::run(&target(port), SECOND).await, ProbeResult::Healthy);
    let (port, _other) = server(response("302 Found", "Location: http://other.example/\r\n")).await;
    let warning = "Probe terminated redirects, Response body: ok".to_owned();
    assert_eq!(http::run(&target(port), SECOND).await, ProbeResult::Warning(warning));
    let (port, _round) = server(response("302 Found", "Location: /again\r\n")).await;
    let endless = format!("Get \"http://127.0.0.1:{port}/again\": stopped after 10 redirects");
    assert_eq!(http::run(&target(port), SECOND).await, ProbeResult::Unhealthy(endless));
}

#[tokio::test]
async fn http_errors_match_go_client() {
    let port = free_port().await;
    let refused =
        format!("Get \"http://127.0.0.1:{port}/healthz\": dial tcp 127.0.0.1:{port}: connect: connection refused");
    assert_eq!(http::run(&target(port), SECOND).await, ProbeResult::Unhealthy(refused));
    // The kernel accepts the connection, but the server never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a listener");
    let port = silent.local_addr().expect("an address").port();
    let slow = format!(
        "Get \"http://127.0.0.1:{port}/healthz\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
    );
    assert_eq!(http::run(&target(port), Duration::from_millis(50)).await, ProbeResult::Unhealthy(slow));
    let (port, _requests) = server(String::new()).await;
    let ended = format!("Get \"http://127.0.0.1:{port}/healthz\": EOF");
    assert_eq!(http::run(&target(port), SECOND).await, ProbeResult::Unhealthy(ended));
}

#[tokio::test]
async fn https_skips_certificate_verification() {
    let certified = rcgen::generate_simple_self_signed(["other.example".to_owned()]).expect("a certificate");
    let key = rustls_pki_types::PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let provider = Arc::new(corten_base::crypto_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key.into())
        .expect("a configuration");
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a listener");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(response("200 OK", "").as_bytes()).await;
        }
    });
    let target = http::Target { https: true, ..target(port) };
    assert_eq!(http::run(&target, SECOND).await, ProbeResult::Healthy);
    let (port, _requests) = server(response("400 Bad Request", "")).await;
    let target = http::Target { https: true, port, ..target };
    let result = http::run(&target, SECOND).await;
    std::assert_matches!(&result, ProbeResult::Unhealthy(why) if why.contains("tls: "));
}

#[tokio::test]
async fn tcp_connects() {
    let (port, _requests) = server(String::new()).await;
    for host in ["127.0.0.1", "localhost"] {
        assert_eq!(tcp::run(host, port, SECOND).await, ProbeResult::Healthy, "{host}");
    }
    let port = free_port().await;
    let refused = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
    assert_eq!(tcp::run("127.0.0.1", port, SECOND).await, ProbeResult::Unhealthy(refused));
}

/// Starts a gRPC health service that reports `status`, on hyper's HTTP/2 server.
async fn health_service(status: u8, grpc_status: &'static str) -> u16 {
    use ::http::{HeaderMap, Response};
    use http_body::Frame;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a listener");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(move |_| async move {
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", ::http::HeaderValue::from_static(grpc_status));
                let message = bytes::Bytes::from(vec![0, 0, 0, 0, 2, 0x08, status]);
                let frames = [Ok::<_, std::convert::Infallible>(Frame::data(message)), Ok(Frame::trailers(trailers))];
                let body = http_body_util::StreamBody::new(futures::stream::iter(frames));
                Ok::<_, std::convert::Infallible>(Response::new(body))
            });
            let io = hyper_util::rt::TokioIo::new(stream);
            let executor = hyper_util::rt::TokioExecutor::new();
            tokio::spawn(hyper::server::conn::http2::Builder::new(executor).serve_connection(io, service));
        }
    });
    port
}

#[tokio::test]
async fn grpc_health() {
    let port = health_service(1, "0").await;
    assert_eq!(grpc::run("127.0.0.1", port, "db", SECOND).await, ProbeResult::Healthy);
    let port = health_service(2, "0").await;
    let not_serving = "service unhealthy (responded with \"NOT_SERVING\")".to_owned();
    assert_eq!(grpc::run("127.0.0.1", port, "", SECOND).await, ProbeResult::Unhealthy(not_serving));
    let port = health_service(0, "12").await;
    assert!(
        matches!(grpc::run("127.0.0.1", port, "", SECOND).await, ProbeResult::Unhealthy(why) if why.contains("does not implement"))
    );
}

/// Runtime whose exec results are set by the test.
#[derive(Default)]
struct FakeRuntime {
    /// Exit code of the next commands; 1000 for a command that never ends, 1001 for one that cannot be run, 1002
    /// for one whose exit code is lost.
    code: AtomicU16,
    runs: AtomicU32,
}

fn unused() -> PortError {
    PortError { reason: "Unused", message: "not in this test".to_owned() }
}

#[async_trait]
impl Runtime for FakeRuntime {
    async fn create_pod(&self, _: PodSpec) -> Result<PodState, PortError> {
        Err(unused())
    }
    async fn remove_pod(&self, _: &str) -> Result<(), PortError> {
        Err(unused())
    }
    async fn start_container(&self, _: ContainerSpec) -> Result<ContainerState, PortError> {
        Err(unused())
    }
    async fn update(&self, _: &str, _: Option<&str>, _: crate::ports::Resources) -> Result<(), PortError> {
        Err(unused())
    }
    async fn signal(&self, _: &str, _: &str, _: i32) -> Result<(), PortError> {
        Err(unused())
    }
    async fn kill(&self, _: &str, _: &str) -> Result<(), PortError> {
        Err(unused())
    }
    async fn remove_container(&self, _: &str, _: &str) -> Result<(), PortError> {
        Err(unused())
    }
    async fn list(&self) -> Result<Vec<PodState>, PortError> {
        Err(unused())
    }
    fn events(&self) -> mpsc::UnboundedReceiver<RuntimeEvent> {
        mpsc::unbounded_channel().1
    }
    async fn exec(&self, _: &str, _: &str, spec: ExecSpec) -> Result<Session, PortError> {
        self.runs.fetch_add(1, Ordering::Relaxed);
        let code = self.code.load(Ordering::Relaxed);
        if code == 1001 {
            return Err(unused());
        }
        let (reader, writer) = rustix::pipe::pipe().expect("a pipe");
        let (exit, exited) = tokio::sync::oneshot::channel();
        std::fs::File::from(writer).write_all(format!("ran {}", spec.args.join(" ")).as_bytes()).expect("written");
        if code == 1000 {
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(3600)).await;
                drop(exit);
            });
        } else if code != 1002 {
            let _ = exit.send(i32::from(code));
        }
        let resize = mpsc::channel(1).0;
        Ok(Session { stdin: None, stdout: Some(reader), stderr: None, resize, exit: exited })
    }
    async fn attach(&self, _: &str, _: &str) -> Result<Session, PortError> {
        Err(unused())
    }
    async fn connect(&self, _: &str, _: u16) -> Result<TcpStream, PortError> {
        Err(unused())
    }
    async fn reopen_log(&self, _: &str, _: &str) -> Result<(), PortError> {
        Err(unused())
    }
    async fn usage(&self, _: &str) -> Result<PodUsage, PortError> {
        Err(unused())
    }
    async fn machine(&self) -> Result<MachineUsage, PortError> {
        Err(unused())
    }
    fn writable_layer(&self, _: &str) -> PathBuf {
        PathBuf::new()
    }
}

#[tokio::test]
async fn commands() {
    let fake = Arc::new(FakeRuntime::default());
    let runtime: Arc<dyn Runtime> = fake.clone();
    let command = ["check".to_owned(), "it".to_owned()];
    let run = |timeout| exec::run(&runtime, "u1", "c1", &command, timeout);
    assert_eq!(run(SECOND).await, ProbeResult::Healthy);
    fake.code.store(3, Ordering::Relaxed);
    assert_eq!(run(SECOND).await, ProbeResult::Unhealthy("ran check it".to_owned()));
    fake.code.store(1001, Ordering::Relaxed);
    assert_eq!(run(SECOND).await, ProbeResult::Unknown("not in this test".to_owned()));
    fake.code.store(1002, Ordering::Relaxed);
    assert_eq!(run(SECOND).await, ProbeResult::Unknown("ran check it".to_owned()), "the output may contain the cause");
    fake.code.store(1000, Ordering::Relaxed);
    let slow = "command timed out: \"check it\" timed out after 0s".to_owned();
    assert_eq!(run(Duration::from_millis(20)).await, ProbeResult::Unhealthy(slow));
}

struct Fixture {
    api: FakeApi,
    fake: Arc<FakeRuntime>,
    probes: Probes,
    updates: mpsc::UnboundedReceiver<ProbeUpdate>,
    clock: Clock,
}

fn fixture() -> Fixture {
    let (api, fake, clock) =
        (FakeApi::default(), Arc::new(FakeRuntime::default()), Clock::virtual_from(Timestamp::UNIX_EPOCH));
    let tools = ProbeContext {
        runtime: fake.clone(),
        recorder: Recorder::new(api.client(), "kubelet", Some("n1".to_owned())),
        clock: clock.clone(),
        random: Random::seeded(1),
        counts: Arc::default(),
        pause_file: None,
    };
    let (sender, verdicts) = mpsc::unbounded_channel();
    Fixture { api, fake, probes: Probes::new(tools, sender), updates: verdicts, clock }
}

fn pod(container: Value) -> Arc<Pod> {
    Arc::new(testing::pod(json!({
        "metadata": {"name": "web", "namespace": "demo", "uid": "u1"}, "spec": {"containers": [container]},
    })))
}

fn running(bench: &Fixture, id: &str) -> RunningContainer {
    let pod_ip = Some("127.0.0.1".parse().expect("an address"));
    RunningContainer {
        name: "main".to_owned(),
        id: id.to_owned(),
        started_at: bench.clock.now(),
        started: false,
        terminating: false,
        pod_ip,
    }
}

impl Fixture {
    async fn next(&mut self) -> (ProbeKind, bool) {
        let verdict = self.updates.recv().await.expect("a verdict");
        (verdict.kind, verdict.healthy)
    }

    /// Messages of the events so far.
    async fn events(&self) -> Vec<String> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let text = |event: &Value| {
            format!("{} {} {}", event["reason"], event["involvedObject"]["fieldPath"], event["message"])
                .replace('"', "")
        };
        self.api.posted().iter().map(text).collect()
    }
}

fn checks() -> Value {
    json!({"exec": {"command": ["check", "$(WHAT)"]}, "periodSeconds": 10, "failureThreshold": 2})
}

#[tokio::test(start_paused = true)]
async fn first_probe_timeout_is_retried_without_waiting_a_period() {
    let mut bench = fixture();
    bench.fake.code.store(1000, Ordering::Relaxed);
    let pod = pod(json!({"name": "main", "readinessProbe": checks()}));
    let (start, container) = (bench.clock.now(), running(&bench, "c1"));
    bench.probes.sync(&pod, &[container]);
    tokio::time::sleep(SECOND / 2).await;
    bench.fake.code.store(0, Ordering::Relaxed);
    assert_eq!(bench.next().await, (ProbeKind::Readiness, true));
    assert!(bench.clock.since(start) < 2 * SECOND, "{:?}", bench.clock.since(start));
}

#[tokio::test(start_paused = true)]
async fn new_container_becomes_ready_promptly() {
    let mut bench = fixture();
    bench.fake.code.store(1, Ordering::Relaxed);
    let pod = pod(json!({"name": "main", "env": [{"name": "WHAT", "value": "me"}], "readinessProbe": checks()}));
    let container = running(&bench, "c1");
    let start = bench.clock.now();
    bench.probes.sync(&pod, std::slice::from_ref(&container));
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(bench.updates.try_recv().is_err());
    bench.fake.code.store(0, Ordering::Relaxed);
    assert_eq!(bench.next().await, (ProbeKind::Readiness, true));
    assert!(bench.clock.since(start) < Duration::from_millis(80), "{:?}", bench.clock.since(start));
    assert!(bench.events().await.is_empty());
    // The probe fails twice, with an event each time.
    bench.fake.code.store(1, Ordering::Relaxed);
    assert_eq!(bench.next().await, (ProbeKind::Readiness, false));
    assert_eq!(bench.clock.since(start).as_secs(), 20);
    let event = "Unhealthy spec.containers{main} Readiness probe failed: ran check me";
    assert_eq!(bench.events().await, [event, event]);
    // A removed container is no longer probed.
    bench.probes.sync(&pod, &[]);
    let runs = bench.fake.runs.load(Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert_eq!(bench.fake.runs.load(Ordering::Relaxed), runs);
}

#[tokio::test(start_paused = true)]
async fn liveness_and_readiness_wait_for_the_startup_probe() {
    let mut bench = fixture();
    bench.fake.code.store(1, Ordering::Relaxed);
    let mut startup = checks();
    startup["failureThreshold"] = 10.into();
    let pod =
        pod(json!({"name": "main", "startupProbe": startup, "livenessProbe": checks(), "readinessProbe": checks()}));
    let container = running(&bench, "c1");
    bench.probes.sync(&pod, std::slice::from_ref(&container));
    tokio::time::sleep(Duration::from_secs(25)).await;
    assert!(bench.updates.try_recv().is_err());
    bench.fake.code.store(0, Ordering::Relaxed);
    assert_eq!(bench.next().await, (ProbeKind::Startup, true));
    let mut both = [bench.next().await, bench.next().await];
    both.sort_by_key(|(kind, _)| kind.name());
    assert_eq!(both, [(ProbeKind::Liveness, true), (ProbeKind::Readiness, true)]);
    assert!(bench.clock.since(container.started_at) < Duration::from_secs(32));
    // The liveness probe stops after failing; the readiness probe continues.
    bench.fake.code.store(1, Ordering::Relaxed);
    let mut both = [bench.next().await, bench.next().await];
    both.sort_by_key(|(kind, _)| kind.name());
    assert_eq!(both, [(ProbeKind::Liveness, false), (ProbeKind::Readiness, false)]);
    bench.fake.code.store(0, Ordering::Relaxed);
    assert_eq!(bench.next().await, (ProbeKind::Readiness, true));
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert!(bench.updates.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn initial_delay_also_applies_after_a_startup_probe() {
    let mut bench = fixture();
    let mut liveness = checks();
    liveness["initialDelaySeconds"] = 120.into();
    let pod = pod(json!({"name": "main", "startupProbe": checks(), "livenessProbe": liveness}));
    let container = running(&bench, "c1");
    bench.probes.sync(&pod, std::slice::from_ref(&container));
    assert_eq!(bench.next().await, (ProbeKind::Startup, true));
    assert_eq!(bench.next().await, (ProbeKind::Liveness, true));
    assert_eq!(bench.clock.since(container.started_at).as_secs(), 120);
}

#[tokio::test(start_paused = true)]
async fn restarted_agent_probes_within_one_period() {
    let mut bench = fixture();
    let pod = pod(json!({"name": "main", "startupProbe": checks(), "readinessProbe": checks()}));
    let container = RunningContainer { started: true, ..running(&bench, "c1") };
    tokio::time::sleep(Duration::from_secs(60)).await;
    let start = bench.clock.now();
    bench.probes.sync(&pod, &[container]);
    assert_eq!(bench.next().await, (ProbeKind::Readiness, true));
    assert!(bench.clock.since(start) <= Duration::from_secs(10));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(bench.updates.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn terminating_container_keeps_only_its_readiness_probe() {
    let mut bench = fixture();
    let probed_pod = pod(json!({"name": "main", "livenessProbe": checks(), "readinessProbe": checks()}));
    let container = running(&bench, "c1");
    bench.probes.sync(&probed_pod, std::slice::from_ref(&container));
    bench.next().await;
    bench.next().await;
    bench.probes.sync(&probed_pod, &[RunningContainer { terminating: true, ..container }]);
    bench.fake.code.store(1, Ordering::Relaxed);
    assert_eq!(bench.next().await, (ProbeKind::Readiness, false));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(bench.updates.try_recv().is_err());
}

#[tokio::test]
async fn named_ports_are_found() {
    let mut bench = fixture();
    let (port, mut requests) = server(response("200 OK", "")).await;
    let probe = json!({"httpGet": {"port": "web", "path": "/x", "scheme": "HTTP"}});
    let ports = json!([{"name": "web", "containerPort": port}]);
    let pod = pod(json!({"name": "main", "ports": ports, "readinessProbe": probe}));
    let container = running(&bench, "c1");
    bench.probes.sync(&pod, &[container]);
    assert_eq!(bench.next().await, (ProbeKind::Readiness, true));
    assert!(requests.recv().await.expect("a request").starts_with("GET /x HTTP/1.1"));
}

#[tokio::test]
async fn http_hooks_succeed_on_any_status() {
    let (port, mut requests) = server(response("500 Internal Server Error", "")).await;
    let hook = |handler: Value| hooks::Hook {
        runtime: Arc::new(FakeRuntime::default()),
        pod: Arc::new(testing::pod(json!({"metadata": {"uid": "u"}}))),
        container: serde_json::from_value(json!({"name": "c"})).expect("a container"),
        id: "id".to_owned(),
        pod_ip: "127.0.0.1".parse().ok(),
        handler: serde_json::from_value(handler).expect("a handler"),
    };
    assert_eq!(hook(json!({"httpGet": {"port": port, "path": "bye"}})).run().await, Ok(()));
    let request = requests.recv().await.expect("a request");
    assert!(request.starts_with("GET /bye HTTP/1.1") && request.contains("kube-lifecycle/"), "{request}");
    // Falls back to plain HTTP if the server does not support TLS.
    let plain = json!({"httpGet": {"port": port, "path": "/x", "scheme": "HTTPS"}});
    assert_eq!(hook(plain).run().await, Ok(()));
    let refused = hook(json!({"httpGet": {"port": free_port().await}})).run().await;
    assert!(refused.is_err_and(|why| why.contains("connection refused")));
    assert!(hook(json!({"tcpSocket": {"port": port}})).run().await.is_err());
}
