//! The operator's access to a cluster that loses servers.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl};
use corten_e2e::servers::{PEER_PORT, leader, member};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::Value;

use super::{assert_mentions, check, create_namespace, live_addresses, wait_for_endpoints, write};

const API_ADDRESS: &str = "172.30.0.241";

/// Runs a command of corten on the outside machine, with a kubeconfig.
fn from_outside(lan: &Lan, kubeconfig: &Path, command: &str) -> Program {
    let program = lan.outside.inside([lan.outside.program()]).args(command.split(' '));
    program.args([OsStr::new("--kubeconfig"), kubeconfig.as_os_str()]).env("NO_PROXY", "*")
}

/// Runs a command of corten through a server's control socket.
fn on_server(server: &Sandbox, command: &str) -> Program {
    server.inside([server.program()]).args(command.split(' ')).args(["--data-dir"]).args([server.data_dir()])
}

/// Copies a server's kubeconfig to the outside machine, once it lists the third server.
fn copy_kubeconfig(lan: &Lan, server: &Sandbox) -> Result<PathBuf> {
    eventually("the kubeconfig lists the servers", TIMEOUT, || {
        let text = fs::read_to_string(server.kubeconfig())?;
        ensure!(lan.hosts[..3].iter().all(|host| text.contains(&host.url())), "a server is missing");
        Ok(fs::write(lan.outside.kubeconfig(), text)?)
    })?;
    Ok(lan.outside.kubeconfig())
}

#[test]
fn commands_use_another_server_when_theirs_is_sick_or_dead() {
    check(3, |lan| {
        lan.start_servers(3, &[])?;
        create_namespace(lan.server())?;
        let first = leader(&lan.hosts)?;
        let (index, healthy) = ((first + 1) % 3, &lan.hosts[first]);
        let (own, kubeconfig) = (&lan.hosts[index], copy_kubeconfig(lan, &lan.hosts[index])?);
        assert_eq!(from_outside(lan, &kubeconfig, "member list").output()?.stderr, "");

        (1..3).try_for_each(|distance| lan.block_port((index + distance) % 3, index, PEER_PORT))?;
        write(healthy, "later")?;
        eventually("it notices", TIMEOUT, || own.log().contains("uses the other servers").then_some(()).context("no"))?;
        assert_mentions(&on_server(own, "history configmaps -n demo").run()?, &["configmap/later"]);
        on_server(own, "token create").run()?;
        assert_mentions(&own.corten("status", [""; 0]).output()?.all(), &["NoQuorum"]);
        assert_mentions(&from_outside(lan, &kubeconfig, "history configmaps -n demo").run()?, &["configmap/later"]);

        lan.partition(index)?;
        own.kill()?;
        let start = Instant::now();
        let output = from_outside(lan, &kubeconfig, "token list").output()?;
        eprintln!("a command with a dead server took {:.1?}", start.elapsed());
        assert_eq!(output.code, 0, "{}", output.all());
        assert_mentions(&output.stderr, &[&own.url(), "using https://"]);

        // Without a quorum, the last server still reports on itself.
        lan.hosts[(first + 2) % 3].kill()?;
        eventually("the survivor reports", TIMEOUT, || {
            let text = from_outside(lan, &kubeconfig, "status").output()?.all();
            ensure!(text.contains("NoQuorum"), "{text}");
            Ok(())
        })?;
        fs::write(&kubeconfig, fs::read_to_string(&kubeconfig)?.replace("[\"https", "[\"http"))?;
        assert_mentions(&from_outside(lan, &kubeconfig, "member list").fail()?, &["corten.dev/servers", "HTTPS URLs"]);
        Ok(())
    });
}

