//! `corten compose` on a cluster.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Program, eventually};
use serde_json::Value;

use crate::common::Host;

const TIMEOUT: Duration = Duration::from_secs(240);

/// `corten compose -p demo …` through the control socket.
pub(crate) fn compose(host: &Host, args: &[&str]) -> Program {
    let program = host.program([host.sandbox.program()]).args(["compose", "-p", "demo", "--data-dir"]);
    program.args([host.sandbox.data_dir()]).args(args).timeout(TIMEOUT)
}

/// Runs a shell script in a service's container.
pub(crate) fn exec(host: &Host, service: &str, script: &str) -> Result<String> {
    Ok(compose(host, &["exec", service, "sh", "-c", script]).run()?.trim_end().to_owned())
}

pub(crate) fn kubectl(host: &Host, args: &[&str]) -> Result<String> {
    host.sandbox.kubectl(["-n", "demo"]).args(args).run()
}

pub(crate) fn pods(host: &Host, services: &[&str]) -> Result<String> {
    compose(host, &["ps", "-q"]).args(services).run()
}

pub(crate) fn get(address: &str, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address.parse()?, Duration::from_secs(10))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
    ensure!(head.starts_with("HTTP/1.1 200"), "{head}");
    Ok(body.trim_end().to_owned())
}

/// Fetches a path from the published port 8000 on localhost.
pub(crate) fn fetch(host: &Host, path: &str) -> Result<String> {
    host.sandbox.enter(|| get("127.0.0.1:8000", path))
}

/// Runs `work` while requests go to the published port 8000. A failed request is an error.
pub(crate) fn under_load(host: &Host, work: impl FnOnce() -> Result<()>) -> Result<()> {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (stopped, address) = (AtomicBool::new(false), format!("{}:8000", host.sandbox.address()));
    let load = || {
        let mut count = 0;
        while !stopped.load(Ordering::Relaxed) {
            get(&address, "/version").and_then(|_| get("127.0.0.1:8000", "/version")).context("a request failed")?;
            count += 1;
            std::thread::sleep(Duration::from_millis(10));
        }
        ensure!(count > 50, "only {count} requests were sent");
        Ok(())
    };
    std::thread::scope(|scope| {
        let stop = Stop(&stopped);
        let client = scope.spawn(|| host.sandbox.enter(load));
        work()?;
        drop(stop);
        client.join().expect("the client does not panic")
    })
}

fn import(host: &Host, version: &str) -> Result<()> {
    let import = host.sandbox.corten_image(["import", "--name", "app:1"]).args([host.sandbox.image(version)]);
    import.args(["--data-dir"]).args([host.sandbox.data_dir()]).run().map(drop)
}

/// `web` and `api` have no health check and exit at once on SIGTERM. `api` declares no port.
const ROLLOUT: &str = r#"
services:
  web:
    image: app:1
    command: ${COMMAND:-serve}
    environment: {DRAIN_SECONDS: 0, PORT: "${PORT:-8080}"}
    ports: ["8000:${PORT:-8080}"]
    configs: [greeting]
    secrets: [token]
  api:
    image: app:1
    environment: {DRAIN_SECONDS: 0}
  web-client:
    image: localhost/testbox:v1
    command: load http://web:8080/version 900 10
    depends_on: {web: {condition: service_healthy}}
  api-client:
    image: localhost/testbox:v1
    command: load http://api:8080/version 900 10
    depends_on: {api: {condition: service_healthy}}
configs:
  greeting: {content: "${GREETING:-hello}"}
secrets:
  token: {file: token}
"#;

