//! Real members on the loopback interface.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use corten_base::Clock;
use corten_pki::{Pki, PkiOptions};
use corten_store::{Directory, Invitation, OpenError, Peer, PeerConfig, Role, Store, StoreError, Txn, offline};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{contents, directory, on_disk, put, write};
use crate::suite;

const TIMEOUT: Duration = Duration::from_secs(30);

struct Server {
    dir: TempDir,
    /// Keeps the port while the member is stopped.
    listener: TcpListener,
    /// The address that the others use, if it is not the listener's.
    proxy: Option<SocketAddr>,
    name: String,
    pki: Arc<Pki>,
    store: Option<Store>,
}

impl Server {
    fn new(name: &str, pki: &Arc<Pki>) -> Self {
        let (dir, listener) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        Self { dir, listener, proxy: None, name: name.to_owned(), pki: Arc::clone(pki), store: None }
    }

    fn address(&self) -> SocketAddr {
        self.proxy.unwrap_or(self.listener.local_addr().unwrap())
    }

    fn config(&self) -> PeerConfig {
        PeerConfig {
            peer: Peer { name: self.name.clone(), address: self.address() },
            listener: self.listener.try_clone().unwrap(),
            server_tls: self.pki.administrators_tls(&[]).unwrap(),
            client_tls: self.pki.kubelet_client_tls().unwrap(),
            server_name: "kubernetes".try_into().unwrap(),
        }
    }

    fn store(&self) -> &Store {
        self.store.as_ref().expect("running")
    }

    async fn start(&mut self) {
        let store = on_disk(self.dir.path()).await;
        store.replicate(self.config()).await.unwrap();
        self.store = Some(store);
    }

    async fn join(&mut self, invitation: Invitation) -> Result<(), OpenError> {
        Store::join(directory(self.dir.path()), self.config(), invitation).await?;
        self.start().await;
        self.wait_for(|role| *role == Role::Follower).await;
        Ok(())
    }

    async fn stop(&mut self) {
        self.store.take().unwrap().close().await;
    }

    /// Stops without handing over the leadership.
    async fn crash(&mut self) {
        drop(self.store.take());
        let lock = std::fs::File::open(self.dir.path().join("store/LOCK")).unwrap();
        corten_base::blocking(move || lock.lock().unwrap()).await.unwrap();
    }

    async fn wait_for(&self, condition: impl Fn(&Role) -> bool) {
        let mut role = self.store().role();
        let reached = tokio::time::timeout(TIMEOUT, role.wait_for(|role| condition(role))).await.is_ok();
        assert!(reached, "{} is {:?}", self.name, *role.borrow());
    }
}

fn pki() -> Arc<Pki> {
    let (node_name, service_address) = ("n".to_owned(), [10, 43, 0, 1].into());
    let options = PkiOptions { node_name, addresses: vec![], service_address, names: vec![] };
    Arc::new(Pki::ephemeral(&options, Clock::system().now()).unwrap())
}

/// Starts a cluster whose first member leads.
async fn cluster(count: usize) -> Vec<Server> {
    let pki = pki();
    let mut servers: Vec<Server> = (0..count).map(|number| Server::new(&format!("n{number}"), &pki)).collect();
    servers[0].start().await;
    for number in 1..count {
        let invitation = servers[0].store().invitation().await.unwrap();
        servers[number].join(invitation).await.unwrap();
    }
    servers
}

async fn leader(servers: &[Server]) -> usize {
    let running = servers.iter().find(|server| server.store.is_some()).unwrap().store();
    running.read_barrier().await.unwrap();
    let id = running.status().leader.unwrap();
    servers.iter().position(|server| server.store.as_ref().is_some_and(|store| store.status().id == id)).unwrap()
}

async fn assert_equal(servers: &[Server]) {
    for server in servers {
        server.store().read_barrier().await.unwrap();
        assert!(contents(server.store()) == contents(servers[0].store()), "{} differs", server.name);
    }
}

#[tokio::test]
async fn two_followers_pass_the_suite() {
    let servers = cluster(3).await;
    suite::run(servers[1].store(), servers[2].store()).await;
    assert_equal(&servers).await;
}

#[tokio::test]
async fn a_standalone_store_grows_without_failing_a_write_or_a_watch() {
    let pki = pki();
    let mut servers = ["a", "b", "c"].map(|name| Server::new(name, &pki));
    let first = on_disk(servers[0].dir.path()).await;
    let mut watch = first.watch("k".into(), 1).unwrap();
    let grow = async {
        first.wait_for_revision(20).await;
        first.replicate(servers[0].config()).await.unwrap();
        servers[0].store = Some(first.clone());
        for server in &mut servers[1..] {
            server.join(first.invitation().await.unwrap()).await.unwrap();
        }
    };
    let load = async {
        for number in 0.. {
            assert_eq!(write(&first, put("k", &number.to_string())).await, number + 2);
            assert_eq!(watch.next().await.unwrap()[0].revision, number + 2);
        }
    };
    tokio::select! {
        () = grow => {}
        () = load => {}
    }
    write(&first, put("last", "")).await;
    assert_equal(&servers).await;
}

