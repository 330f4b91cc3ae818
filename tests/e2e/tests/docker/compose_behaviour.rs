//! What `corten compose` does beyond Docker Compose, and where its features meet those of the cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::eventually;

use crate::common::Host;
use crate::compose_cluster::{compose, exec, fetch, get, kubectl, pods, under_load};

const TIMEOUT: Duration = Duration::from_secs(90);

const EXITS: &str = r#"
services:
  seed:
    image: busybox
    command: sh -c 'echo row >> /out/rows'
    volumes: ["./out:/out"]
  web:
    image: busybox
    command: sh -c 'trap "exit 0" TERM; httpd -p 80 -h /etc; sleep 900 & wait'
    sysctls: ["${SYSCTL:-net.core.somaxconn}=1024"]
    ports: ["8000:80"]
    volumes: ["./out:/out"]
    networks: {default: {aliases: [api.shop.test], ipv4_address: 172.29.7.2}}
  client:
    image: busybox
    command: sleep 900
    init: true
"#;

#[test]
fn only_a_service_that_ends_by_itself_stays_stopped() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("compose.yaml", EXITS)?;
    compose(&host, &["up", "-d"]).run()?;
    let is_serving = || {
        eventually("web serves", TIMEOUT, || {
            let script =
                "for host in api.shop.test 172.29.7.2; do timeout 5 wget -O /dev/null $host/passwd || exit; done";
            exec(&host, "client", script)
        })
    };
    eventually("seed has ended", TIMEOUT, || {
        ensure!(compose(&host, &["ps", "-a", "seed"]).run()?.contains("Exited (0)"));
        ensure!(kubectl(&host, &["get", "replicasets", "-o", "yaml"])?.contains("finished-pods"));
        Ok(())
    })?;
    is_serving()?;
    // Names and addresses do not need the daemon.
    host.sandbox.kill()?;
    host.sandbox.resume()?;
    is_serving()?;
    // `web` exits with 0 when it is displaced, and when the cluster stops.
    kubectl(&host, &["delete", "pods", "-l", "compose.corten.dev/service in (web, seed)"])?;
    is_serving()?;
    host.sandbox.corten("down", [""; 0]).run()?;
    host.sandbox.resume()?;
    is_serving()?;
    assert_eq!(std::fs::read_to_string(host.work_dir().join("out/rows"))?, "row\n");
    // In the foreground, `up` runs it again and returns when it has ended.
    compose(&host, &["up", "seed"]).run()?;
    assert_eq!(std::fs::read_to_string(host.work_dir().join("out/rows"))?, "row\nrow\n");
    Ok(())
}