#[test]
fn updates_roll_out_without_a_failed_request() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    import(&host, "v1")?;
    host.write("compose.yaml", ROLLOUT)?;
    host.write("token", "first")?;
    let up = || compose(&host, &["up", "--wait"]);
    up().run()?;
    let (all, clients) = (pods(&host, &[])?, pods(&host, &["web-client", "api-client"])?);
    up().run()?;
    assert_eq!(pods(&host, &[])?, all);

    under_load(&host, || {
        import(&host, "v2")?;
        up().run()?;
        assert_eq!(fetch(&host, "/version")?, "v2");
        let api = pods(&host, &["api"])?;
        assert!(!all.contains(&api));

        host.write("token", "second")?;
        up().run()?;
        assert_eq!(fetch(&host, "/file/run/secrets/token")?, "second");
        host.write(".env", "GREETING=hi")?;
        up().run()?;
        assert_eq!(fetch(&host, "/file/greeting")?, "hi");

        let web = pods(&host, &["web"])?;
        let error = up().env("COMMAND", "cat /missing").env("GREETING", "broken").fail()?;
        assert!(error.contains("web exited with code 1") && error.contains("testbox: /missing"), "{error}");
        let error = up().args(["--wait-timeout", "6"]).env("COMMAND", "sleep").fail()?;
        assert!(error.contains("not ready after 6 s") && error.contains("web: rolling back"), "{error}");
        assert_eq!(fetch(&host, "/file/greeting")?, "hi");
        assert_eq!(pods(&host, &["web"])?, web);

        up().args(["--scale", "web=2"]).run()?;
        assert!(pods(&host, &["web"])?.contains(&web));
        assert_eq!((pods(&host, &["web"])?.lines().count(), pods(&host, &["api"])?), (2, api));
        assert_eq!(pods(&host, &["web-client", "api-client"])?, clients);
        // The clients print only failures.
        assert_eq!(compose(&host, &["logs", "web-client", "api-client"]).run()?, "");

        up().args(["web"]).env("PORT", "9090").run()?;
        assert!(fetch(&host, "/env")?.contains("PORT=9090"));
        Ok(())
    })?;
    // That client still uses the old port, which shows that it reports failures.
    assert!(compose(&host, &["logs", "--tail", "1", "web-client"]).run()?.contains("failed:"));
    Ok(())
}

/// `db` holds a lock in its volume, and releases it only a second after SIGTERM.
const STACK: &str = r#"
services:
  db:
    image: busybox
    command:
      - sh
      - -c
      - |
        [ "$$VERSION" = broken ] && exit 3
        mkdir /data/lock || echo twice >> /data/history
        trap 'sleep 1; rmdir /data/lock; exit' TERM
        sleep 1; echo $$VERSION >> /data/history; touch /ready
        httpd -p 5432 -h /data; sleep 900 & wait
    environment: {VERSION: "${VERSION:-1}"}
    healthcheck: {test: test -e /ready, interval: 1s, retries: 60}
    volumes: ["db_data:/data"]
    networks: {back: {aliases: [my_database]}}
  migrate:
    image: busybox
    command: sh -c 'wget -qO- http://db:5432/history > /shared/migrated'
    volumes: ["./shared:/shared"]
    networks: [back]
    depends_on: {db: {condition: service_healthy}}
  App:
    image: busybox
    command: sh -c 'cat /shared/migrated; echo "$$(echo sub)" $$QUOTED; exec sleep 900'
    environment: {QUOTED: "$$(HOME) $$$$"}
    user: ${APP_USER:-1000}
    working_dir: /tmp
    init: true
    tmpfs: /scratch
    extra_hosts: ["mail:192.0.2.7"]
    volumes: ["./shared:/shared:ro", "programs:/bin:ro"]
    networks: [back, front]
    depends_on: {migrate: {condition: service_completed_successfully}}
  web:
    image: localhost/testbox:v1
    ports: ["127.0.0.1:8000:8080"]
    expose: [7000]
    deploy: {endpoint_mode: dnsrr}
    networks: [front]
networks: {back: {internal: true}, front: }
volumes: {db_data: , programs: }
"#;

