//! Networks, name resolution and published ports of Docker containers.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::eventually;

use crate::common::Host;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Serves the directory /etc, whose file `hostname` identifies the container.
const SERVER: &str = "busybox httpd -f -h /etc";

/// Starts a server whose host name is its name, and waits until it listens.
fn serve(host: &Host, name: &str, options: &str) -> Result<()> {
    host.sh(&format!("docker run -d --stop-timeout 0 --name {name} --hostname {name}-host {options} {SERVER}"))?;
    eventually("the server listens", TIMEOUT, || get(host, name, "127.0.0.1")).map(drop)
}

/// The host name of the server that a container reaches at an address.
fn get(host: &Host, from: &str, to: &str) -> Result<String> {
    host.sh(&format!("docker exec {from} wget -qO- http://{to}/hostname"))
}

/// The host name of the server behind a port of the host.
fn get_from_host(host: &Host, address: &str) -> Result<String> {
    host.sandbox.enter(|| {
        let (mut stream, mut response) = (TcpStream::connect_timeout(&address.parse()?, TIMEOUT)?, String::new());
        stream.write_all(b"GET /hostname HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut response)?;
        Ok(response.lines().last().unwrap_or_default().to_owned())
    })
}

/// The addresses of a name, sorted.
fn resolve(host: &Host, from: &str, name: &str) -> Result<String> {
    let lookup = format!("docker exec {from} nslookup -type=a {name}. || true");
    host.sh(&format!("({lookup}) | sed -n '/^Name:/{{n;s/Address: //p}}' | sort | xargs"))
}

fn assert_fails(host: &Host, command: &str, expected: &str) -> Result<()> {
    let output = host.docker(command.split(' ')).fail()?;
    ensure!(output.contains(expected), "docker {command}: {output}");
    Ok(())
}

#[test]
fn networks_are_created_listed_and_removed() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let list = |filter: &str| host.sh(&format!("docker network ls {filter} --format '{{{{.Name}}}}' | xargs"));
    assert_eq!(list("")?, "bridge host none");
    host.sh("docker network create a; docker network create --subnet 10.9.0.0/24 --label k=v --internal lan")?;
    assert_eq!(host.sh("ip -o link | grep -c corten-b || true")?, "0", "a network without containers has no bridge");
    assert_eq!([list("-f label=k")?, list("-f type=custom")?, list("-f driver=null")?], ["lan", "a lan", "none"]);
    for (command, expected) in [
        ("network create a", "network with name a already exists"),
        ("network create --subnet 10.9.0.0/16 missing", "Pool overlaps with other one"),
        ("network create --subnet 10.42.7.0/24 missing", "overlaps the cluster's pod range"),
        ("network create --subnet 10.42.42.0/24 missing", "or choose another one, such as 10.208.32.0/20"),
        ("network create --ipv6 --ipv4=false missing", "not supported"),
        ("network create --subnet fd00:9::/64 missing", "needs IPv6"),
        ("network create -d macvlan missing", "not supported"),
        ("network create -o com.docker.network.bridge.inhibit_ipv4=true missing", "not supported"),
        ("network create -o com.docker.network.bridge.name=eth0 missing", "already has an interface eth0"),
        ("network create -o com.docker.network.bridge.name=corten-x missing", "are reserved"),
        ("network create -o com.docker.network.bridge.name=0123456789abcdef missing", "at most 15 letters"),
        ("network rm bridge", "pre-defined network"),
        ("network inspect missing", "network missing not found"),
        ("run --rm --network missing busybox true", "network missing not found"),
        ("run --rm --network lan --ip 10.8.0.2 busybox true", "no configured subnet"),
        ("run --rm --network container:x -p 80 busybox true", "conflicting options: port publishing"),
        ("run --rm --network container:x --expose 80 busybox true", "conflicting options: port exposing"),
        ("run --rm --name me --network container:me busybox true", "cannot join own network"),
        ("run --rm --network container:x -h name busybox true", "conflicting options: hostname"),
    ] {
        assert_fails(&host, command, expected)?;
    }
    serve(&host, "web", "--network lan --ip 10.9.0.77 --mac-address 02:00:00:00:00:77")?;
    let members =
        "docker network inspect lan -f '{{range .Containers}}{{.Name}} {{.IPv4Address}} {{.MacAddress}}{{end}}'";
    assert_eq!(host.sh(members)?, "web 10.9.0.77/24 02:00:00:00:00:77");
    assert_eq!(host.sh("docker exec web cat /sys/class/net/eth0/address")?, "02:00:00:00:00:77");
    assert_fails(&host, "run --rm --network lan --ip 10.9.0.77 busybox true", "Address already in use")?;
    assert_fails(&host, "network rm lan", "has active endpoints")?;
    assert_eq!(host.sh("docker network prune -f | xargs")?, "Deleted Networks: a");
    host.sh("docker rm -f web; docker network rm lan")?;
    // The filter also matches a prefix of an ID, so the name must not be hexadecimal.
    let events = host.sh(
        "docker events --since 1 --until $(date +%s.%N) -f type=network -f network=lan --format '{{.Action}}' | xargs",
    )?;
    assert_eq!(events, "create connect disconnect destroy");
    eventually("the links are gone", TIMEOUT, || host.sh("! ip -o link | grep ': corten-[be]'")).map(drop)
}

