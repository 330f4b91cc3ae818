//! Renewal of a worker's certificates.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_base::{Clock, Timestamp};
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_pki::{Credentials, NodePki, NodeUsage, Pki, PkiOptions, SigningParams, SigningRequest};
use corten_testkit::{Lan, Program, eventually};

use super::{NONE, check, exec, pod, run_pods, start, wait_for_problems};

/// Gives the stopped worker certificates that the cluster's CA issued at `from`.
fn reissue(lan: &Lan, from: Timestamp, lifetime: Duration) -> Result<()> {
    let (copy, worker) = (lan.outside.dir().join("pki"), &lan.hosts[1]);
    Program::new(["cp", "-rT"]).args([&lan.server().data_dir().join("pki"), &copy]).run()?;
    let address: IpAddr = worker.address().parse()?;
    let options = PkiOptions { node_name: "copy".into(), addresses: vec![], service_address: address, names: vec![] };
    let (ca, dir) = (Pki::open(&copy, &options, Clock::system().now())?, worker.data_dir().join("pki"));
    for (usage, purpose) in [(NodeUsage::Client, "client auth"), (NodeUsage::Server(address, None), "server auth")] {
        let SigningRequest { pem, key } = usage.request(worker.node_name())?;
        let usages = ["digital signature".to_owned(), purpose.to_owned()];
        let params = SigningParams { request: pem.as_bytes(), usages: &usages, lifetime, serial: [7; 16], now: from };
        let certificate = ca.sign(&params).map_err(anyhow::Error::msg)?;
        NodePki::load(&dir)?.replace(&dir, usage, Credentials { certificate, key })?;
    }
    Ok(())
}

#[test]
fn certificates_are_renewed_without_a_restart() {
    check(2, |lan| {
        start(lan, &[])?;
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        worker.kill()?;
        let (now, lifetime) = (Clock::system().now(), Duration::from_secs(30));
        reissue(lan, now, lifetime)?;
        worker.resume()?;
        let pid = worker.pid()?;
        eventually("the first certificates have expired", lifetime * 2, || {
            ensure!(Clock::system().since(now) > lifetime + Duration::from_secs(1));
            Ok(())
        })?;
        let pki = NodePki::load(&worker.data_dir().join("pki"))?;
        for usage in [NodeUsage::Client, NodeUsage::Server(worker.address().parse()?, None)] {
            let (_, end) = pki.validity(usage).context("no certificate")?;
            assert!(end > now + Duration::from_secs(300 * 86_400), "{usage:?} ends at {end}");
        }
        run_pods(server, [pod("web", "node-2", "web")])?;
        assert_eq!(exec(server, "web", &["echo", "renewed"])?, "renewed");
        assert_eq!(worker.pid()?, pid);

        // These certificates were issued while the clock was ahead.
        let month = Duration::from_secs(30 * 86_400);
        worker.kill()?;
        reissue(lan, now + month, 12 * month)?;
        worker.resume()?;
        eventually("the serving certificate is valid", TIMEOUT, || exec(server, "web", &["echo", "renewed"]))?;
        wait_for_problems(worker, &[]).map(drop)
    });
}

#[test]
fn expired_or_damaged_certificates_are_replaced_with_a_token() {
    check(2, |lan| {
        lan.start(&[])?;
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        worker.kill()?;
        reissue(lan, Clock::system().now() - Duration::from_secs(7200), Duration::from_secs(600))?;
        let output = worker.resume()?;
        ensure!(output.contains("CertificateRejected") && output.contains("kubectl delete node node-2"), "{output}");
        kubectl(server, &["delete", "node", "node-2"])?;
        worker.corten("down", NONE).run()?;
        ensure!(lan.join(worker)?.starts_with("The worker is ready"));

        worker.kill()?;
        fs::write(worker.data_dir().join("pki/node-client.pem"), "")?;
        let error = worker.corten("up", ["--detach"]).fail()?;
        ensure!(error.contains("node-client.pem") && error.contains("corten join"), "{error}");
        kubectl(server, &["delete", "node", "node-2"])?;
        ensure!(lan.join(worker)?.starts_with("The worker is ready"));
        Ok(())
    });
}

#[test]
fn a_worker_whose_address_changes_gets_a_new_certificate() {
    check(2, |lan| {
        start(lan, &[])?;
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        let [_, remote] = run_pods(server, [pod("a", "node-1", "a"), pod("b", "node-2", "b")])?;
        worker.inside(["ip", "-batch", "-"]).input("addr flush dev eth0\naddr add 172.30.0.77/24 dev eth0\n").run()?;
        eventually("exec reaches the new address", TIMEOUT, || exec(server, "b", &["echo", "moved"]))?;
        eventually("pods reach it", TIMEOUT, || exec(server, "a", &["get", &format!("http://{remote}:8080/")]))
            .map(drop)
    });
}