#[test]
fn a_stack_behaves_as_under_compose() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("compose.yaml", STACK)?;
    compose(&host, &["up", "--wait"]).run()?;
    // `App` runs only if its volume at /bin was filled from the image.
    eventually("the log of App", TIMEOUT, || {
        let log = compose(&host, &["logs", "--no-log-prefix", "App"]).run()?;
        ensure!(log == "1\nsub $(HOME) $$\n", "{log}");
        Ok(())
    })?;
    assert_eq!(
        exec(&host, "App", "id -u; pwd; stat -c '%a %u' /bin; stat -fc %T /scratch; grep -c mail /etc/hosts")?,
        "1000\n/tmp\n755 0\ntmpfs\n1"
    );
    assert_eq!(
        exec(&host, "App", "wget -qO- http://my_database:5432/history http://WEB:8080/version; ! env | grep ^WEB_")?,
        "1\nv1"
    );
    assert_eq!(fetch(&host, "/version")?, "v1");
    assert!(host.sandbox.enter(|| get(&format!("{}:8000", host.sandbox.address()), "/")).is_err());
    let error = compose(&host, &["exec", "web", "/testbox", "get", "http://db:5432/history"]).fail()?;
    assert!(error.contains("no such name"), "{error}");
    let url = "http://db.demo.svc.cluster.local:5432/history";
    let error = compose(&host, &["exec", "web", "/testbox", "get", url]).fail()?;
    assert!(error.contains("timed out"), "{error}");

    let script = r#"cat; echo " $A $PWD"; echo problem >&2; exit 7"#;
    let output = compose(&host, &["exec", "-T", "-u", "1000", "-e", "A=a b", "-w", "/etc", "App", "sh", "-c", script])
        .input("in")
        .output()?;
    assert_eq!((output.code, &*output.stdout, &*output.stderr), (7, "in a b /etc\n", "problem\n"));
    assert!(compose(&host, &["exec", "App", "tty"]).in_terminal().run()?.contains("/dev/pts/"));
    assert_eq!(compose(&host, &["exec", "-u", "root", "App", "id", "-u"]).run()?, "0\n");

    let listed = compose(&host, &["ps", "-a", "--format", "json"]).run()?;
    let rows = listed.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let summary: Vec<String> = rows
        .iter()
        .map(|row| format!("{} {} {}", row["Service"], row["Status"], row["Ports"]).replace('"', ""))
        .collect();
    assert_eq!(summary, ["App Up ", "db Up (healthy) ", "migrate Exited (0) ", "web Up 127.0.0.1:8000->8080/tcp"]);
    assert_eq!(pods(&host, &[])?.lines().count(), 3);

    exec(&host, "db", r#"ping -c 1 my_database | grep "from $(hostname -i):""#)?;
    // The address outlives an update, and works on a port that is not declared.
    let address = exec(&host, "db", "nslookup -type=a db.demo.svc.cluster.local. | tail -2")?;
    let address = address.trim().trim_start_matches("Address: ");
    compose(&host, &["up", "--wait", "db"]).env("VERSION", "2").run()?;
    assert_eq!(
        exec(&host, "db", &format!("ping -c 1 {address} >/dev/null && wget -qO- http://{address}:5432/history"))?,
        "1\n2"
    );
    let error = compose(&host, &["up", "-d"]).env("VERSION", "broken").fail()?;
    assert!(error.contains("a dependency of migrate failed: db exited with code 3"), "{error}");
    assert_eq!(exec(&host, "db", "cat /data/history")?, "1\n2\n2");

    compose(&host, &["down"]).run()?;
    assert_eq!(kubectl(&host, &["get", "all,networkpolicies", "-o", "name"])?, "");
    let error = compose(&host, &["up", "-d"]).env("APP_USER", "ghost").fail()?;
    assert!(error.contains("/etc/passwd has no entry `ghost`"), "{error}");
    compose(&host, &["up", "--wait", "db"]).run()?;
    assert_eq!(exec(&host, "db", "cat /data/history")?, "1\n2\n2\n1");

    // The replacement of a deleted pod waits for it too.
    kubectl(&host, &["delete", "pods", "-l", "compose.corten.dev/service=db"])?;
    compose(&host, &["up", "--wait", "db"]).run()?;
    assert_eq!(exec(&host, "db", "cat /data/history")?, "1\n2\n2\n1\n1");

    host.write("compose.override.yaml", "volumes: {db_data: {external: true}}")?;
    compose(&host, &["down", "-v"]).run()?;
    assert_eq!(kubectl(&host, &["get", "pvc", "-o", "name"])?, "persistentvolumeclaim/db-data\n");
    ["compose.yaml", "compose.override.yaml"]
        .iter()
        .try_for_each(|file| std::fs::remove_file(host.work_dir().join(file)))?;
    kubectl(&host, &["create", "role", "reader", "--verb=get", "--resource=pods"])?;
    assert!(compose(&host, &["down", "-v"]).output()?.stderr.contains("namespace demo: kept for Role reader"));
    kubectl(&host, &["delete", "role", "reader"])?;
    compose(&host, &["down", "-v"]).run()?;
    assert_eq!(kubectl(&host, &["get", "namespace", "demo", "--ignore-not-found"])?, "");
    Ok(())
}

