//! `corten up --etcd-listen`, compared with etcd through etcdctl.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_base::Clock;
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::manual::Page;
use corten_e2e::servers;
use corten_pki::{Pki, PkiOptions};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::Value;

const REFERENCE: &str = "http://127.0.0.1:12379";
const CORTEN: &str = "https://127.0.0.1:2379";

/// One command a line. `@N` is the revision of the Nth line marked with `!`, and `LEASE` the latest granted lease.
/// Text after ` < ` is the standard input, with `|` for a line break. A watch ends at the text after ` until `.
const SCRIPT: &str = r#"
!put /t/a 1
!put /t/b 3
!put /t/c 2
!put /t/a 4 --prev-kv
!put /t/d 0
get /t/a
get /t/none
get /t/a /t/c
get /t/c /t/a
get /t/ --prefix -w json
get /t/ --prefix --limit 2 -w json
get /t/ --prefix --keys-only
get /t/ --prefix --print-value-only
get /t/ --prefix --count-only -w fields
get /t/c --from-key
get /t/ --prefix --consistency s
get /t/ --prefix --order DESCEND --limit 3
get /t/ --prefix --sort-by VALUE
get /t/ --prefix --sort-by MODIFY --order DESCEND --limit 2 -w json
get /t/ --prefix --sort-by CREATE --order DESCEND
get /t/ --prefix --sort-by VERSION --order ASCEND
get /t/ --prefix --rev @2 -w json
get /t/a --rev 9000000000000000000
!put /t/a --ignore-value
put /t/none --ignore-value
put /t/none x --ignore-lease
put /t/a x --lease 1234
put '' x
!del /t/d --prev-kv
del /t/none
!txn < value("/t/a") = "4"|mod("/t/b") > "0"||put /t/e 5|get /t/e|del /t/c||get /t/a||
txn < version("/t/a") < "2"||put /t/f 6||get /t/ --prefix||
txn < create("/t/none") = "0"|value("/t/none") != "x"||put /t/f 6||put /t/g 7||
txn < |put /t/f 1|put /t/f 2|||
txn < |put /t/f 1|del /t/ --prefix|||
txn < |put /t/f 1|get /t/a --rev 9000000000000000000|||
get /t/ --prefix -w json
lease grant 600
put /t/leased x --lease LEASE
!put /t/leased y --ignore-lease
lease timetolive LEASE --keys -w json
lease keep-alive LEASE --once
lease list
lease revoke LEASE
get /t/leased
lease revoke LEASE
lease timetolive LEASE
lease keep-alive LEASE --once
lease grant 9000000001
lease grant 1
!put /t/short x --lease LEASE
watch /t/short --rev @10 until DELETE
!put /t/a last
watch /t/ --prefix --rev @1 --prev-kv until last
watch /t/a --rev @4 until last
watch /t/a /t/c --rev @2 until last
watch /t/c /t/a
compaction @4
compaction @4
compaction @3
compaction 9000000000000000000
get /t/a --rev @3
get /t/a --rev @4
watch /t/a --rev @3
watch /t/a --rev @4 until last
lock /t/lock echo locked
elect /t/election candidate until candidate
del /t/a /t/f
alarm list
"#;

/// etcdctl, and the names that make its output the same for both servers.
struct Session<'a> {
    sandbox: &'a Sandbox,
    argv: Vec<String>,
    revisions: Vec<u64>,
    lease: String,
}

impl<'a> Session<'a> {
    fn new(sandbox: &'a Sandbox, tools: &Path, endpoint: &str, identity: Option<&Path>) -> Self {
        let mut argv = vec![tools.join("etcdctl").display().to_string(), format!("--endpoints={endpoint}")];
        if endpoint.starts_with("https") {
            argv.push(format!("--cacert={}", sandbox.data_dir().join("pki/ca.crt").display()));
        }
        if let Some(identity) = identity.map(Path::display) {
            argv.extend([format!("--cert={identity}.crt"), format!("--key={identity}.key")]);
        }
        Self { sandbox, argv, revisions: Vec::new(), lease: "LEASE".to_owned() }
    }

    fn etcdctl(&self, command: &str) -> Program {
        let word = |word: &str| match word.strip_prefix('@') {
            Some(number) => self.revisions[number.parse::<usize>().expect("a number") - 1].to_string(),
            None => word.replace("LEASE", &self.lease).replace("''", ""),
        };
        self.sandbox.inside(&self.argv).args(command.split(' ').map(word)).env("NO_PROXY", "*")
    }