#[test]
fn the_api_address_survives_the_server_that_announces_it() {
    check(3, |lan| {
        lan.start_servers(3, &["--load-balancer-pool", "172.30.0.240-172.30.0.241"])?;
        let error = on_server(lan.server(), "config set api-address 172.30.0.9").fail()?;
        assert_mentions(&error, &["172.30.0.9 is not in --load-balancer-pool"]);
        on_server(lan.server(), &format!("config set api-address {API_ADDRESS}")).timeout(4 * TIMEOUT).run()?;
        copy_kubeconfig(lan, lan.server())?;
        lan.outside
            .kubectl(["config", "set-cluster", "corten", "--server", &format!("https://{API_ADDRESS}:6443")])
            .run()?;
        let request = || lan.outside.kubectl(["get", "--raw=/api/v1/namespaces/default", "--request-timeout=2s"]).run();
        let all_succeed = || (0..15).try_for_each(|_| request().map(drop));
        eventually("every server has the address in its certificate", 3 * TIMEOUT, || {
            let options: Value = serde_json::from_str(&on_server(lan.server(), "config get -o json").run()?)?;
            let servers = options["servers"].as_array().context("no servers")?;
            ensure!(servers.iter().all(|server| server["state"] == "current"), "{servers:?}");
            wait_for_endpoints(lan.server(), &live_addresses(&lan.hosts))?;
            all_succeed()
        })?;

        let announces = |host: &Sandbox| {
            host.inside(["ip", "route", "show", "dev", "corten-dns"]).run().is_ok_and(|text| text.contains(API_ADDRESS))
        };
        let dead = lan.hosts.iter().position(announces).context("no node announces the address")?;
        lan.partition(dead)?;
        let start = Instant::now();
        lan.hosts[dead].kill()?;
        let survivor = &lan.hosts[(dead + 1) % 3];
        wait_for_endpoints(survivor, &live_addresses(&lan.hosts))?;
        eventually("the address works again", TIMEOUT, request)?;
        eprintln!("the API address worked again after {:.1?}", start.elapsed());
        eventually("it leads only to live servers", Duration::from_secs(10), all_succeed)?;

        lan.heal(dead)?;
        lan.hosts[dead].resume()?;
        on_server(survivor, "config unset api-address").timeout(4 * TIMEOUT).run()?;
        eventually("the Service is deleted", 3 * TIMEOUT, || {
            let names = survivor.kubectl(["get", "services,endpointslices", "-n", "kube-system", "-oname"]).run()?;
            ensure!(!names.contains("corten-api"), "{names}");
            Ok(())
        })
    });
}

/// Returns the revisions and names of the changes to ConfigMaps, newest first.
fn changes(server: &Sandbox) -> Result<Vec<(String, String)>> {
    let page: Value = serde_json::from_str(&on_server(server, "history configmaps -n demo -o json").run()?)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let items = page["items"].as_array().context("no items")?.iter();
    Ok(items.map(|item| (text(&item["revision"]), text(&item["object"]["name"]))).collect())
}

#[test]
fn the_history_survives_the_replacement_of_every_server() {
    check(4, |lan| {
        let [a, b, c, d] = [0, 1, 2, 3].map(|index| &lan.hosts[index]);
        let join = |new: &Sandbox, through: &Sandbox| {
            new.join_as_server(through)?.run()?;
            eventually("it copies", TIMEOUT, || new.log().contains("copied the history").then_some(()).context("no"))
        };
        a.start()?;
        create_namespace(a)?;
        write(a, "alone")?;
        kubectl(a, &["delete", "configmap", "alone"])?;
        [b, c].into_iter().try_for_each(|new| join(new, a))?;
        write(a, "together")?;
        let expected = changes(b)?;
        assert_eq!(expected.iter().map(|(_, name)| name).collect::<Vec<_>>(), ["together", "alone", "alone"]);
        assert_mentions(
            &a.kubectl(["create", "--raw", "/corten/v1/history/copies/0", "-f", "/dev/null"]).fail()?,
            &["only servers"],
        );

        a.power_off()?;
        leader(&lan.hosts)?;
        assert_eq!(changes(c)?, expected);
        member(b, &["remove", a.node_name()]).run()?;
        join(d, b)?;
        for old in [b, c] {
            member(d, &["remove", old.node_name()]).run()?;
            eventually("it exits", TIMEOUT, || (!old.is_running()).then_some(()).context("it runs"))?;
            leader(&lan.hosts)?;
        }
        assert_eq!(changes(d)?, expected);
        on_server(d, &format!("undo {} --yes", expected[1].0)).run()?;
        get(d, &["configmap/alone"]).map(drop)
    });
}