#[test]
fn failures_leave_nothing_and_orphans_are_reported() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let up = |services: &str| compose(&host, &["-f", "-", "up", "--wait"]).input(format!("services: {{{services}}}"));
    let service = |name: &str, keys: &str| format!("{name}: {{image: 'localhost/testbox:v1', {keys}}}");
    let listener = host.sandbox.enter(|| Ok(TcpListener::bind("0.0.0.0:8000")?))?;
    kubectl(&host, &["-n", "default", "create", "service", "loadbalancer", "other", "--tcp=8001"])?;
    let cases = [
        (service("b", "ports: ['8000:80']"), "already allocated to a program on this machine"),
        (service("b", "ports: ['8001:80']"), "already allocated to Service default/other"),
        (service("b", "ports: ['22:80']"), "no node has port 22/TCP free"),
        (service("b", "stop_signal: SIGNOTHING"), "stopSignal"),
        (service("b", "volumes: [{type: bind, source: absent, target: /a}]"), "bind source path does not exist"),
        ("b: {image: absent, pull_policy: never}".to_owned(), "no such image: absent"),
    ];
    for (faulty, expected) in cases {
        let error = up(&format!("{}, {faulty}", service("a", "ports: ['8002:80']"))).fail()?;
        assert!(error.contains(expected), "{error}");
        assert_eq!(kubectl(&host, &["get", "namespace", "demo", "--ignore-not-found"])?, "");
    }
    drop(listener);

    let sick =
        service("a", "healthcheck: {test: [CMD, /testbox, cat, /absent], interval: 1s, timeout: 2s, retries: 1}");
    let error = up(&sick).fail()?;
    assert!(error.contains("a is unhealthy"), "{error}");
    assert!(compose(&host, &["ps"]).run()?.contains("Up (unhealthy)"));
    up(&service("a", "ports: ['8000:8080']")).run()?;
    let output = up(&service("b", "tty: true")).output()?;
    assert!(output.code == 0 && output.stderr.contains("found orphan services (a)"), "{}", output.all());
    assert_eq!(fetch(&host, "/version")?, "v1");
    // The port moves from the orphan to `b`.
    up(&service("b", "ports: ['8000:8080']")).args(["--remove-orphans"]).run()?;
    assert_eq!(format!("{}\n", fetch(&host, "/hostname")?), pods(&host, &[])?);
    // A version without data starts beside one with data.
    up(&service("b", "volumes: [/data]")).run()?;
    up(&service("b", "networks: [default]")).run()?;
    let names = kubectl(&host, &["get", "deployments,services,networkpolicies", "-o", "name"])?;
    assert_eq!(names, "deployment.apps/b\nservice/b\nnetworkpolicy.networking.k8s.io/default-network\n");
    Ok(())
}

#[test]
fn foreground_up_follows_logs_and_stops_on_interrupt() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let services = "services:
      web: {image: 'localhost/testbox:v1', ports: ['8000:8080']}
      once: {image: 'localhost/testbox:v1', command: echo finished, restart: 'no'}";
    host.write("compose.yaml", services)?;
    // Without --data-dir, the commands use KUBECONFIG.
    let compose = |args: &[&str]| {
        host.program([host.sandbox.program()]).args(["compose", "-p", "demo"]).args(args).timeout(TIMEOUT)
    };
    assert!(compose(&["up", "once"]).run()?.ends_with("  | finished\n"));

    let log = host.sandbox.dir().join("up.log");
    let up = host.sandbox.in_background(&compose(&["up", "web"]), &log)?;
    let logged = |text: &str| {
        let content = std::fs::read_to_string(&log)?;
        ensure!(content.contains(text), "{content}");
        Ok(())
    };
    eventually("the server's log", TIMEOUT, || logged("| testbox v1 on web-"))?;
    assert_eq!(compose(&["exec", "web", "/testbox", "echo", "-n"]).run()?, "-n\n");
    Program::new(["kill", "-INT", &up.pid().to_string()]).run()?;
    assert_eq!(up.wait(TIMEOUT)?, 0);
    logged("testbox got")?;
    assert_eq!(compose(&["ps", "-q"]).run()?, "");
    compose(&["up", "--wait", "web"]).run()?;
    assert_eq!(pods(&host, &[])?.lines().count(), 1);
    Ok(())
}

