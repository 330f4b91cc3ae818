//! The Docker socket in the containers of `corten compose`, with Traefik's Docker provider and the docker CLI.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::json;

use crate::common::Host;
use crate::compose_cluster::{compose, exec, under_load};

const TIMEOUT: Duration = Duration::from_secs(60);

const PROXY: &str = r#"
services:
  traefik:
    image: busybox
    command: /traefik --providers.docker --providers.docker.exposedbydefault=false --entrypoints.web.address=:80
    ports: ["8000:80"]
    volumes:
      - $SOCKET:/var/run/docker.sock:ro
      - $TRAEFIK:/traefik:ro
      - $CLI:/cli/docker:ro
      - /usr:/usr:ro
      - /lib:/lib:ro
      - /lib64:/lib64:ro
    networks: [proxy]
networks: {proxy: {name: proxy}}
"#;

/// Traefik takes the port from `expose`. The key of the last label is not valid in Kubernetes.
const SHOP: &str = r#"
services:
  web:
    image: busybox
    command: sh -c 'trap exit TERM; echo out; sleep 0.1; echo err >&2; echo $$VERSION > /tmp/version; httpd -h /tmp; sleep 900 & wait'
    environment: [VERSION]
    expose: [80]
    scale: ${SCALE:-1}
    deploy: {placement: {constraints: ["node.hostname != ${AVOID:-none}"]}}
    labels:
      traefik.enable: true
      traefik.http.routers.web.rule: Host(`${NAME:-web}`)
      domains[0]: a b
    networks: [proxy]
networks: {proxy: {external: true}}
"#;

/// A service that manages its neighbours, as a certificate companion or Nextcloud AIO does.
const MANAGED: &str = r#"
services:
  manager:
    image: busybox
    command: sleep 900
    init: true
    volumes:
      - $SOCKET:/var/run/docker.sock:ro
      - $CLI:/cli/docker:ro
      - /usr:/usr:ro
      - /lib:/lib:ro
      - /lib64:/lib64:ro
      - settings:/settings
  near:
    image: busybox
    command: sh -c 'trap "echo reloaded > /tmp/state" HUP; while true; do sleep 0.1; done'
    environment: {GREETING: hello}
    volumes: ['web_data:/data']
    deploy: {placement: {constraints: [node.hostname == node-1]}}
  far:
    image: busybox
    command: sleep 900
    deploy: {placement: {constraints: [node.hostname == node-2]}}
volumes: {settings: {name: master_cfg}, web_data: {}}
"#;

fn start_proxy(host: &Host, traefik: &Path) -> Result<()> {
    let (socket, cli) = (host.socket(), host.tools.join("bin/docker"));
    host.write(".env", &format!("SOCKET={}\nTRAEFIK={}\nCLI={}", socket.display(), traefik.display(), cli.display()))?;
    host.write("compose.yaml", PROXY)?;
    host.write("shop.yaml", SHOP)?;
    compose(host, &["up", "--wait"]).run().map(drop)
}

fn up(host: &Host, project: &str, file: &str) -> Program {
    let program = host.program([host.sandbox.program()]).args(["compose", "-p", project, "-f", file, "--data-dir"]);
    program.args([host.sandbox.data_dir()]).args(["up", "--wait"]).timeout(2 * TIMEOUT)
}

