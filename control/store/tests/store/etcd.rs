//! The external etcd backend, against real etcd members on loopback.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use corten_store::{
    Compare, Directory, Endpoint, EtcdOptions, Location, Op, OpenError, Options, Outcome, RevisionError, Role, Store,
    StoreError, Txn, offline,
};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{contents, delete, directory, on_disk, options, put, write};
use crate::suite;

const TIMEOUT: Duration = Duration::from_secs(60);
const RECORD: &str = "/registry/corten/cluster";

/// An etcd cluster on a loopback address of its own, so that a restarted member finds its ports free.
struct Etcd {
    address: Ipv4Addr,
    members: Vec<Option<Process>>,
    dir: tempfile::TempDir,
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn tool(name: &str) -> Command {
    let mut command = Command::new(Path::new(&std::env::var_os("CORTEN_ETCD").expect("$CORTEN_ETCD")).join(name));
    command.env("NO_PROXY", "*");
    command
}

impl Etcd {
    async fn start(size: usize) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(2);
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed));
        let members = (0..size).map(|_| None).collect();
        let mut etcd = Self { address, members, dir: tempfile::tempdir().expect("a directory") };
        (0..size).for_each(|index| etcd.start_member(index));
        etcd.wait_until_healthy().await;
        etcd
    }

    fn start_member(&mut self, index: usize) {
        let peer = |index: usize| format!("http://{}:{}", self.address, 23800 + index);
        let peers: Vec<String> = (0..self.members.len()).map(|index| format!("m{index}={}", peer(index))).collect();
        let mut command = tool("etcd");
        command.args(["--name", &format!("m{index}"), "--initial-cluster", &peers.join(","), "--data-dir"]);
        command.arg(self.path(&format!("m{index}"))).stderr(Stdio::null());
        command.args(["--listen-client-urls", &self.url(index), "--advertise-client-urls", &self.url(index)]);
        command.args(["--listen-peer-urls", &peer(index), "--initial-advertise-peer-urls", &peer(index)]);
        self.members[index] = Some(Process(command.spawn().expect("etcd starts")));
    }

    fn signal(&self, index: usize, signal: &str) {
        let pid = self.members[index].as_ref().expect("runs").0.id().to_string();
        assert!(Command::new("sh").args(["-c", r#"kill "$0" "$1""#, signal, &pid]).status().expect("runs").success());
    }

    async fn wait_until_healthy(&self) {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = self.try_ctl(&["endpoint", "health"]).await {
            assert!(Instant::now() < deadline, "{error}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    fn url(&self, index: usize) -> String {
        format!("http://{}:{}", self.address, 23790 + index)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn try_ctl(&self, args: &[&str]) -> Result<String, String> {
        let running = (0..self.members.len()).filter(|index| self.members[*index].is_some());
        let mut command = tool("etcdctl");
        command.args(["--endpoints", &running.map(|index| self.url(index)).collect::<Vec<_>>().join(",")]).args(args);
        let output = tokio::task::spawn_blocking(move || command.output()).await.expect("joins").expect("runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    async fn ctl(&self, args: &[&str]) -> String {
        self.try_ctl(args).await.expect("etcdctl succeeds")
    }

    /// Returns the options of a server. All have the same key file.
    fn options(&self, server: &str) -> EtcdOptions {
        EtcdOptions {
            endpoints: (0..self.members.len()).map(|index| self.url(index).parse().expect("a URL")).collect(),
            tls: None,
            directory: Directory { path: self.path(server), ..directory(self.dir.path()) },
            encrypted_prefix: "/registry/secrets/".into(),
        }
    }

    async fn open(&self, server: &str) -> Store {
        open(self.options(server)).await.expect("opens")
    }

    /// Opens a server that knows only one member.
    async fn open_at(&self, server: &str, member: usize) -> Store {
        let endpoints = vec![self.url(member).parse().expect("a URL")];
        open(EtcdOptions { endpoints, ..self.options(server) }).await.expect("opens")
    }
}

async fn open(etcd: EtcdOptions) -> Result<Store, OpenError> {
    Store::open(options(Location::Etcd(etcd))).await
}

async fn assert_refused(etcd: EtcdOptions, expected: &str) {
    let error = open(etcd).await.err().expect("is refused").to_string();
    assert!(error.contains(expected), "{error}");
}

async fn wait_for_role(store: &Store, matches: impl Fn(&Role) -> bool) {
    let result = timeout(TIMEOUT, async { store.role().wait_for(matches).await.is_ok() }).await;
    assert_eq!(result, Ok(true), "the role is {:?}", *store.role().borrow());
}

fn single(op: Op) -> Txn {
    Txn { compare: vec![], then: vec![op] }
}

#[test]
fn endpoints_are_parsed() {
    let parse = |text: &str| text.parse::<Endpoint>().map(|endpoint| endpoint.to_string());
    assert_eq!(parse("https://etcd.example/").unwrap(), "https://etcd.example:2379");
    assert_eq!(parse("http://10.0.0.5:80").unwrap(), "http://10.0.0.5:80");
    assert_eq!(parse("https://[fd00::1]").unwrap(), "https://[fd00::1]:2379");
    assert_eq!(parse("https://[fd00::1]:1").unwrap(), "https://[fd00::1]:1");
    for text in
        ["", "etcd:2379", "unix://a", "http://", "http://a:0", "http://a:", "http://a/b", "http://u@a", "http://::1"]
    {
        assert!(parse(text).is_err(), "{text}");
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_passes_the_suite_among_foreign_writes() {
    let etcd = Etcd::start(3).await;
    let (a, b) = (etcd.open_at("a", 0).await, etcd.open_at("b", 1).await);
    let mut foreign = 0;
    let disturb = async {
        loop {
            etcd.ctl(&["put", ["/registry", "/registry0", "/other/key"][foreign % 3], "x"]).await;
            foreign += 1;
        }
    };
    tokio::select! {
        () = Box::pin(suite::run(&a, &b)) => {}
        () = disturb => {}
    }
    assert!(foreign > 3, "{foreign}");
    a.read_barrier().await.unwrap();
    assert!(contents(&a).keys().all(|key| key.starts_with("/registry/suite/")), "{:?}", contents(&a));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn no_write_or_event_is_lost_while_members_fail() {
    let mut etcd = Etcd::start(3).await;
    let (a, b) = (etcd.open("a").await, etcd.open("b").await);
    let mut watch = b.watch("/registry/load/".into(), b.revision()).unwrap();
    let (stop, acknowledged) =
        (tokio_util::sync::CancellationToken::new(), tokio::sync::watch::Sender::new(BTreeMap::new()));
    let writers = [(&a, &b), (&b, &a), (&a, &b)].into_iter().enumerate().map(|(writer, (store, other))| {
        let (store, other, stop, acknowledged) = (store.clone(), other.clone(), stop.clone(), acknowledged.clone());
        tokio::spawn(async move {
            for number in (0..20_000).take_while(|_| !stop.is_cancelled()) {
                let key = format!("/registry/load/{writer}-{number}");
                match store.transact(single(put(&key, "x"))).await {
                    Ok(Outcome::Committed { revision, .. }) => {
                        assert!(
                            other.read().await.map_or(true, |state| state.get(key.as_bytes()).is_some()),
                            "stale read"
                        );
                        acknowledged.send_modify(|all| assert_eq!(all.insert(revision, key), None));
                    }
                    Err(StoreError::Unknown(_) | StoreError::NoQuorum) => {}
                    result => panic!("{result:?}"),
                }
                sleep(Duration::from_millis(5)).await;
            }
        })
    });
    let writers: Vec<_> = writers.collect();
    let progress = async || {
        let goal = acknowledged.borrow().len() + 50;
        timeout(TIMEOUT, acknowledged.subscribe().wait_for(|all| all.len() >= goal))
            .await
            .expect("writes resume")
            .map(drop)
    };
    // The servers move from member to member in this order, and one of the members is the leader.
    for index in 0..3 {
        progress().await.unwrap();
        etcd.members[index] = None;
        progress().await.unwrap();
        etcd.start_member(index);
        etcd.wait_until_healthy().await;
    }
    for index in 0..3 {
        etcd.signal(index, "-STOP");
        progress().await.unwrap();
        etcd.signal(index, "-CONT");
        etcd.wait_until_healthy().await;
    }
    stop.cancel();
    futures::future::try_join_all(writers).await.unwrap();

    let (last, mut seen) = (write(&a, put("/registry/load/last", "")).await, Vec::new());
    while seen.last().is_none_or(|(revision, _)| *revision < last) {
        let events = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
        seen.extend(events.iter().map(|event| (event.revision, event.key.clone())));
    }
    let state = etcd.open("c").await.snapshot();
    let mut stored: Vec<_> = state.prefix(b"").map(|(key, entry)| (entry.mod_revision, key.clone())).collect();
    stored.sort();
    assert_eq!(seen, stored, "the watch has every write once and in order");
    assert!(state.prefix(b"").all(|(_, entry)| entry.version == 1), "no write was repeated");
    for (revision, key) in acknowledged.borrow().iter() {
        assert_eq!(state.get(key.as_bytes()).map(|entry| entry.mod_revision), Some(*revision), "{key}");
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_disconnected_server_catches_up_or_lists_again() {
    let mut etcd = Etcd::start(3).await;
    let (a, b) = (etcd.open_at("a", 0).await, etcd.open_at("b", 2).await);
    let mut watch = b.watch("/registry/".into(), b.revision()).unwrap();
    etcd.members[2] = None;
    wait_for_role(&b, |role| *role == Role::Disconnected).await;
    let (read, written) = tokio::join!(b.read_barrier(), b.transact(single(put("/registry/never", ""))));
    assert!(
        matches!((&read, &written), (Err(StoreError::NoQuorum), Err(StoreError::NoQuorum))),
        "{read:?} {written:?}"
    );

    // etcd splits these events into fragments, also within a revision.
    let large = "x".repeat(450_000);
    for round in 0..4 {
        let then = (0..2).map(|index| put(&format!("/registry/large/{round}-{index}"), &large)).collect();
        a.transact(Txn { compare: vec![], then }).await.unwrap();
    }
    etcd.start_member(2);
    for _ in 0..4 {
        assert_eq!(timeout(TIMEOUT, watch.next()).await.unwrap().unwrap().len(), 2);
    }

    etcd.members[2] = None;
    wait_for_role(&b, |role| *role == Role::Disconnected).await;
    etcd.wait_until_healthy().await;
    write(&a, delete("/registry/large/0-0")).await;
    let last = write(&a, put("/registry/new", "x")).await;
    a.compact(last).await.unwrap();
    etcd.start_member(2);
    assert_eq!(timeout(TIMEOUT, watch.next()).await.unwrap().err(), Some(RevisionError::Slow));
    assert!(b.revision() == last && contents(&b) == contents(&a));
    wait_for_role(&b, |role| *role == Role::Client).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_local_store_is_imported_also_after_a_failed_attempt() {
    let etcd = Etcd::start(1).await;
    let local = on_disk(etcd.dir.path()).await;
    let lease = local.grant(Duration::from_secs(600)).await.unwrap();
    let small = (0..1200).map(|index| put(&format!("/registry/small/{index}"), "x"));
    let large = (0..5).map(|index| put(&format!("/registry/large/{index}"), &"x".repeat(700_000)));
    let leased = Op::Put { key: "/registry/secrets/a".into(), value: "password<>".into(), stamp: Some(9), lease };
    let too_large = put("/registry/zz", &"x".repeat(1_600_000));
    local
        .transact(Txn { compare: vec![], then: small.chain(large).chain([leased, too_large]).collect() })
        .await
        .unwrap();
    write(&local, put("/outside", "x")).await;
    let remove = async |local: Store, keys: &[&str]| {
        local.transact(Txn { compare: vec![], then: keys.iter().map(|key| delete(key)).collect() }).await.unwrap();
        local.close().await;
        (local.revision(), contents(&local))
    };
    remove(local, &[]).await;
    assert_refused(etcd.options("store"), "/outside is reserved or outside /registry/").await;
    assert_eq!(etcd.ctl(&["get", "", "--prefix"]).await, "");
    remove(on_disk(etcd.dir.path()).await, &["/outside"]).await;
    assert_refused(etcd.options("store"), "request is too large").await;
    assert_refused(etcd.options("other"), "unfinished import").await;
    assert_ne!(etcd.ctl(&["get", "/registry/small/0"]).await, "");
    let (revision, mut expected) = remove(on_disk(etcd.dir.path()).await, &["/registry/zz", "/registry/small/0"]).await;

    let store = etcd.open("store").await;
    let secret = store.snapshot().get(b"/registry/secrets/a").unwrap().clone();
    expected.insert("/registry/secrets/a".to_owned(), format!("password<{}>", secret.mod_revision));
    assert!(contents(&store) == expected);
    assert!(store.snapshot().prefix(b"").all(|(_, entry)| entry.mod_revision > revision));
    assert!(!offline::exists(&etcd.options("store").directory));
    assert!(!etcd.ctl(&["get", "/registry/secrets/a"]).await.contains("password"));
    for stale in [1, revision] {
        let txn = Txn { compare: vec![Compare::ModRevision("/registry/absent".into(), stale)], then: vec![] };
        std::assert_matches!(store.transact(txn).await, Ok(Outcome::Conflict { .. }));
    }

    // The state after a crash between the end of the import and the removal of the files.
    let mut entries = std::fs::read_dir(etcd.path("store")).unwrap().map(|entry| entry.unwrap().path());
    std::fs::rename(entries.find(|path| path.is_dir()).expect("an archive"), etcd.path("crashed")).unwrap();
    let other = etcd.open("crashed").await;
    assert_eq!((other.revision(), offline::exists(&etcd.options("crashed").directory)), (store.revision(), false));
    Box::pin(suite::run(&store, &other)).await;

    let restored = Directory { path: etcd.path("restored"), ..directory(etcd.dir.path()) };
    offline::restore(&restored, &store.backup().await.unwrap().0, corten_base::Clock::system().now()).unwrap();
    assert_refused(etcd.options("restored"), "both etcd and").await;
    let restored = Store::open(options(Location::Disk(restored))).await.unwrap();
    assert_eq!(restored.lease(lease), Some((Duration::from_secs(600), vec![Bytes::from("/registry/secrets/a")])));
    store.revoke(lease).await.unwrap();
    assert_eq!(store.snapshot().get(b"/registry/secrets/a"), None);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn key_rotation_keeps_concurrent_writes_readable() {
    let etcd = Etcd::start(1).await;
    let (a, b) = (etcd.open("a").await, etcd.open("b").await);
    for index in 0..40 {
        write(&a, put(&format!("/registry/secrets/old-{index}"), "password")).await;
    }
    let before = etcd.ctl(&["get", "/registry/secrets/old-0", "-w", "json"]).await;
    let (stop, mut written) = (tokio_util::sync::CancellationToken::new(), 0);
    let rotate = async {
        for _ in 0..5 {
            a.rotate_key().await.unwrap();
        }
        stop.cancel();
    };
    let writer = async {
        while !stop.is_cancelled() {
            write(&b, put(&format!("/registry/secrets/new-{written}"), "password")).await;
            written += 1;
        }
    };
    tokio::join!(rotate, writer);
    let values = contents(&etcd.open("c").await);
    assert!(written > 0 && values.len() == 40 + written && values.values().all(|value| value == "password"));
    assert!(!etcd.ctl(&["get", "", "--prefix"]).await.contains("password"));

    let revision = serde_json::from_str::<serde_json::Value>(&before).unwrap()["header"]["revision"].to_string();
    let script =
        r#""$0" --endpoints "$1" get "$2" --rev "$3" --print-value-only | head -c -1 | "$0" --endpoints "$1" put "$2""#;
    let mut revert = Command::new("sh");
    revert.args(["-c", script]).arg(tool("etcdctl").get_program()).env("NO_PROXY", "*");
    assert!(revert.args([&etcd.url(0), "/registry/secrets/old-0", &revision]).output().unwrap().status.success());
    assert_refused(etcd.options("d"), "cannot decrypt the value of /registry/secrets/old-0").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn foreign_and_missing_data_are_refused() {
    let etcd = Etcd::start(1).await;
    let with = |directory| EtcdOptions { directory, ..etcd.options("a") };
    assert_refused(with(Directory { must_exist: true, ..etcd.options("a").directory }), "is empty").await;
    etcd.ctl(&["put", "/registry/pods/a", "k8s"]).await;
    assert_refused(etcd.options("a"), "Corten did not write").await;
    etcd.ctl(&["del", "/registry/pods/a"]).await;

    let store = etcd.open("a").await;
    let all = etcd.ctl(&["get", "", "--prefix", "-w", "json"]).await;
    assert_refused(etcd.options("a"), "is in use").await;
    assert_refused(with(directory(&etcd.path("other"))), "corten join --server").await;
    assert!(!etcd.path("other/keys").exists());
    for op in [put("/other", "x"), delete(RECORD)] {
        let result = store.transact(single(op)).await;
        std::assert_matches!(result, Err(StoreError::Refused(_)));
    }
    for bytes in [1_600_000, 3 << 20] {
        let result = store.transact(single(put("/registry/large", &"x".repeat(bytes)))).await;
        std::assert_matches!(result, Err(StoreError::TooLarge(_)));
    }
    assert_eq!(etcd.ctl(&["get", "", "--prefix", "-w", "json"]).await, all);

    etcd.ctl(&["put", "/registry/plain", "as it is"]).await;
    assert_eq!(store.read().await.unwrap().get(b"/registry/plain").unwrap().value, "as it is");
    etcd.ctl(&["del", "--prefix", "/registry/"]).await;
    wait_for_role(&store, |role| matches!(role, Role::Failed(why) if why.contains("deleted from etcd"))).await;
    assert_eq!(contents(&store).len(), 1, "watchers must not see the deletions");
    std::assert_matches!(store.transact(single(put("/registry/a", ""))).await, Err(StoreError::Refused(_)));

    etcd.ctl(&["put", RECORD, r#"{"version":2}"#]).await;
    assert_refused(etcd.options("b"), "format version 2").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_revision_that_goes_backwards_stops_the_store() {
    let mut etcd = Etcd::start(1).await;
    let store = etcd.open("a").await;
    etcd.members[0] = None;
    assert!(Command::new("cp").arg("-r").args([etcd.path("m0"), etcd.path("old")]).status().unwrap().success());
    assert_refused(etcd.options("b"), &format!("{}: Connection refused", etcd.url(0))).await;
    etcd.start_member(0);
    wait_for_role(&store, |role| *role == Role::Client).await;
    write(&store, put("/registry/a", "x")).await;
    etcd.members[0] = None;
    std::fs::remove_dir_all(etcd.path("m0")).unwrap();
    std::fs::rename(etcd.path("old"), etcd.path("m0")).unwrap();
    etcd.start_member(0);
    wait_for_role(&store, |role| matches!(role, Role::Failed(why) if why.contains("went back"))).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_is_compacted_periodically() {
    let etcd = Etcd::start(1).await;
    let options = Options { history: Duration::from_secs(1), ..options(Location::Etcd(etcd.options("a"))) };
    let store = Store::open(options).await.unwrap();
    let old = write(&store, put("/registry/a", "1")).await.to_string();
    write(&store, put("/registry/a", "2")).await;
    let deadline = Instant::now() + TIMEOUT;
    while !etcd.try_ctl(&["get", "/registry/a", "--rev", &old]).await.is_err_and(|error| error.contains("compacted")) {
        assert!(Instant::now() < deadline, "etcd is not compacted");
        sleep(Duration::from_millis(200)).await;
    }
}