const BUILD: &str = r#"
services:
  web:
    build:
      context: web
      dockerfile: Dockerfile.web
      target: server
      args: [SUFFIX=built]
      secrets: [token]
      additional_contexts: {base: "service:worker"}
    ports: ["8000:8080"]
    init: true
  worker:
    build:
      context: worker
      dockerfile_inline: |
        FROM busybox
        RUN echo app:x:1234:1235::/:/bin/sh >> /etc/passwd && mkdir -p /app/modules && mkdir -m 700 /state \
          && echo image > /app/modules/file && echo seed > /state/file && chown -R 1234:1235 /state
    command: sleep 900
    init: true
    user: app
    volumes: ["state:/state", "./worker:/app", /app/modules]
volumes: {state: }
secrets:
  token: {file: token}
"#;

const DOCKERFILE: &str = r#"FROM base AS server
ARG SUFFIX
COPY page /page
RUN --mount=type=secret,id=token mkdir /www && echo $(cat /page /run/secrets/token) $SUFFIX > /www/version
CMD sleep 2; exec httpd -f -p 8080 -h /www
FROM server
RUN false
"#;

#[test]
fn rebuilt_images_roll_out_and_new_volumes_are_filled() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let files = [
        ("compose.yaml", BUILD),
        ("web/Dockerfile.web", DOCKERFILE),
        ("web/page", "one\n"),
        ("worker/a", ""),
        ("token", "t"),
    ];
    files.iter().try_for_each(|(name, text)| host.write(name, text))?;
    assert!(compose(&host, &["up", "-d", "--no-build"]).fail()?.contains("no such image: demo-web"));
    compose(&host, &["up", "--wait"]).run()?;
    assert_eq!(fetch(&host, "/version")?, "one t built");
    let script = "id -u; id -g; stat -c '%a %u:%g' /state; cat /state/file /app/modules/file /app/a";
    assert_eq!(exec(&host, "worker", script)?, "1234\n1235\n700 1234:1235\nseed\nimage");

    let (all, worker) = (pods(&host, &[])?, pods(&host, &["worker"])?);
    under_load(&host, || {
        compose(&host, &["up", "--wait", "--build"]).run()?;
        host.write("web/page", "two\n")?;
        compose(&host, &["up", "--wait"]).run()?;
        assert_eq!(pods(&host, &[])?, all);
        compose(&host, &["up", "--wait", "--build"]).run()?;
        assert_eq!((&*fetch(&host, "/version")?, pods(&host, &["worker"])?), ("two t built", worker));
        host.write("web/Dockerfile.web", "FROM base AS server\nRUN exit 4")?;
        let error = compose(&host, &["up", "--wait", "--build"]).fail()?;
        assert!(error.contains("cannot build web") && error.contains("Dockerfile.web:2"), "{error}");
        Ok(())
    })
}

/// Only `report` needs the server, for its bind mount, but `db` starts first and so chooses the node of their volume.
const TWO_NODES: &str = r#"
services:
  db:
    image: busybox
    command: sh -c 'echo stored > /data/version; exec httpd -f -p 5432 -h /data'
    init: true
    expose: [5432]
    volumes: ["data:/data"]
  report:
    image: busybox
    command: cp /data/version /out/
    restart: "no"
    volumes: ["data:/data:ro", "./out:/out"]
    depends_on: {db: {condition: service_healthy}}
  my_api:
    build: .
    init: true
    scale: 2
  web:
    build: .
    init: true
    ports: ["8000:8080"]
    depends_on: {my_api: {condition: service_healthy}}
volumes: {data: }
"#;

const CHECKED_DOCKERFILE: &str = "FROM busybox
COPY version /www/
HEALTHCHECK --interval=1s --retries=60 CMD wget -qO- http://127.0.0.1:8080/version
CMD grep -v broken /www/version && sleep 2 && exec httpd -f -p 8080 -h /www
";