#[tokio::test]
async fn writes_in_flight_survive_the_leader_and_are_applied_once() {
    let mut servers = cluster(3).await;
    for round in 0..3 {
        let crashed = leader(&servers).await;
        let follower = servers[(crashed + 1) % 3].store().clone();
        let start = follower.read().await.unwrap().revision();
        let writer = async |id: u32| {
            for number in 0..50 {
                write(&follower, put(&format!("{round}-{id}"), &number.to_string())).await;
            }
        };
        let crash = async {
            follower.wait_for_revision(start + 40).await;
            servers[crashed].crash().await;
        };
        tokio::join!(crash, futures::future::join_all((0..4).map(writer)));
        assert_eq!(follower.revision(), start + 200);
        drop(follower);
        servers[crashed].start().await;
        assert_equal(&servers).await;
    }
}

#[tokio::test]
async fn an_isolated_leader_fails_requests_and_its_uncommitted_tail_is_discarded() {
    let mut servers = cluster(3).await;
    write(servers[0].store(), put("committed", "")).await;
    assert_equal(&servers).await;
    assert_eq!(leader(&servers).await, 0);
    servers[1].crash().await;
    servers[2].crash().await;
    let lost = Txn { compare: vec![], then: vec![put("lost", "")] };
    let (written, read) = tokio::join!(servers[0].store().transact(lost), servers[0].store().read());
    std::assert_matches!((written, read), (Err(StoreError::Unknown(_)), Err(StoreError::NoQuorum)));
    servers[0].wait_for(|role| *role == Role::Disconnected).await;
    servers[0].crash().await;
    // Discards what the leader sent meanwhile.
    for server in &mut servers[1..] {
        server.listener.set_nonblocking(true).unwrap();
        while server.listener.accept().is_ok() {}
        server.start().await;
    }
    write(servers[1].store(), put("later", "")).await;
    for _ in 0..2 {
        servers[0].start().await;
        assert_equal(&servers).await;
        assert_eq!(contents(servers[0].store()).into_keys().collect::<Vec<_>>(), ["committed", "later"]);
        servers[0].crash().await;
    }
}

#[tokio::test]
async fn a_member_that_is_far_behind_receives_a_snapshot_and_its_watches_fail() {
    let mut servers = cluster(3).await;
    servers[2].stop().await;
    let value = "x".repeat(1 << 20);
    for number in 0..150 {
        write(servers[0].store(), put(&format!("k{}", number % 3), &value)).await;
    }
    // Old entries are purged within two ticks.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let store = on_disk(servers[2].dir.path()).await;
    let mut watch = store.watch("k".into(), store.revision()).unwrap();
    store.replicate(servers[2].config()).await.unwrap();
    servers[2].store = Some(store);
    let caught_up = servers[0].store().revision();
    // The leader may have had a request in flight.
    while let Ok(events) = watch.next().await {
        assert!(events[0].revision < caught_up, "the member caught up from the log");
    }
    write(servers[2].store(), put("after", "")).await;
    servers[2].crash().await;
    servers[2].start().await;
    assert_equal(&servers).await;
}

/// Forwards connections to `target`, and limits each to about 2 MiB/s in that direction.
async fn slow_proxy(target: SocketAddr) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let forward = move |mut client: TcpStream| async move {
        let mut server = TcpStream::connect(target).await?;
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
        let throttled = async {
            let mut bytes = vec![0; 64 << 10];
            while let count @ 1.. = from_client.read(&mut bytes).await? {
                to_server.write_all(&bytes[..count]).await?;
                tokio::time::sleep(Duration::from_micros(count as u64 / 2)).await;
            }
            Ok(())
        };
        tokio::select! {
            result = throttled => result,
            result = tokio::io::copy(&mut from_server, &mut to_client) => result.map(drop),
        }
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client));
        }
    });
    address
}

#[tokio::test]
async fn a_follower_that_stays_slow_does_not_stop_writes() {
    let mut servers = cluster(2).await;
    let mut slow = Server::new("slow", &servers[0].pki);
    slow.proxy = Some(slow_proxy(slow.address()).await);
    slow.join(servers[0].store().invitation().await.unwrap()).await.unwrap();
    let value = "x".repeat(1 << 20);
    for _ in 0..200 {
        write(servers[0].store(), put("k", &value)).await;
    }
    let last = write(servers[0].store(), put("last", "")).await;
    tokio::time::timeout(2 * TIMEOUT, slow.store().wait_for_revision(last)).await.expect("it catches up");
    servers.push(slow);
    assert_equal(&servers).await;
}

