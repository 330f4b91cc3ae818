//! Benchmark of `corten compose` against Docker Compose on dockerd, alternating.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::Result;
use corten_e2e::docker::Host;
use corten_testkit::Program;

use super::figures::{Figure, Figures};
use super::first_light::milliseconds;

const TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
/// The programs start and stop within milliseconds. `web` has a volume, and so stops first.
const FILE: &str = "name: checked
x-service: &service
  image: busybox
  command: [sh, -c, 'trap exit TERM; httpd -h /etc; sleep 900 & wait']
  healthcheck: {test: [CMD, wget, -qO-, 'http://127.0.0.1/passwd'], interval: 1s}
x-healthy: &healthy {condition: service_healthy}
services:
  db: {<<: *service, volumes: [data:/data]}
  cache: *service
  api: {<<: *service, depends_on: {db: *healthy, cache: *healthy}}
  worker: {<<: *service, depends_on: {db: *healthy}}
  web: {<<: *service, depends_on: {api: *healthy}, ports: ['8081:80'], volumes: [files:/files], environment: [VERSION]}
volumes: {data: {}, files: {}}
";

/// Adds one run's figures, from `row` on.
pub(super) fn measure(corten: &Host, dockerd: &Host, row: usize, figures: &mut Figures) -> Result<()> {
    let ours =
        || corten.program([corten.sandbox.program()]).args(["compose", "--data-dir"]).args([corten.sandbox.data_dir()]);
    let [ours, theirs] = [sample(corten, ours)?, sample(dockerd, || dockerd.docker(["compose"]))?];
    for (index, name, goal) in
        [(0, "corten compose up --wait of five checked services", 100.0), (1, "an unchanged up", 50.0)]
    {
        let row = row + 3 * index;
        figures.add(Figure::without_goal(row, name, "ms"), ours[index]);
        figures.add(Figure::without_goal(row + 1, "docker compose on dockerd", "ms"), theirs[index]);
        figures.add(Figure::at_most(row + 2, "Corten's time, of that", "%", goal), ours[index] / theirs[index] * 100.0);
    }
    figures
        .add(Figure::at_most(row + 6, "longest time without a response in a stop-first update", "ms", 300.0), ours[2]);
    figures.add(Figure::without_goal(row + 7, "docker compose on dockerd", "ms"), theirs[2]);
    figures.add(Figure::at_most(row + 8, "failed requests in that update", "", 0.0), ours[3]);
    figures.add(Figure::without_goal(row + 9, "docker compose on dockerd", ""), theirs[3]);
    Ok(())
}

/// Returns the times of a first and an unchanged `up`, and the longest gap and the failed requests of an update.
fn sample(host: &Host, compose: impl Fn() -> Program + Sync) -> Result<[f64; 4]> {
    host.write("checked.yaml", FILE)?;
    let compose = || compose().args(["-f", "checked.yaml"]).timeout(TIMEOUT);
    let up = |version: &str| -> Result<f64> {
        let start = Instant::now();
        compose().args(["up", "--wait"]).env("VERSION", version).run()?;
        Ok(milliseconds(start, Instant::now()))
    };
    let [first, unchanged] = [up("1")?, up("1")?];
    let (gap, failures) = std::thread::scope(|scope| {
        let update = scope.spawn(|| up("2"));
        let observed = host.sandbox.enter(|| Ok(request_until(host.sandbox.address(), || update.is_finished())));
        update.join().expect("the update does not panic").and(observed)
    })?;
    compose().args(["down", "-v"]).run()?;
    Ok([first, unchanged, gap, failures.into()])
}

/// Returns the longest time between two responses, and the number of failed requests.
fn request_until(address: &str, is_done: impl Fn() -> bool) -> (f64, u32) {
    let request = || {
        let mut stream = TcpStream::connect((address, 8081))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET /passwd HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response.contains(" 200 "))
    };
    let mut last = Instant::now();
    let mut longest = 0.0_f64;
    let mut failures = 0;
    while !is_done() {
        if request().unwrap_or(false) {
            longest = longest.max(milliseconds(last, Instant::now()));
            last = Instant::now();
        } else {
            failures += 1;
        }
        std::thread::sleep(REQUEST_INTERVAL);
    }
    (longest, failures)
}