#[test]
fn a_project_runs_on_two_nodes() -> Result<()> {
    let Some((host, lan)) = Host::start_with_worker()? else { return Ok(()) };
    let files = [("compose.yaml", TWO_NODES), ("Dockerfile", CHECKED_DOCKERFILE), ("version", "one\n")];
    files.iter().try_for_each(|(name, text)| host.write(name, text))?;
    // Whatever may run on the worker does.
    kubectl(&host, &["taint", "node", "node-1", "busy=true:PreferNoSchedule"])?;
    let up = || compose(&host, &["up", "--wait", "--build"]);
    let nodes = |service: &str| {
        let selector = format!("compose.corten.dev/service={service}");
        kubectl(&host, &["get", "pods", "-l", &selector, "-o", "jsonpath={.items[*].spec.nodeName}"])
    };
    up().args(["db", "my_api"]).run()?;
    assert_eq!([nodes("db")?, nodes("my-api")?], ["node-1", "node-2 node-2"]);
    kubectl(&host, &["taint", "node", "node-1", "busy-"])?;
    up().run()?;
    assert_eq!(std::fs::read_to_string(host.work_dir().join("out/version"))?, "stored\n");
    assert!(compose(&host, &["ps", "my_api"]).run()?.contains("Up (healthy)"));
    assert_eq!(exec(&host, "my_api", "wget -qO- http://db:5432/version")?, "stored");
    assert_eq!(exec(&host, "web", "wget -qO- http://my_api:8080/version")?, "one");
    let through_worker = || lan.outside.enter(|| get(&format!("{}:8000", lan.hosts[0].address()), "/version"));
    assert_eq!([fetch(&host, "/version")?, through_worker()?], ["one"; 2]);

    under_load(&host, || {
        host.write("version", "two\n")?;
        up().run()?;
        assert_eq!([through_worker()?, exec(&host, "web", "wget -qO- http://my_api:8080/version")?], ["two"; 2]);
        host.write("version", "broken\n")?;
        assert!(up().fail()?.contains("my_api: rolling back"));
        assert_eq!(exec(&host, "web", "wget -qO- http://my_api:8080/version")?, "two");
        Ok(())
    })?;

    // A volume on the worker cannot be combined with a bind mount of the server.
    kubectl(&host, &["taint", "node", "node-1", "busy=true:PreferNoSchedule"])?;
    let cache = |mounts: &str| {
        let file = format!("services: {{cache: {{image: 'localhost/testbox:v1', volumes: [{mounts}]}}}}");
        compose(&host, &["-f", "-", "up", "--wait"]).input(file)
    };
    cache("/cache").run()?;
    let (before, error) = (pods(&host, &["cache"])?, cache("/cache, './out:/out'").fail()?);
    assert!(error.contains("cache needs node-2 for the volume cache-"), "{error}");
    assert_eq!(pods(&host, &["cache"])?, before);

    // A service with a bind mount neither moves to another node nor starts without its directory.
    let file = "services: {files: {image: 'localhost/testbox:v1', volumes: ['./files:/files']}}";
    let files = || compose(&host, &["-f", "-", "up", "--wait"]).input(file);
    files().run()?;
    let fails_on_worker = || {
        let up = lan.hosts[0].inside([host.sandbox.program()]).args(["compose", "-p", "demo", "-f", "-", "up", "-d"]);
        let up = up.args(["--data-dir"]).args([lan.hosts[0].data_dir()]);
        up.args(["--kubeconfig"]).args([host.sandbox.kubeconfig()]).input(file).fail()
    };
    let error = fails_on_worker()?;
    assert!(error.contains("files would move from node-1 to node-2"), "{error}");
    compose(&host, &["down"]).run()?;
    let error = fails_on_worker()?;
    assert!(error.contains("files would start on an empty") && error.contains("/files on node-1"), "{error}");
    files().run()?;
    std::fs::remove_dir(host.work_dir().join("files"))?;
    kubectl(&host, &["delete", "pod", "-l", "compose.corten.dev/service=files"])?;
    eventually("the mount fails", TIMEOUT, || {
        ensure!(kubectl(&host, &["get", "events"])?.contains("/files is not a directory"));
        Ok(())
    })?;
    assert!(files().fail()?.contains("of files is missing"));
    compose(&host, &["down", "-v"]).run()?;
    assert_eq!(kubectl(&host, &["get", "namespace", "demo", "--ignore-not-found"])?, "");
    Ok(())
}