#[tokio::test]
async fn a_stopping_leader_hands_over() {
    let mut servers = cluster(3).await;
    let (stopped, term) = (leader(&servers).await, servers[0].store().status().term);
    servers[stopped].stop().await;
    let statuses = servers.iter().filter_map(|server| Some(server.store.as_ref()?.status()));
    assert!(statuses.into_iter().any(|status| status.leader == Some(status.id) && status.term > term));
}

#[tokio::test]
async fn a_lease_outlives_its_leader_and_then_expires() {
    let mut servers = cluster(3).await;
    let lease = servers[1].store().grant(Duration::from_secs(3)).await.unwrap();
    for _ in 0..8 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(servers[1].store().keep_alive(lease).await.unwrap().is_some());
    }
    let crashed = leader(&servers).await;
    servers[crashed].crash().await;
    let store = servers[(crashed + 1) % 3].store();
    assert!(store.time_to_live(lease).await.unwrap().is_some());
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !store.leases().is_empty() {
        assert!(tokio::time::Instant::now() < deadline, "the lease does not expire");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn members_are_removed_only_while_a_quorum_remains() {
    let mut servers = cluster(3).await;
    let ids: Vec<u64> = servers.iter().map(|server| server.store().status().id).collect();
    servers[2].stop().await;
    let refused = servers[1].store().remove_member(ids[1]).await.unwrap_err().to_string();
    assert!(refused.contains("would lose its quorum") && refused.ends_with("remove n2"), "{refused}");
    servers[1].store().remove_member(ids[2]).await.unwrap();
    servers[2].start().await;
    let is_removed = |role: &Role| matches!(role, Role::Failed(why) if why.contains("was removed"));
    servers[2].wait_for(is_removed).await;
    let leading = leader(&servers[..2]).await;
    let last = 1 - leading;
    servers[last].store().remove_member(ids[leading]).await.unwrap();
    servers[leading].wait_for(is_removed).await;
    write(servers[last].store(), put("alone", "")).await;
    assert!(servers[last].store().remove_member(ids[last]).await.unwrap_err().to_string().contains("only"));
    servers[last].stop().await;
    let alone = on_disk(servers[last].dir.path()).await;
    assert!(!alone.is_shared() && contents(&alone).contains_key("alone"));
}

#[tokio::test]
async fn wiped_and_foreign_members_are_refused() {
    let (servers, other) = (cluster(2).await, cluster(1).await);
    let invitation = servers[0].store().invitation().await.unwrap();
    let error = Server::new("n1", &servers[0].pki).join(invitation.clone()).await.unwrap_err().to_string();
    assert!(error.contains("corten member remove n1"), "{error}");
    let foreign = Invitation { cluster: 1, ..invitation.clone() };
    let error = Server::new("new", &servers[0].pki).join(foreign).await.unwrap_err().to_string();
    assert!(error.contains("another cluster's data"), "{error}");
    let error = Server::new("new", &other[0].pki).join(invitation).await.unwrap_err().to_string();
    assert!(error.contains("certificate"), "{error}");
    assert_eq!(servers[0].store().members().await.len(), 2);
}

#[tokio::test]
async fn a_member_moves_to_a_new_address_and_rotates_its_key() {
    let mut servers = cluster(3).await;
    servers[2].stop().await;
    servers[2].listener = TcpListener::bind("127.0.0.1:0").unwrap();
    servers[2].start().await;
    write(servers[2].store(), put("moved", "")).await;
    // The new address is committed in the background, and the first server need not be the leader.
    let is_recorded = async {
        while servers[0].store().members().await[2].peer.address != servers[2].address() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, is_recorded).await.expect("the new address is recorded");
    servers[2].store().rotate_key().await.unwrap();
    servers[2].crash().await;
    servers[2].start().await;
    assert_equal(&servers).await;
}

#[tokio::test]
async fn a_member_that_is_needed_for_the_quorum_can_move() {
    let mut servers = cluster(2).await;
    servers[1].crash().await;
    // Gives the other member the longer log, so that only it can be elected.
    let unconfirmed = servers[0].store().transact(Txn { compare: vec![], then: vec![put("pending", "")] });
    assert!(tokio::time::timeout(Duration::from_millis(200), unconfirmed).await.is_err());
    servers[0].crash().await;
    servers[1].listener = TcpListener::bind("127.0.0.1:0").unwrap();
    servers[0].start().await;
    servers[1].start().await;
    servers[0].wait_for(|role| *role == Role::Leader).await;
    write(servers[1].store(), put("moved", "")).await;
}

/// Waits until every member has recorded the addresses of all.
async fn wait_for_addresses(servers: &[Server]) {
    let expected: BTreeMap<_, _> = servers.iter().map(|server| (server.name.clone(), server.address())).collect();
    let are_recorded = async {
        for server in servers {
            while expected != server.store().peers().await.into_iter().map(|peer| (peer.name, peer.address)).collect() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, are_recorded).await.expect("the new addresses are recorded");
}

#[tokio::test]
async fn members_that_all_moved_find_each_other_through_one_that_cannot_lead() {
    let mut servers = cluster(5).await;
    servers[4].crash().await;
    write(servers[0].store(), put("missed by the seed", "")).await;
    assert_equal(&servers[..4]).await;
    for server in &mut servers {
        server.crash().await;
        server.listener = TcpListener::bind("127.0.0.1:0").unwrap();
    }
    for server in &servers[..4] {
        offline::set_seeds(&directory(server.dir.path()), vec![servers[4].address()]).unwrap();
    }
    for server in &mut servers {
        server.start().await;
    }
    wait_for_addresses(&servers).await;
    assert_equal(&servers).await;
}

#[tokio::test]
async fn two_members_swap_their_addresses() {
    let mut servers = cluster(3).await;
    let [_, second, third] = &mut servers[..] else { unreachable!() };
    tokio::join!(second.stop(), third.stop());
    std::mem::swap(&mut second.listener, &mut third.listener);
    tokio::join!(second.start(), third.start());
    wait_for_addresses(&servers).await;
    assert_equal(&servers).await;
}

#[tokio::test]
async fn a_member_with_an_old_copy_of_its_disk_is_refilled_by_the_same_leader() {
    let mut servers = cluster(3).await;
    servers[2].stop().await;
    let copy = tempfile::tempdir().unwrap();
    assert!(Command::new("cp").arg("-aT").args([servers[2].dir.path(), copy.path()]).status().unwrap().success());
    servers[2].start().await;
    write(servers[2].store(), put("acknowledged", "")).await;
    servers[2].stop().await;
    servers[2].dir = copy;
    servers[2].start().await;
    assert_equal(&servers).await;
    // It counts for the quorum again.
    servers[0].crash().await;
    write(servers[2].store(), put("later", "")).await;
    assert_eq!(contents(servers[2].store()).into_keys().collect::<Vec<_>>(), ["acknowledged", "later"]);
}

#[tokio::test]
async fn a_new_member_has_two_usable_checkpoints() {
    let mut servers = cluster(2).await;
    let value = "x".repeat(1 << 20);
    for _ in 0..20 {
        write(servers[1].store(), put("k", &value)).await;
    }
    servers[1].stop().await;
    let report = offline::verify(&directory(servers[1].dir.path())).unwrap();
    assert_eq!((report.damage, report.redundant), (None, vec![]));
}

#[tokio::test]
async fn damage_that_hides_the_other_members_is_not_repaired_into_a_second_cluster() {
    let mut servers = cluster(3).await;
    servers[0].stop().await;
    let segment = servers[0].dir.path().join("store/log-0000000000000001.wal");
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[20] ^= 1;
    std::fs::write(segment, bytes).unwrap();
    let error = offline::repair(&directory(servers[0].dir.path()), Clock::system().now()).unwrap_err().to_string();
    assert!(error.contains("corten join --server"), "{error}");
}

#[tokio::test]
async fn one_survivor_recovers_alone_and_grows_again() {
    let mut servers = cluster(3).await;
    let revision = write(servers[1].store(), put("kept", "")).await;
    for server in &mut servers {
        server.crash().await;
    }
    let (_, recovered) = offline::recover(&directory(servers[1].dir.path()), Clock::system().now()).unwrap();
    assert!(recovered.revision > revision + 1_000_000);
    servers[1].start().await;
    let former = directory(servers[0].dir.path());
    let before = offline::verify(&former).unwrap();
    let path = offline::set_aside(&former, Clock::system().now()).unwrap().unwrap();
    let invitation = servers[1].store().invitation().await.unwrap();
    servers[0].join(invitation).await.unwrap();
    assert_equal(&servers[..2]).await;
    assert!(contents(servers[0].store()).contains_key("kept"));
    assert_eq!((before.epoch, servers[0].store().epoch()), (0, Some(recovered.revision)));
    assert_eq!(offline::verify(&Directory { path, ..former }).unwrap(), before);
}

#[tokio::test]
async fn the_leader_may_fail_as_soon_as_the_third_member_has_joined() {
    for _ in 0..3 {
        let mut servers = cluster(3).await;
        servers[2].crash().await;
        servers[0].crash().await;
        servers[2].start().await;
        write(servers[2].store(), put("without the first", "")).await;
    }
}
