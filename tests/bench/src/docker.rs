//! Benchmark of the Docker API: the same commands against Corten and dockerd, alternating.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use corten_e2e::docker::Host;
use corten_testkit::{Background, Sandbox, eventually};

use super::figures::{Figure, Figures, percentile};
use super::first_light::milliseconds;

const TIMEOUT: Duration = Duration::from_secs(600);
const SETTLE_TIME: Duration = Duration::from_millis(300);

/// A command to time.
struct Case {
    name: &'static str,
    /// Limit for Corten's time, in percent of dockerd's.
    goal: f64,
    samples: usize,
    command: &'static str,
    /// A script that runs after each sample.
    cleanup: &'static str,
}

const CASES: [Case; 7] = [
    Case {
        name: "docker run --rm busybox true",
        goal: 25.0,
        samples: 15,
        command: "run --rm busybox true",
        cleanup: "",
    },
    Case { name: "cold build", goal: 70.0, samples: 3, command: "build --no-cache -t app app", cleanup: "" },
    Case { name: "cached rebuild", goal: 50.0, samples: 5, command: "build -t app app", cleanup: "" },
    Case {
        name: "compose up of five services",
        goal: 40.0,
        samples: 3,
        command: "compose up -d",
        cleanup: "docker compose down -t 0",
    },
    Case {
        name: "pull and unpack of 500 MB",
        goal: 80.0,
        samples: 1,
        command: "pull 127.0.0.1:5000/large",
        cleanup: "docker rmi 127.0.0.1:5000/large; sync",
    },
    Case { name: "docker version", goal: 0.0, samples: 15, command: "version", cleanup: "" },
    Case { name: "docker build --help", goal: 0.0, samples: 5, command: "build --help", cleanup: "" },
];

/// Two stages, 500 source files of 8 KiB, and four RUN steps.
const DOCKERFILE: &str = "FROM busybox AS compile
WORKDIR /src
COPY src .
RUN cat * | gzip -1 > /bundle.gz
RUN md5sum * > /sums

FROM busybox
RUN mkdir -p /app && echo app:x:1000:1000::/app:/bin/sh >> /etc/passwd
COPY --from=compile /bundle.gz /sums /app/
RUN chown -R app /app
USER app
CMD [\"cat\", \"/app/sums\"]
";
const SOURCES: &str = "mkdir app/src; cd app/src; head -c 3072000 /dev/urandom | base64 -w0 | split -a3 -b 8192";
const COMPOSE_FILE: &str = "name: bench
x-service: &service {image: busybox, command: httpd -f}
services:
  db: {<<: *service, volumes: [data:/data]}
  cache: *service
  api: {<<: *service, depends_on: [db, cache]}
  worker: {<<: *service, depends_on: [db]}
  web: {<<: *service, depends_on: [api], ports: ['8080:80']}
volumes: {data: {}}
";
/// Pushes five gzip layers, each with 100 MB of base64 text in 2,000 files.
const PUSH_LARGE_IMAGE: &str = "for layer in 1 2 3 4 5; do
    mkdir $layer; head -c 75000000 /dev/urandom | base64 -w0 | (cd $layer; split -a3 -b 50000)
    tar -c $layer | gzip -1 > $layer.tgz; rm -r $layer
done
crane append -f 1.tgz,2.tgz,3.tgz,4.tgz,5.tgz -t 127.0.0.1:5000/large; rm ?.tgz
crane mutate --set-platform linux/amd64 127.0.0.1:5000/large; sync";

/// Runs the benchmark `runs` times. Returns a Markdown table.
pub(crate) fn docker(runs: usize, only_compose: bool) -> Result<String> {
    let hosts = [Host::start()?, Host::start_dockerd()?];
    let [Some(corten), Some(dockerd)] = &hosts else { anyhow::bail!("the benchmark cannot run here") };
    let mut registries = Vec::new();
    for host in [corten, dockerd] {
        host.write("app/Dockerfile", DOCKERFILE)?;
        host.write("compose.yaml", COMPOSE_FILE)?;
        host.sh(SOURCES)?;
        host.sh("docker run --rm busybox true")?;
        registries.push(start_registry(host, &corten.sandbox.dir().join("registry").display().to_string())?);
    }
    let cases = if only_compose { &[] } else { &CASES[..] };
    if !only_compose {
        corten.program(["bash", "-ec", PUSH_LARGE_IMAGE]).timeout(TIMEOUT).run()?;
    }
    let mut figures = Figures::default();
    for run in 1..=runs {
        for (case, row) in cases.iter().zip((0..).step_by(3)) {
            let mut times = [Vec::new(), Vec::new()];
            for _ in 0..case.samples {
                for (host, times) in [corten, dockerd].into_iter().zip(&mut times) {
                    times.push(sample(host, case)?);
                }
            }
            let [ours, theirs] = times.map(|times| percentile(&times, 50));
            figures.add(Figure::without_goal(row, case.name, "ms"), ours);
            figures.add(Figure::without_goal(row + 1, "the same on dockerd", "ms"), theirs);
            if case.goal > 0.0 {
                figures.add(Figure::at_most(row + 2, "Corten's time, of that", "%", case.goal), ours / theirs * 100.0);
            }
        }
        super::compose::measure(corten, dockerd, 3 * cases.len(), &mut figures)?;
        eprintln!("run {run} of {runs} is done");
    }
    Ok(figures.table())
}

fn sample(host: &Host, case: &Case) -> Result<f64> {
    let (program, start) = (host.docker(case.command.split(' ')).timeout(TIMEOUT), Instant::now());
    program.run()?;
    let time = milliseconds(start, Instant::now());
    host.sh(case.cleanup)?;
    // Background cleanup must not slow the other daemon's sample.
    std::thread::sleep(SETTLE_TIME);
    Ok(time)
}

/// Starts a registry on port 5000 of the host.
pub(super) fn start_registry(host: &Host, storage: &str) -> Result<Background> {
    let program = Sandbox::tool("CORTEN_REGISTRY").context("the benchmark needs a registry")?;
    let config =
        format!("{{version: 0.1, storage: {{filesystem: {{rootdirectory: {storage}}}}}, http: {{addr: ':5000'}}}}");
    host.write("registry.yaml", &config)?;
    let serve = host.program([program]).args(["serve", "registry.yaml"]);
    let registry = host.sandbox.in_background(&serve, &host.sandbox.dir().join("registry.log"))?;
    eventually("the registry responds", TIMEOUT, || host.sh("crane catalog 127.0.0.1:5000"))?;
    Ok(registry)
}