    /// Runs a line of the script, and returns its normalized output.
    fn run(&mut self, line: &str) -> Result<String> {
        if let Some((command, last)) = line.split_once(" until ") {
            let file = self.sandbox.dir().join("etcdctl.out");
            let _running = self.sandbox.in_background(&self.etcdctl(command), &file)?;
            return eventually(line, TIMEOUT, || {
                let text = fs::read_to_string(&file)?;
                let (before, _) = text.split_once(last).with_context(|| format!("so far: {text}"))?;
                // The key of a candidate ends in a lease ID.
                Ok(before.split("/t/election/").next().unwrap_or_default().to_owned())
            });
        }
        let (command, input) = line.split_once(" < ").unwrap_or((line, ""));
        let write = command.strip_prefix('!').map(|command| format!("{command} -w json"));
        let output = self.etcdctl(write.as_deref().unwrap_or(command)).input(input.replace('|', "\n")).output()?;
        if command.starts_with("lease grant") && output.code == 0 {
            self.lease = output.stdout.split(' ').nth(1).context("no lease ID")?.to_owned();
        }
        let stdout = match serde_json::from_str::<Value>(&output.stdout) {
            Ok(mut json) => {
                self.revisions.extend(write.and(json["header"]["revision"].as_u64()));
                self.normalize(&mut json);
                json.to_string()
            }
            // The cluster has leases of its own.
            Err(_) if command == "lease list" => format!("listed: {}", output.stdout.contains(&self.lease)),
            Err(_) if command.ends_with("fields") => output.stdout.split("\"More\"").skip(1).collect(),
            Err(_) if command.starts_with("compaction") => output.stdout.replace(|c: char| c.is_ascii_digit(), ""),
            Err(_) => output.stdout.replace(&self.lease, "LEASE"),
        };
        let errors: Vec<&str> = output.stderr.lines().filter(|line| !line.starts_with('{')).collect();
        Ok(format!("exit {}\n{stdout}{}", output.code, errors.join("\n")))
    }

    fn normalize(&self, json: &mut Value) {
        match json {
            Value::Array(items) => items.iter_mut().for_each(|item| self.normalize(item)),
            Value::Object(fields) => {
                fields.retain(|name, _| {
                    !["header", "cluster_id", "member_id", "revision", "raft_term"].contains(&&**name)
                });
                for (name, value) in fields {
                    match name.as_str() {
                        "create_revision" | "mod_revision" => {
                            *value = self.revisions.iter().position(|revision| value == revision).into();
                        }
                        "id" | "lease" => {
                            *value = (format!("{:016x}", value.as_u64().expect("a number")) == self.lease).into();
                        }
                        "ttl" => *value = (570..=600).contains(&value.as_i64().expect("a number")).into(),
                        _ => self.normalize(value),
                    }
                }
            }
            _ => {}
        }
    }
}

fn admin(sandbox: &Sandbox) -> PathBuf {
    sandbox.data_dir().join("pki/admin")
}

mod smoke {
    use super::*;

    #[test]
    fn etcdctl_prints_the_same_as_with_etcd() -> Result<()> {
        let (Some(sandbox), Some(tools)) = (Sandbox::new(), Sandbox::tool("CORTEN_ETCD")) else { return Ok(()) };
        let etcd = sandbox.inside([tools.join("etcd")]).args(["--data-dir".into(), sandbox.dir().join("etcd")]);
        let etcd = etcd.args(["--listen-client-urls", REFERENCE, "--advertise-client-urls", REFERENCE]);
        let _etcd = sandbox.in_background(&etcd, &sandbox.dir().join("etcd.log"))?;
        sandbox.up().args(["--detach", "--etcd-listen", "127.0.0.1:2379"]).run()?;
        let mut reference = Session::new(&sandbox, &tools, REFERENCE, None);
        let mut corten = Session::new(&sandbox, &tools, CORTEN, Some(&admin(&sandbox)));
        eventually("etcd is healthy", TIMEOUT, || reference.etcdctl("endpoint health").run())?;

        let mut differences = Vec::new();
        for line in SCRIPT.trim().lines() {
            let (expected, found) = (reference.run(line)?, corten.run(line)?);
            println!("$ {line}\n{expected}");
            differences.extend((expected != found).then(|| format!("$ {line}\netcd: {expected}\ncorten: {found}")));
        }
        ensure!(differences.is_empty(), "{}", differences.join("\n\n"));
        assert_eq!(corten.revisions.len(), 11);

        let json = |command| Ok::<Value, anyhow::Error>(serde_json::from_str(&corten.etcdctl(command).run()?)?);
        let (members, status) = (json("member list -w json")?, &json("endpoint status -w json")?[0]["Status"]);
        assert_eq!(members["members"].as_array().map(Vec::len), Some(1));
        let member = &members["members"][0];
        assert_eq!((&member["name"], &member["clientURLs"][0]), (&sandbox.node_name().into(), &CORTEN.into()));
        assert_eq!([&status["leader"], &status["header"]["member_id"]], [&member["ID"]; 2]);
        assert!(status["dbSize"].as_u64() > Some(0), "{status}");
        assert_eq!(json("endpoint health --cluster -w json")?[0]["health"], true);
        Ok(())
    }
}