fn request(host: &Host, name: &str) -> Result<String> {
    host.sandbox.enter(|| {
        let mut stream = TcpStream::connect("127.0.0.1:8000")?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        stream.write_all(format!("GET /version HTTP/1.0\r\nHost: {name}\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(response.starts_with("HTTP/1.0 200"), "{response}");
        Ok(response.lines().last().unwrap_or_default().to_owned())
    })
}

/// Waits until `count` requests in a row get `version`.
fn await_route(host: &Host, name: &str, version: &str, count: usize) -> Result<()> {
    eventually("Traefik routes to the service", TIMEOUT, || {
        (0..count).try_for_each(|_| {
            let found = request(host, name)?;
            ensure!(found == version, "the version is {found}");
            Ok(())
        })
    })
}

#[test]
fn traefik_follows_the_labels_of_projects_that_share_its_network() -> Result<()> {
    let Some(traefik) = Sandbox::tool("CORTEN_TRAEFIK") else { return Ok(()) };
    let Some((host, _lan)) = Host::start_with_worker()? else { return Ok(()) };
    start_proxy(&host, &traefik)?;
    let shop = |version: &str| up(&host, "shop", "shop.yaml").env("AVOID", "node-1").env("VERSION", version);
    shop("1").run()?;
    host.write("private.yaml", "services: {db: {image: busybox, command: sleep 900, init: true}}")?;
    up(&host, "private", "private.yaml").run()?;
    host.sh("docker create --name plain busybox")?;
    await_route(&host, "web", "1", 1)?;

    let script = r#"PATH=$PATH:/cli
        docker ps -a --format '{{.Names}} {{.State}} {{.Ports}}' | sort
        docker ps --filter label=com.docker.compose.project=shop --format '{{.Label "domains[0]"}}'
        docker inspect -f '{{.Name}}' $(hostname)
        docker logs shop-web-1 2>/dev/null; docker logs --tail 1 shop-web-1 2>&1 >/dev/null
        docker restart shop-web-1 2>&1 | grep -o 'belongs to .corten compose'
        docker logs private-db-1 2>&1 | grep -o 'No such container'
        docker rm plain"#;
    assert_eq!(
        exec(&host, "traefik", script)?,
        "demo-traefik-1 running 0.0.0.0:8000->80/tcp\nplain created \nshop-web-1 running 80/tcp\na b\n/demo-traefik-1\nout\n\
         err\nbelongs to `corten compose\nNo such container\nplain"
    );
    assert_eq!(host.sh("docker ps -aq; docker events --since 0 --until 0s --filter event=start")?, "");

    under_load(&host, || {
        host.sandbox.kill()?;
        host.sandbox.resume()?;
        shop("2").run()?;
        await_route(&host, "web", "2", 10)
    })?;
    shop("2").env("NAME", "renamed").run()?;
    await_route(&host, "renamed", "2", 1)?;
    let events =
        "/cli/docker events --since 0 --until 0s --filter label=traefik.enable --format '{{.Action}}' | sort -u";
    assert_eq!(exec(&host, "traefik", events)?, "create\ndestroy\ndie\nrename\nstart");
    Ok(())
}

#[test]
fn long_a_service_finds_its_volumes_and_reloads_a_neighbour() -> Result<()> {
    let Some((host, _lan)) = Host::start_with_worker()? else { return Ok(()) };
    let (socket, cli) = (host.socket(), host.tools.join("bin/docker"));
    host.write(".env", &format!("SOCKET={}\nCLI={}", socket.display(), cli.display()))?;
    host.write("compose.yaml", MANAGED)?;
    let output = compose(&host, &["up", "--wait"]).output()?;
    ensure!(output.code == 0 && output.stderr.contains("it refuses other requests"), "{}", output.all());

    let script = r#"PATH=$PATH:/cli
        docker volume ls -q --filter label=com.docker.compose.project=demo
        docker volume inspect -f '{{.Name}} {{.Driver}}' master_cfg
        docker inspect -f '{{range .Mounts}}{{if eq .Destination "/settings"}}{{.Name}}{{end}}{{end}}' $(hostname)
        echo input | docker exec -i -u 7 -w /data demo-near-1 sh -c 'echo $(cat) $GREETING $(id -u) $PWD; exit 3'; echo $?
        docker kill -s HUP demo-near-1
        docker exec demo-near-1 timeout 20 sh -c 'until grep -s . /tmp/state; do sleep 0.1; done'
        docker events --since 0 --until $(($(date +%s) + 1)) --filter event=kill --format '{{.Actor.Attributes.name}}'
        docker exec -e A=b demo-near-1 true 2>&1 | grep -o 'cannot set variables'
        docker exec demo-far-1 true 2>&1 | grep -o 'runs on node node-2'
        docker kill demo-far-1 2>&1 | grep -o 'runs on node node-2'
        docker volume rm -f master_cfg 2>&1 | grep -o 'only lists and inspects'
        docker run -v master_cfg:/data busybox true 2>&1 | grep -o 'only lists and inspects'"#;
    assert_eq!(
        exec(&host, "manager", script)?,
        "demo_web_data\nmaster_cfg\nmaster_cfg local\nmaster_cfg\ninput hello 7 /data\n3\ndemo-near-1\nreloaded\n\
         demo-near-1\ncannot set variables\nruns on node node-2\nruns on node node-2\nonly lists and inspects\n\
         only lists and inspects"
    );
    assert_eq!(host.sh("docker volume ls -q; docker events --since 0 --until 0s --filter event=kill")?, "");
    Ok(())
}

#[test]
fn routes_survive_the_loss_of_a_server_and_of_the_quorum() -> Result<()> {
    let Some(traefik) = Sandbox::tool("CORTEN_TRAEFIK") else { return Ok(()) };
    let Some((host, lan)) = Host::start_with_servers()? else { return Ok(()) };
    start_proxy(&host, &traefik)?;
    let shop = |version: &str| up(&host, "shop", "shop.yaml").env("SCALE", "3").env("VERSION", version);
    shop("1").run()?;
    let nodes =
        host.sh("kubectl get pods -n shop -o 'jsonpath={.items[*].spec.nodeName}' | xargs -n1 | sort | xargs")?;
    assert_eq!(nodes, "node-1 node-2 node-3");
    await_route(&host, "web", "1", 10)?;

    lan.hosts[0].power_off()?;
    await_route(&host, "web", "1", 20)?;
    shop("2").run()?;
    await_route(&host, "web", "2", 20)?;

    // Without a quorum, a restarted node cannot list the pods. Traefik must get an error, and not an empty list.
    lan.hosts[1].kill()?;
    host.sandbox.kill()?;
    let _restarted = host.sandbox.in_background(&host.sandbox.corten("up", [""; 0]), &host.work_dir().join("log"))?;
    under_load(&host, || {
        std::thread::sleep(Duration::from_secs(25));
        lan.hosts[1].resume()?;
        shop("3").run()?;
        await_route(&host, "web", "3", 20)
    })
}

#[test]
fn routes_survive_a_full_disk_and_follow_a_restore() -> Result<()> {
    let Some((traefik, host)) = Sandbox::tool("CORTEN_TRAEFIK").zip(Host::create()?) else { return Ok(()) };
    let sandbox = &host.sandbox;
    sandbox.limit_disk(256)?;
    host.import_images()?;
    // The option applies to one start.
    let start = sandbox.up().args(["--detach", "--eviction-hard="]).timeout(TIMEOUT);
    start.run()?;
    start_proxy(&host, &traefik)?;
    let shop = |version: &str| up(&host, "shop", "shop.yaml").env("VERSION", version).env("NAME", version);
    let snapshot = |verb: &str| {
        host.program([sandbox.program()])
            .args(["snapshot", verb, "saved", "--data-dir"])
            .args([sandbox.data_dir()])
            .run()
    };
    shop("old").run()?;
    snapshot("save")?;
    shop("new").run()?;
    await_route(&host, "new", "new", 10)?;

    sandbox.fill_disk()?;
    sandbox.kill()?;
    sandbox.fill_disk()?;
    start.run()?;
    assert_eq!(exec(&host, "traefik", "/cli/docker ps --format '{{.Names}}' | sort")?, "demo-traefik-1\nshop-web-1");
    assert_eq!(request(&host, "new")?, "new");
    sandbox.free_disk()?;

    sandbox.corten("down", [""; 0]).run()?;
    snapshot("restore")?;
    sandbox.resume()?;
    await_route(&host, "old", "old", 10)?;
    ensure!(request(&host, "new").is_err(), "the route of the later release remains");
    Ok(())
}

#[test]
fn the_socket_shows_health_and_addresses_and_the_baseline_standard_refuses_it() -> Result<()> {
    let Some((traefik, host)) = Sandbox::tool("CORTEN_TRAEFIK").zip(Host::start()?) else { return Ok(()) };
    start_proxy(&host, &traefik)?;
    let sick = "services: {sick: {image: busybox, command: sleep 900, ports: ['127.0.0.1:81:80'], \
                healthcheck: {test: 'false', interval: 2s, retries: 3}}}";
    host.write("sick.yaml", sick)?;
    compose(&host, &["-f", "compose.yaml", "-f", "sick.yaml", "up", "-d"]).run()?;
    eventually("the health check has failed", TIMEOUT, || {
        let found =
            exec(&host, "traefik", "/cli/docker ps --filter health=unhealthy --format '{{.Names}} {{.Ports}}'")?;
        ensure!(found == "demo-sick-1 127.0.0.1:81->80/tcp", "{found}");
        Ok(())
    })?;

    host.sh("kubectl create namespace team; kubectl label namespace team pod-security.kubernetes.io/enforce=baseline")?;
    host.write("team.yaml", "services: {spy: {image: busybox, volumes: ['$SOCKET:/var/run/docker.sock:ro']}}")?;
    let error = up(&host, "team", "team.yaml").fail()?;
    ensure!(error.contains("refuses the pods of spy") && error.contains("dockerView"), "{error}");
    assert_eq!(host.sh("kubectl get -n team deployments,pods -o name")?, "");
    Ok(())
}

#[test]
fn routes_follow_a_user_of_one_namespace_and_outlast_too_many_pods() -> Result<()> {
    let Some((traefik, host)) = Sandbox::tool("CORTEN_TRAEFIK").zip(Host::start()?) else { return Ok(()) };
    start_proxy(&host, &traefik)?;
    host.sh("kubectl create namespace shop
        kubectl label namespace shop network.corten.dev/proxy=true pod-security.kubernetes.io/enforce=baseline
        kubectl create -n shop serviceaccount ci
        kubectl create -n shop rolebinding ci --clusterrole=edit --serviceaccount=shop:ci
        cp $KUBECONFIG tenant
        kubectl --kubeconfig tenant config set-credentials ci --token=$(kubectl create -n shop token ci)
        kubectl --kubeconfig tenant config set-context --current --user=ci --namespace=shop")?;
    let shop = |version: &str| {
        let arguments = ["compose", "-p", "shop", "-f", "shop.yaml", "--kubeconfig", "tenant", "up", "--wait"];
        let program = host.program([host.sandbox.program()]).args(arguments);
        program.env("VERSION", version).env("NAME", version).timeout(2 * TIMEOUT).run()
    };
    shop("old")?;
    await_route(&host, "old", "old", 10)?;

    let pod = |number: u32| {
        let metadata = json!({
            "name": format!("large-{number}"),
            "labels": {"compose.corten.dev/project": "shop", "size": "large"},
            "annotations": {"text": "x".repeat(250_000)},
        });
        let spec = json!({"schedulerName": "none", "containers": [{"name": "c", "image": "localhost/absent"}]});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string()
    };
    host.write("large.json", &(0..36).map(pod).collect::<String>())?;
    host.sh("kubectl --kubeconfig tenant create -f large.json")?;
    eventually("the socket reports the limit", TIMEOUT, || {
        let error = exec(&host, "traefik", "/cli/docker ps 2>&1 || true")?;
        ensure!(error.contains("exceed 8 MiB, and the namespace shop has the largest share"), "{error}");
        Ok(())
    })?;
    assert_eq!(request(&host, "old")?, "old");

    shop("new")?;
    host.sh("kubectl --kubeconfig tenant delete pods -l size=large")?;
    await_route(&host, "new", "new", 10)
}