#[test]
fn a_named_bridge_is_isolated_repaired_and_removed_like_others() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let create = "network create --subnet 10.9.0.0/24 -o com.docker.network.bridge.name=br-x named";
    host.sh(&format!("docker {create}"))?;
    assert_fails(
        &host,
        "network create -o com.docker.network.bridge.name=br-x b",
        "named already has the bridge br-x",
    )?;
    serve(&host, "web", "--network named --ip 10.9.0.7 -p 8080:80 --cap-add NET_ADMIN")?;
    serve(&host, "other", "")?;
    let check = || {
        ensure!(host.sh("ip -o -4 address show br-x")?.contains(" 10.9.0.1/24 "), "the bridge has no address");
        ensure!(get_from_host(&host, "127.0.0.1:8080")? == "web-host");
        ensure!(get(&host, "other", "10.9.0.1:8080")? == "web-host");
        Ok(())
    };
    check()?;
    host.sh("! docker exec other ping -c 1 -W 1 10.9.0.7")?;
    host.sh("docker exec web ping -c 1 10.9.0.1
             docker exec web ip address add 192.0.2.99/32 dev eth0; ip route add 192.0.2.99 dev br-x
             ! docker exec web ping -c 1 -W 1 -I 192.0.2.99 10.9.0.1")?;
    for damage in ["ip address flush br-x", "ip link delete br-x"] {
        host.sh(damage)?;
        eventually(damage, TIMEOUT, check)?;
    }
    host.sandbox.kill()?;
    host.sandbox.start()?;
    host.sh("docker exec web true")?;
    check()?;
    host.sh(&format!(
        "docker rm -f web; docker network rm named; docker {create}; docker run --rm --network named busybox ping -c 1 10.9.0.1"
    ))?;
    host.sandbox.corten("reset", ["--yes"]).run()?;
    assert_eq!(host.sandbox.leftovers(), [""; 0]);
    Ok(())
}

#[test]
fn names_resolve_on_shared_networks_only() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.sh("docker network create --subnet 10.9.0.0/24 front; docker network create --subnet 10.9.1.0/24 back")?;
    serve(&host, "one", "--network front --network-alias pool")?;
    serve(&host, "two", "--network front --network-alias pool --link one:first")?;
    serve(&host, "db", "--network back")?;
    serve(&host, "plain", "--add-host machine:host-gateway")?;
    let short_id = host.sh("docker ps -qf name=one")?;
    for name in ["one", "ONE", "one-host", "one.front", "first", &short_id] {
        assert_eq!(resolve(&host, "two", name)?, "10.9.0.2", "{name}");
    }
    assert_eq!([resolve(&host, "one", "pool")?, resolve(&host, "one", "db")?], ["10.9.0.2 10.9.0.3", ""]);
    let aliases = "docker inspect one -f '{{.NetworkSettings.Networks.front.Aliases}}'";
    assert_eq!(
        host.sh(&format!("{aliases}; DOCKER_API_VERSION=1.44 {aliases}"))?,
        format!("[pool]\n[pool {short_id} one-host]")
    );
    assert!(host.sh("docker exec one nslookup 10.9.0.3")?.ends_with("name = two.front"));

    host.sh("docker network connect --alias app back one; docker network connect back plain")?;
    assert_eq!(
        [get(&host, "one", "db")?, get(&host, "db", "app")?, get(&host, "plain", "db")?],
        ["db-host", "one-host", "db-host"]
    );
    // The network whose name sorts first has the default route.
    assert_eq!(host.sh("docker exec one ip route | grep -v link | xargs")?, "default via 10.9.1.1 dev eth1");
    assert_fails(&host, "network connect back one", "already exists in network back")?;
    host.sh("docker network disconnect back one")?;
    assert_eq!(host.sh("docker exec one ip route | grep -v link | xargs")?, "default via 10.9.0.1 dev eth0");
    host.sh(
        "docker network connect --ip 10.9.1.3 back one; docker network disconnect front one; docker rename db store",
    )?;
    assert_eq!(host.sh("docker exec one ip route | grep -v link | xargs")?, "default via 10.9.1.1 dev eth1");
    assert_eq!(host.sh("docker exec one grep one-host /etc/hosts")?, "10.9.1.3\tone-host");
    assert_eq!([resolve(&host, "two", "pool")?, resolve(&host, "one", "db")?], ["10.9.0.3", ""]);
    assert_eq!(get(&host, "one", "store")?, "db-host");
    assert_eq!(host.sh("docker run --rm --network container:two busybox wget -qO- http://pool/hostname")?, "two-host");
    assert_eq!(host.sh("docker run --rm --link plain:old busybox wget -qO- http://old/hostname")?, "plain-host");
    assert_eq!(host.sh("docker run --rm --network none busybox ip -o -4 address | awk '{print $2}'")?, "lo");
    let gateway = host.sh("docker inspect plain -f '{{.NetworkSettings.Gateway}}'")?;
    assert_eq!(host.sh("docker exec plain grep machine /etc/hosts")?, format!("{gateway}\tmachine"));

    host.write(
        "app/compose.yaml",
        "services:
          web: {image: busybox, command: httpd -f -h /etc, hostname: site, networks: [a], stop_grace_period: 0s}
          client: {image: busybox, command: sleep 1000, networks: [a, b], stop_grace_period: 0s}\nnetworks: {a: {}, b: {internal: true}}",
    )?;
    host.sh("cd app; docker compose up -d --pull never")?;
    assert_eq!(eventually("a response", TIMEOUT, || get(&host, "app-client-1", "web"))?, "site");
    assert_eq!(host.sh("cd app; docker compose down; docker network ls -qf name=app")?, "");
    Ok(())
}

