//! Benchmark of `corten deploy` from a distant machine, against Docker's build, push, pull and up, alternating.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::docker::{Host, LAN_REGISTRY};
use corten_testkit::{Background, Lan, Sandbox, eventually};

use super::docker::start_registry;
use super::figures::{Figure, Figures};
use super::first_light::milliseconds;

const ROUND_TRIP: Duration = Duration::from_millis(40);
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);
/// Longer than the old pod of a rollout keeps running.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(600);
const HOST_NAME: &str = "shop.example.com";
/// The program starts and stops within milliseconds.
const DOCKERFILE: &str = r#"FROM busybox
COPY src /www
RUN md5sum /www/* > /sums
EXPOSE 80
CMD ["sh", "-c", "trap exit TERM; echo $MESSAGE > /www/message; httpd -h /www; sleep 9000 & wait"]
"#;

/// Runs the benchmark `runs` times. Returns a Markdown table.
pub(crate) fn deploy(runs: usize) -> Result<String> {
    let (tools, mut lan) = Sandbox::tool("CORTEN_DOCKER").zip(Lan::new(3)).context("the benchmark cannot run here")?;
    let _link = delay(&lan.outside, &lan.hosts[2])?;
    let laptop = Host::run_dockerd(Host::on(lan.hosts.remove(2), tools.clone())?)?;
    let dockerd = Host::run_dockerd(Host::on(lan.hosts.remove(1), tools.clone())?)?;
    let _registry = start_registry(&dockerd, "registry")?;
    lan.start(&[])?;
    let cluster = Host::on(lan.hosts.remove(0), tools)?;
    cluster.import_images()?;
    let add =
        cluster.program([cluster.sandbox.program()]).args("user add dev --role edit -n shop --data-dir".split(' '));
    laptop.write("dev.conf", &add.args([cluster.sandbox.data_dir()]).run()?)?;
    laptop.write("hosts", &format!("{} {HOST_NAME}\n", cluster.sandbox.address()))?;
    laptop.write("app/Dockerfile", DOCKERFILE)?;
    laptop.sh("mkdir app/src; cd app/src; head -c 3072000 /dev/urandom | base64 -w0 | split -a3 -b 8192")?;
    dockerd.write("compose.yaml", &format!("services: {{web: {{image: '{LAN_REGISTRY}/app', ports: ['80:80']}}}}"))?;

    let ours = || corten(&laptop, "app", &format!("deploy --host http://{HOST_NAME}"));
    let theirs = || {
        laptop.sh(&format!("docker build -t {LAN_REGISTRY}/app app; docker push {LAN_REGISTRY}/app"))?;
        // A command in an SSH session that is open already.
        std::thread::sleep(ROUND_TRIP / 2);
        dockerd.sh("docker compose pull; docker compose up -d").map(drop)
    };
    let mut figures = Figures::default();
    for run in 0..=runs {
        let version = format!("version {run}\n");
        laptop.write("app/src/index.html", &version)?;
        let ours = sample(&lan.outside, &cluster, "/", &version, ours)?;
        let theirs = sample(&lan.outside, &dockerd, "/", &version, theirs)?;
        if run > 0 {
            figures.add(Figure::without_goal(0, "from a change to the first response", "ms"), ours.first_response);
            figures.add(Figure::without_goal(1, "with Docker", "ms"), theirs.first_response);
            let ratio = ours.first_response / theirs.first_response * 100.0;
            figures.add(Figure::at_most(2, "Corten's time, of that", "%", 50.0), ratio);
            figures.add(Figure::at_most(3, "failed requests", "", 0.0), ours.failures.into());
            figures.add(Figure::without_goal(4, "with Docker", ""), theirs.failures.into());
        }
    }
    measure_changes(runs, &lan.outside, &cluster, &laptop, &mut figures)?;
    measure_upload(&laptop, &mut figures)?;
    Ok(figures.table())
}

/// Changes a variable and rolls that back, first without a volume and then with one.
fn measure_changes(runs: usize, client: &Sandbox, cluster: &Host, laptop: &Host, figures: &mut Figures) -> Result<()> {
    let names = [
        ["from `app env set` to the first response", "failed requests in it and in `app rollback`"],
        ["the same with a volume", "its failed requests"],
    ];
    for (row, [time, failures], volume) in [(5, names[0], ""), (7, names[1], "VOLUME /data\n")] {
        laptop.write("app/Dockerfile", &format!("{DOCKERFILE}{volume}"))?;
        corten(laptop, "app", "deploy -e MESSAGE=before")?;
        for _ in 0..runs {
            let change =
                sample(client, cluster, "/message", "after", || corten(laptop, "app", "app env set MESSAGE=after"))?;
            let rollback = sample(client, cluster, "/message", "before", || corten(laptop, "app", "app rollback"))?;
            figures.add(Figure::at_most(row, time, "ms", 2000.0), change.first_response);
            figures.add(Figure::at_most(row + 1, failures, "", 0.0), (change.failures + rollback.failures).into());
        }
    }
    Ok(())
}

/// Replaces a machine's link to the LAN with one that has the round trip time.
fn delay(outside: &Sandbox, machine: &Sandbox) -> Result<Background> {
    let seconds = (ROUND_TRIP / 2).as_secs_f64().to_string();
    let relay = outside.inside(["nice", "-n", "-10", "python3", "-c", include_str!("delay.py"), &seconds]);
    let relay = outside.in_background(&relay, &outside.dir().join("delay.log"))?;
    let ip = |sandbox: &Sandbox, commands: String| sandbox.inside(["ip", "-batch", "-"]).input(commands).run();
    eventually("the relay has its devices", SETTLE_TIME, || ip(outside, "link show far".to_owned()))?;
    ip(outside, format!("link set near master lan up\nlink set far netns {}", machine.name()))?;
    ip(machine, format!("link del eth0\nlink set far up txqlen 10000\naddr add {}/24 dev far", machine.address()))?;
    Ok(relay)
}

fn corten(laptop: &Host, directory: &str, arguments: &str) -> Result<()> {
    let script = format!("mount --bind hosts /etc/hosts; cd {directory}; exec $0 {arguments} --kubeconfig ../dev.conf");
    let shell = laptop.program(["unshare", "--mount", "--propagation", "private", "sh", "-ec", &script]);
    shell.args([laptop.sandbox.program()]).timeout(TIMEOUT).run().map(drop)
}

struct Sample {
    first_response: f64,
    failures: u32,
}

/// Deploys a version, while a client beside the server sends requests.
fn sample(
    client: &Sandbox,
    server: &Host,
    path: &str,
    version: &str,
    deploy: impl Fn() -> Result<()> + Send,
) -> Result<Sample> {
    let address = server.sandbox.address();
    let start = Instant::now();
    std::thread::scope(|scope| {
        let deployment = scope.spawn(move || deploy().map(|()| std::thread::sleep(SETTLE_TIME)));
        let observed = client.enter(|| {
            let mut first = None;
            let mut failures = 0;
            while !deployment.is_finished() {
                match request(address, path) {
                    Ok(response) => first = first.or(response.contains(version).then(Instant::now)),
                    Err(_) => failures += 1,
                }
                std::thread::sleep(REQUEST_INTERVAL);
            }
            Ok(Sample {
                first_response: milliseconds(start, first.context("the new version never responded")?),
                failures,
            })
        });
        deployment.join().expect("the deployment does not panic").and(observed)
    })
}

fn request(address: &str, path: &str) -> Result<String> {
    // A lost SYN would otherwise hide the first response for a second.
    let mut stream = TcpStream::connect_timeout(&format!("{address}:80").parse()?, 5 * REQUEST_INTERVAL)?;
    stream.set_read_timeout(Some(SETTLE_TIME))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {HOST_NAME}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.contains(" 200 "));
    Ok(response)
}

/// Builds 500 MB in 20,000 files, and again after their times have changed as in a fresh checkout.
fn measure_upload(laptop: &Host, figures: &mut Figures) -> Result<()> {
    laptop.write("large/Dockerfile", "FROM scratch\nCOPY . /\n")?;
    laptop.sh("cd large; head -c 500000000 /dev/urandom | split -a4 -b 25000")?;
    corten(laptop, "large", "build -t large .")?;
    laptop.sh("find large -exec touch {} +")?;
    let sent = || anyhow::Ok(laptop.sh("awk '/far:/ {print $10}' /proc/net/dev")?.parse::<f64>()?);
    let before = sent()?;
    let start = Instant::now();
    corten(laptop, "large", "build -t large .")?;
    figures.add(
        Figure::without_goal(9, "build of an unchanged 500 MB context", "ms"),
        milliseconds(start, Instant::now()),
    );
    figures.add(Figure::at_most(10, "its upload, with all headers", "kB", 1000.0), (sent()? - before) / 1000.0);
    Ok(())
}
