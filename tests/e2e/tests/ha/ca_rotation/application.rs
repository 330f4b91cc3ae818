//! Three servers and a worker under load.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_e2e::application::{Application, DATABASE_HOST};
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::failover::{Load, Target};
use corten_e2e::servers::leader;
use corten_testkit::{Lan, eventually};

use super::{accepts, bearer, certificate, copy_pki, curl, follows, mentions, rotate};

#[test]
fn no_request_fails_and_all_old_credentials_end() {
    Application::check(1, |application| {
        let lan = &application.lan;
        lan.join(&lan.hosts[3])?;
        let containers = || kubectl(lan.server(), &["get", "pods", "-A", "-ojsonpath={..containerID}"]);
        let before = containers()?;
        let targets = [0, 1, 2].map(|index| Target {
            address: lan.hosts[index].address().parse().unwrap(),
            host: DATABASE_HOST,
            path: format!("/cgi-bin/rows/db-{index}"),
            interval: Duration::from_millis(200),
            timeout: Duration::from_secs(5),
        });
        Load::during(&lan.outside, targets, |loads| {
            let start = Instant::now();
            rotate_with_open_watches(lan)?;
            let duration = start.elapsed();
            let end = Instant::now();
            loads.iter().try_for_each(|load| load.recovery(end, TIMEOUT).map(drop))?;
            let requests: Vec<_> = loads.iter().flat_map(|load| load.since(start)).collect();
            // The application reports a database error with status 200.
            let failed = requests.iter().filter(|request| request.outcome.as_deref() != Ok("1"));
            let failed: Vec<_> = failed.map(|request| (request.started - start, &request.outcome)).collect();
            eprintln!("rotated in {duration:.1?}; {} of {} requests failed", failed.len(), requests.len());
            ensure!(failed.is_empty(), "{failed:?}");
            Ok(())
        })?;
        assert_eq!(containers()?, before);
        leader(&lan.hosts[..3])?;
        // The worker pulls from the cluster's registry with its new certificate.
        let placement = r#"--overrides={"spec":{"nodeName":"node-4"}}"#;
        kubectl(
            lan.server(),
            &["run", "new", "--image=localhost:6443/demo/web:1", placement, "--command", "sleep", "600"],
        )?;
        kubectl(lan.server(), &["wait", "--for=condition=Ready", "pod/new"])?;
        application.log_in_to_registry()?;
        application.verify("a rotation")
    });
}

fn rotate_with_open_watches(lan: &Lan) -> Result<()> {
    let servers = &lan.hosts[..3];
    let old_pki = copy_pki(&servers[2])?;
    let peer = certificate(&old_pki, "apiserver-kubelet-client");
    let node = vec!["--cert".to_owned(), copy_pki(&lan.hosts[3])?.join("node-client.pem").display().to_string()];
    let token = bearer(&kubectl(lan.server(), &["create", "token", "ci"])?);
    let credentials = [certificate(&old_pki, "admin"), peer.clone(), node, token];

    rotate(&servers[0], "--yes --until renew").run()?;
    let mut watches = Vec::new();
    for server in servers {
        for (index, credential) in credentials.iter().enumerate() {
            let output = server.dir().join(format!("watch-{index}"));
            let watch = curl(server, "6443/api/v1/namespaces/demo/services?watch=1", credential);
            watches.push(server.in_background(&watch, &output)?);
            eventually("the watch is open", TIMEOUT, || mentions(&fs::read_to_string(&output)?, &["ADDED"]))?;
        }
    }
    lan.hosts.iter().try_for_each(|host| curl(host, "10250/healthz", &peer).run().map(drop))?;
    ensure!(watches.iter().all(|watch| watch.is_running().unwrap()));

    mentions(&rotate(&servers[1], "--force").run()?, &["Leaving behind", "system:serviceaccount:demo:ci"])?;
    watches.into_iter().try_for_each(|watch| watch.wait(Duration::from_secs(1)).map(drop))?;
    for server in servers {
        for credential in &credentials {
            ensure!(!accepts(server, credential)?, "{} accepts {credential:?}", server.node_name());
        }
    }
    // With TLS 1.2, the refusal arrives during the handshake.
    let ports = servers.iter().map(|server| (server, "6444")).chain(lan.hosts.iter().map(|host| (host, "10250")));
    for (host, port) in ports {
        mentions(&curl(host, port, &peer).args(["--tls-max", "1.2"]).fail()?, &["unknown ca"])?;
    }
    lan.hosts.iter().try_for_each(|host| follows(host, lan.server()))
}
