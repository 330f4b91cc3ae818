//! Clients of a host name do not notice the updates of a compose service.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use corten_testkit::{Lan, Program};

use super::{check, curl, expect, in_directory, run};

const TIMEOUT: Duration = Duration::from_mins(5);

/// Each release has a page that names its script. The application exits at once when it is stopped.
const PROJECT: &str = "
services:
  web:
    image: localhost/testbox:v1
    x-corten-ingress: http://shop.test:8080
    command: '${COMMAND:-serve}'
    environment: {DRAIN_SECONDS: 0}
    volumes: [VOLUMES]
    configs: [{source: page, target: /page}, {source: script, target: '/app-${HASH}.js'}]
volumes: {data: {}}
configs:
  page: {content: '${HASH}'}
  script: {content: 'script ${HASH}'}
";

/// A connection to a proxy that is kept alive.
struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(lan: &Lan, address: &str) -> Result<Self> {
        let stream = lan.outside.enter(|| Ok(TcpStream::connect((address, 80))?))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns the body of a successful response.
    fn send(&mut self, line: &str, body: &str) -> Result<String> {
        let request = format!("{line} HTTP/1.1\r\nHost: shop.test\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.0.read_line(&mut head)? > 0, "{line}: the connection was closed");
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
        let mut response = vec![0; length.parse()?];
        self.0.read_exact(&mut response)?;
        let response = String::from_utf8(response)?;
        ensure!(head.starts_with("HTTP/1.1 200"), "{line}: {head}{response}");
        Ok(response)
    }

    fn load_script(&mut self, hash: &str) -> Result<()> {
        let script = self.send(&format!("GET /file/app-{hash}.js"), "")?;
        ensure!(script == format!("script {hash}"), "the script of {hash} is {script:?}");
        Ok(())
    }

    fn load_page(&mut self) -> Result<()> {
        let hash = self.send("GET /file/page", "")?;
        self.load_script(&hash)
    }
}

fn compose(lan: &Lan, hash: &str, words: &str) -> Program {
    let server = lan.server();
    let program = server.inside([server.program()]).args(["compose", "-p", "shop", "--data-dir"]);
    in_directory(server, program.args([server.data_dir()]).args(words.split(' '))).env("HASH", hash).timeout(TIMEOUT)
}

/// Starts the first release, with a proxy on each of two nodes.
fn start(lan: &mut Lan, volumes: &str) -> Result<()> {
    lan.start(&[])?;
    lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
    run(lan.server(), "label node node-2 node-role.kubernetes.io/ingress=")?;
    fs::write(lan.server().dir().join("compose.yaml"), PROJECT.replace("VOLUMES", volumes))?;
    compose(lan, "a1", "up --wait").run()?;
    lan.hosts.iter().try_for_each(|host| expect(&curl(lan, host.address(), "http://shop.test/file/page"), "a1200"))
}

/// Runs `work` while a client of each proxy repeats `visit`. Returns the number of visits, none of which may fail.
fn under_load(lan: &Lan, visit: fn(&mut Client) -> Result<()>, work: impl FnOnce() -> Result<()>) -> Result<usize> {
    let (is_done, end) = (&AtomicBool::new(false), Instant::now() + TIMEOUT);
    let load = |mut client: Client| {
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) && Instant::now() < end {
            visit(&mut client)?;
            count += 1;
            thread::sleep(Duration::from_millis(10));
        }
        anyhow::Ok(count)
    };
    let clients: Vec<_> = lan.hosts.iter().map(|host| Client::connect(lan, host.address())).collect::<Result<_>>()?;
    thread::scope(|scope| {
        let threads = Vec::from_iter(clients.into_iter().map(|client| scope.spawn(move || load(client))));
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result.and(threads.into_iter().map(|thread| thread.join().expect("a client has panicked")).sum())
    })
}

/// Checks that each proxy still has the script of the first release, once its pod is gone.
fn load_first_script(lan: &Lan) -> Result<()> {
    let pods = lan.server().kubectl(["get", "pods", "-n", "shop", "--no-headers"]);
    corten_testkit::eventually("one pod is left", TIMEOUT, || {
        let list = pods.run()?;
        ensure!(list.lines().count() == 1, "{list}");
        Ok(())
    })?;
    lan.hosts.iter().try_for_each(|host| Client::connect(lan, host.address())?.load_script("a1"))
}

#[test]
fn long_no_request_fails_while_a_service_with_a_volume_is_replaced() {
    check(2, |lan| {
        start(lan, "'data:/data'")?;
        let visit = |client: &mut Client| {
            client.send("POST /append/data/log", "x")?;
            client.load_page()
        };
        let visits = under_load(lan, visit, || {
            compose(lan, "b2", "up --wait").run()?;
            compose(lan, "b2", "restart").run()?;
            let failure = compose(lan, "bad0", "up --wait").env("COMMAND", "exit 1").fail()?;
            ensure!(failure.contains("rolling back"), "{failure}");
            compose(lan, "c3", "up --wait").run()?;
            compose(lan, "c3", "rollback").run().map(drop)
        })?;
        let log = Client::connect(lan, lan.server().address())?.send("GET /file/data/log", "")?;
        ensure!(visits > 20 && log.len() == visits, "{} of {visits} posts were stored", log.len());
        load_first_script(lan)?;

        // The time limit of curl is far below that of a hold.
        run(lan.server(), "scale -n shop deployment/web --replicas=0")?;
        run(lan.server(), "wait -n shop --for=delete pods --all")?;
        for host in &lan.hosts {
            let response = curl(lan, host.address(), "http://shop.test/").run()?;
            ensure!(response.starts_with("503 "), "{response}");
        }
        Ok(())
    });
}

#[test]
fn long_every_page_gets_its_script_in_a_rolling_update() {
    check(2, |lan| {
        start(lan, "")?;
        let visits = under_load(lan, Client::load_page, || compose(lan, "b2", "up --wait").run().map(drop))?;
        ensure!(visits > 20, "only {visits} pages were loaded");
        load_first_script(lan)
    });
}