#[test]
fn published_ports_and_names_survive_a_restart() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.sh("docker network create net; docker network create other")?;
    serve(&host, "web", "--network net -p 8080:80 -p 127.0.0.1::80 --expose 99")?;
    serve(&host, "client", "--network net --expose 80 -P")?;
    let local = host.sh("docker port web 80 | grep 127.0.0.1")?;
    let public = format!("{}:8080", host.sandbox.address());
    let ports = host.sh("docker ps -f name=web --format '{{.Ports}}'")?;
    assert!(ports.contains("99/tcp") && ports.contains("0.0.0.0:8080->80/tcp"), "{ports}");
    assert_eq!(
        get_from_host(&host, &host.sh("docker port client 80 | sed -n 's/0.0.0.0/127.0.0.1/p'")?)?,
        "client-host"
    );
    let check = |addresses: &[&str]| {
        addresses.iter().try_for_each(|address| get_from_host(&host, address).map(|name| assert_eq!(name, "web-host")))
    };
    check(&[&local, &public, "127.0.0.1:8080", "[::1]:8080"])?;
    assert_eq!(get(&host, "client", &public)?, "web-host");

    let _listener = host.sandbox.enter(|| Ok(TcpListener::bind("0.0.0.0:8081")?))?;
    assert_fails(&host, "run --rm -p 8080:80 busybox true", "Bind for 0.0.0.0:8080 failed: port is already allocated")?;
    assert_fails(&host, "run --rm -p 8082:80 -p 8081:81 busybox true", "address already in use")?;
    assert_eq!(host.sh("docker network inspect bridge -f '{{len .Containers}}'")?, "0");
    host.sh("docker run --rm -p 8082:80 busybox true")?;

    host.sandbox.kill()?;
    check(&[&local, &public, "127.0.0.1:8080"])?;
    host.sandbox.start()?;
    assert_eq!(get(&host, "client", "web")?, "web-host");
    check(&[&local, &public, "[::1]:8080"])?;
    assert_fails(&host, "run --rm -p 8080:80 busybox true", "port is already allocated")?;
    let address = |name| host.sh(&format!("docker exec {name} hostname -i"));
    let taken = [address("web")?, address("client")?];
    assert!(!taken.contains(&host.sh("docker run --rm --network net busybox hostname -i")?));

    host.sh("docker network connect other web; docker network disconnect net web")?;
    check(&[&local, &public, "[::1]:8080"])?;
    host.sh("docker restart web")?;
    eventually("the port is back", TIMEOUT, || check(&[&public]))?;
    host.sh("docker stop web")?;
    assert!(get_from_host(&host, &public).is_err());
    assert_eq!(host.sh("docker inspect web -f '{{json .NetworkSettings.Ports}}'")?, "{}");
    Ok(())
}