#[test]
fn a_pod_that_cannot_start_ends_the_update() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("compose.yaml", EXITS)?;
    let up = |sysctl: &str| compose(&host, &["up", "--wait", "web"]).env("SYSCTL", sysctl);
    up("net.core.somaxconn").run()?;
    let error = up("net.core.absent").fail()?;
    assert!(error.contains("net/core/absent") && error.contains("web: rolling back"), "{error}");
    assert_eq!(exec(&host, "web", "sysctl -n net.core.somaxconn")?, "1024");

    let before = pods(&host, &[])?;
    assert!(up("vm.max_map_count").fail()?.contains("belongs to the whole machine"));
    kubectl(&host, &["label", "namespace", "demo", "pod-security.kubernetes.io/enforce=baseline"])?;
    let file = "services: {web: {image: busybox, uts: host, ulimits: {memlock: -1, nofile: 9000}}}";
    let error = compose(&host, &["-f", "-", "up", "-d"]).input(file).fail()?;
    assert!(error.contains("refuses the pods of web") && error.contains("set hostUts, ulimits.memlock)"), "{error}");
    assert_eq!(pods(&host, &[])?, before);
    let error = kubectl(&host, &["annotate", "pod", before.trim(), "--overwrite", "corten.dev/pod-options={}"]);
    assert!(format!("{error:?}").contains("may not be added, removed or changed"), "{error:?}");

    kubectl(&host, &["create", "role", "exec", "--verb=get,create", "--resource=pods/exec"])?;
    kubectl(&host, &["create", "rolebinding", "exec", "--role=exec", "--user=guest"])?;
    let path = format!("/api/v1/namespaces/demo/pods/{}/exec?stdout=true&user=0&commandAsUser=id", before.trim());
    let error = format!("{:?}", kubectl(&host, &["--as=guest", "get", "--raw", &path]));
    assert!(error.contains(r#"cannot create resource "pods" in"#), "{error}");

    let context =
        r#"--overrides={"spec": {"securityContext": {"sysctls": [{"name": "net.core.somaxconn", "value": "1"}]}}}"#;
    kubectl(&host, &["-n", "default", "run", "plain", "--image=busybox", context])?;
    eventually("kubectl shows the rejection", TIMEOUT, || {
        let table = kubectl(&host, &["-n", "default", "get", "pod", "plain"])?;
        ensure!(table.contains("SysctlForbidden"), "{table}");
        Ok(())
    })
}

/// `web` takes a second to listen, and longer to pass its health check.
const STOPS_FIRST: &str = r#"
services:
  web:
    image: busybox
    command: sh -c 'trap exit TERM; sleep 1; echo $$VERSION > /www/version; httpd -p 80 -h /www; sleep 2; touch /up; sleep 900 & wait'
    environment: [VERSION]
    healthcheck: {test: test -e /up, interval: 1s, retries: 60}
    ports: ["8000:80"]
    volumes: ["www:/www"]
  client:
    image: localhost/testbox:v1
    command: load http://web/version 900 10
    depends_on: {web: {condition: service_healthy}}
    deploy: {placement: {constraints: [node.role == worker]}}
volumes: {www: }
"#;

#[test]
fn connections_wait_for_a_service_that_stops_first() -> Result<()> {
    let Some((host, lan)) = Host::start_with_worker()? else { return Ok(()) };
    host.write("compose.yaml", STOPS_FIRST)?;
    let up = |version: &str| compose(&host, &["up", "--wait"]).env("VERSION", version);
    up("1").run()?;
    let through_worker = || lan.outside.enter(|| get(&format!("{}:8000", lan.hosts[0].address()), "/version"));
    under_load(&host, || {
        std::thread::scope(|scope| {
            let update = scope.spawn(|| up("2").run());
            while !update.is_finished() {
                through_worker()?;
                std::thread::sleep(Duration::from_millis(20));
            }
            update.join().expect("the update does not panic")
        })?;
        compose(&host, &["restart", "web"]).run().map(drop)
    })?;
    assert_eq!(fetch(&host, "/version")?, "2");
    // The client prints only failures.
    assert_eq!(compose(&host, &["logs", "client"]).run()?, "");
    compose(&host, &["stop", "web"]).run()?;
    let error = format!("{:?}", fetch(&host, "/version"));
    assert!(error.contains("refused"), "{error}");
    Ok(())
}

#[test]
fn a_service_follows_the_owner_of_its_network() -> Result<()> {
    let Some((host, _lan)) = Host::start_with_worker()? else { return Ok(()) };
    let idle = "image: busybox, init: true, command: sleep 900";
    host.write(
        "compose.yaml",
        &format!("services: {{vpn: {{{idle}}}, app: {{{idle}, network_mode: 'service:vpn'}}}}"),
    )?;
    let is_shared = || {
        eventually("the network is shared", TIMEOUT, || {
            let namespace = |service| exec(&host, service, "readlink /proc/self/ns/net");
            ensure!(namespace("vpn")? == namespace("app")?);
            Ok(())
        })
    };
    compose(&host, &["up", "--wait"]).run()?;
    is_shared()?;
    let node = kubectl(&host, &["get", "pods", "-o", "jsonpath={.items[0].spec.nodeName}"])?;
    kubectl(&host, &["cordon", &node])?;
    kubectl(&host, &["delete", "pods", "-l", "compose.corten.dev/service=vpn"])?;
    is_shared()?;
    compose(&host, &["up", "--wait"]).run().map(drop)
}

#[test]
fn the_volumes_of_docker_compose_can_be_copied() -> Result<()> {
    let Some((host, dockerd)) = Host::start()?.zip(Host::start_dockerd()?) else { return Ok(()) };
    let file = "services: {db: {image: busybox, init: true, command: sleep 900, volumes: ['data:/data', 'old:/old']}}
volumes: {data: , old: {external: true}}";
    let docker_dir = format!("--copy-volumes={}", dockerd.sandbox.dir().join("dockerd/data").display());
    for (engine, option, word) in [(&dockerd, docker_dir.as_str(), "dockerd"), (&host, "--copy-volumes", "corten")] {
        engine.write("compose.yaml", file)?;
        host.write("compose.yaml", file)?;
        engine.sh(&format!(
            "docker volume create old; docker compose -p demo up -d
             docker compose -p demo exec db sh -c 'echo {word} | tee /old/file >/data/file; chown -R 7:8 /data; chmod 700 /data'"
        ))?;
        assert!(compose(&host, &["up", "--wait", option]).fail()?.contains("run `docker compose down` first"));
        engine.sh("docker compose -p demo down")?;
        compose(&host, &["up", "--wait", option]).run()?;
        assert_eq!(
            exec(&host, "db", "cat /data/file /old/file; stat -c '%a %u' /data")?,
            format!("{word}\n{word}\n700 7")
        );
        compose(&host, &["down", "-v"]).run()?;
        kubectl(&host, &["delete", "pvc", "old"])?;
    }
    host.write("compose.override.yaml", "volumes: {old: {external: false}}")?;
    let output = compose(&host, &["up", "--wait"]).output()?;
    assert!(output.code == 0 && output.stderr.contains("data starts empty, but Docker has data"), "{}", output.all());
    Ok(())
}