#[test]
fn the_api_is_off_by_default_and_only_for_administrators() -> Result<()> {
    let (Some(sandbox), Some(tools)) = (Sandbox::new(), Sandbox::tool("CORTEN_ETCD")) else { return Ok(()) };
    sandbox.start()?;
    let refusal = sandbox.enter(|| Ok(std::net::TcpStream::connect("127.0.0.1:2379").err()))?;
    assert_eq!(refusal.map(|error| error.kind()), Some(std::io::ErrorKind::ConnectionRefused));
    sandbox.terminate()?;

    let mut page = Page::load("operations/etcd.md")?;
    page.replace("/var/lib/corten", &sandbox.data_dir().display().to_string());
    let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", tools.display());
    let keys = page.program(&sandbox, "--etcd-listen")?.env("PATH", path).run()?;
    assert!(keys.contains("/registry/namespaces/kube-system"), "{keys}");

    // A copy, because opening it renews the serving certificates for these options.
    let (copy, node, now) = (sandbox.dir().join("pki"), sandbox.dir().join("node"), Clock::system().now());
    Program::new(["cp", "-r"]).args([&sandbox.data_dir().join("pki"), &copy]).run()?;
    let options =
        PkiOptions { node_name: "a".into(), addresses: vec![], service_address: [10, 0, 0, 1].into(), names: vec![] };
    let credentials = Pki::open(&copy, &options, now)?.issue_client("system:node:a", Some("system:nodes"), now)?;
    fs::write(node.with_extension("crt"), credentials.certificate)?;
    fs::write(node.with_extension("key"), credentials.key)?;
    for identity in [None, Some(&*node)] {
        let output =
            Session::new(&sandbox, &tools, CORTEN, identity).etcdctl("put /t/a 1 --command-timeout 2s").fail()?;
        assert!(
            output.contains("tls: ") || output.contains("connection reset") || output.contains("broken pipe"),
            "{output}"
        );
    }
    assert_eq!(Session::new(&sandbox, &tools, CORTEN, Some(&admin(&sandbox))).etcdctl("get /t/a").run()?, "");
    Ok(())
}

#[test]
fn every_server_of_a_cluster_serves_the_api() -> Result<()> {
    let (Some(lan), Some(tools)) = (Lan::new(3), Sandbox::tool("CORTEN_ETCD")) else { return Ok(()) };
    let listen = ["--etcd-listen", "127.0.0.1:2379"];
    lan.start_servers(1, &listen)?;
    for host in &lan.hosts[1..] {
        host.join_as_server(lan.server())?.args(listen).run()?;
    }
    let leader = servers::leader(&lan.hosts)?;
    let hosts = [0, 1, 2].map(|offset| &lan.hosts[(leader + offset) % 3]);
    let [first, mut second, mut third] = hosts.map(|host| Session::new(host, &tools, CORTEN, Some(&admin(host))));
    let members = second.etcdctl("member list").run()?;
    assert_eq!([members.lines().count(), members.matches(":6444").count(), members.matches(CORTEN).count()], [3, 3, 1]);

    second.run("lease grant 600")?;
    second.run("!put /t/a 1 --lease LEASE")?;
    (third.lease, third.revisions) = (second.lease.clone(), second.revisions.clone());
    assert_eq!(first.etcdctl("get /t/a").run()?, "/t/a\n1\n");
    assert!(third.etcdctl("lease keep-alive LEASE --once").run()?.contains("TTL(600)"));

    hosts[0].kill()?;
    eventually("there is a new leader", TIMEOUT, || second.etcdctl("endpoint health").run())?;
    third.etcdctl("lease revoke LEASE").run()?;
    assert_eq!(third.run("watch /t/a --rev @1 until DELETE")?, "PUT\n/t/a\n1\n");

    hosts[1].kill()?;
    let error = third.etcdctl("get /t/a --command-timeout 8s").fail()?;
    assert!(error.contains("etcdserver: request timed out"), "{error}");
    assert_eq!(third.etcdctl("get /t/a --rev @1 --consistency s").run()?, "/t/a\n1\n");
    Ok(())
}