#[test]
fn ipv6_networks_have_addresses_names_and_isolation() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.sh("docker network create --ipv6 --subnet fd00:9::/64 six; docker network create --ipv6 other")?;
    assert_fails(&host, "network create --ipv6 --subnet fd00:9::/48 c", "Pool overlaps with other one")?;
    serve(&host, "one", "--network six --ip6 fd00:9::77 --link-local-ip 169.254.7.7")?;
    serve(&host, "two", "--network six --link-local-ip 169.254.8.8")?;
    serve(&host, "isolated", "--network other")?;
    let format = "{{with .NetworkSettings.Networks.six}}{{.GlobalIPv6Address}} {{.IPv6Gateway}}{{end}}";
    assert_eq!(host.sh(&format!("docker inspect two -f '{format}'"))?, "fd00:9::2 fd00:9::1");
    assert_eq!([get(&host, "two", "[fd00:9::77]")?, get(&host, "two", "169.254.7.7")?], ["one-host"; 2]);
    assert_eq!(get_from_host(&host, "[fd00:9::77]:80")?, "one-host");
    assert!(host.sh("docker exec two nslookup -type=aaaa one.")?.ends_with("Address: fd00:9::77"));
    assert!(host.sh("docker exec two nslookup fd00:9::77")?.ends_with("name = one.six"));
    assert_fails(&host, "run --rm --network six --ip6 fd00:9::77 busybox true", "Address already in use")?;
    assert_fails(&host, "run --rm --network other --ip6 fd00:9::78 busybox true", "user configured subnets")?;

    // Another machine, which has no route to the network.
    let pid = host.sh("docker run -d --name far --network none --stop-timeout 0 busybox sleep 900 >/dev/null
        docker inspect far -f '{{.State.Pid}}'")?;
    host.sh(&format!(
        "echo 1 > /proc/sys/net/ipv6/conf/all/forwarding; echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad
        ip link add wan up type veth peer name wan netns {pid}; ip address add fd00:1::1/64 dev wan nodad
        nsenter -t {pid} -n sh -ec 'ip link set wan up; ip address add fd00:1::2/64 dev wan nodad'"
    ))?;
    let ping = |from: &str, to: &str| host.sh(&format!("docker exec {from} ping -c1 -W2 {to}"));
    eventually("the other machine responds", TIMEOUT, || ping("two", "fd00:1::2"))?;
    host.sh(&format!("nsenter -t {pid} -n ip route add fd00:9::/64 via fd00:1::1"))?;
    host.sh("nft delete table ip6 corten-docker")?;
    eventually("the table is restored", TIMEOUT, || host.sh("nft list table ip6 corten-docker | grep masquerade"))?;
    assert!(ping("far", "fd00:9::77").is_err() && ping("isolated", "fd00:9::77").is_err());

    host.sandbox.kill()?;
    host.sandbox.start()?;
    assert_eq!(host.sh("docker run --rm --network six busybox grep -c '^fd00:9::3\\s' /etc/hosts")?, "1");
    assert_eq!(get_from_host(&host, "[fd00:9::77]:80")?, "one-host");
    host.sh("docker rm -f one two isolated; docker network rm six other")?;
    assert_eq!(host.sh("(ip -6 route; nft list tables) | grep -c 'fd00:9::\\|ip6 corten' || true")?, "0");
    Ok(())
}

/// Prints all that a link does, without the addresses, which depend on the daemon.
const LINKS: &str = r#"
address() { docker inspect "$1" -f '{{.NetworkSettings.Networks.bridge.IPAddress}}'; }
run() { docker run -d --stop-timeout 0 "$@" busybox sleep 900 >/dev/null; }
links() { docker inspect app -f '{{json .HostConfig.Links}}'; }
run --name db -h db-host -e A=b=c -e HOME=/x --expose 80-82 --expose 53/udp --expose 90
run --name side --network container:db
run --name app --link side:my-db -e MY_DB_PORT_90_TCP=mine
docker exec app sh -c 'env; tr "\0" "\n" < /proc/1/environ' | grep ^MY_DB | sed "s/$(address db)/ADDRESS/" | sort
links; docker ps --no-trunc --format '{{.Names}}'
docker rename db store; docker stop store; run; docker start store; docker restart side; links
docker exec app grep my-db /etc/hosts | cut -d' ' -f1,2 | sed "s/$(address store)/ADDRESS/"
docker stop store app; docker start app 2>&1 | grep -o 'Cannot link.*' || true
docker rm --link app/my-db; links; docker start app
docker run --link absent busybox true 2>&1 | grep -o 'could not get.*' || true
"#;

#[test]
fn links_work_as_with_dockerd() -> Result<()> {
    let Some((corten, dockerd)) = Host::start()?.zip(Host::start_dockerd()?) else { return Ok(()) };
    let expected = dockerd.sh(LINKS)?;
    assert!(
        expected.contains("MY_DB_PORT_80_TCP_END=tcp://ADDRESS:82") && expected.contains("ADDRESS\tmy-db"),
        "{expected}"
    );
    assert_eq!(corten.sh(LINKS)?, expected);
    Ok(())
}
