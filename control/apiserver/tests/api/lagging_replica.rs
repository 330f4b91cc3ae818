//! An API server on a real Raft follower whose entries arrive late.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_base::Clock;
use corten_pki::Pki;
use corten_store::{Directory, Location, Options, Peer, PeerConfig, Role, Store};
use http::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::common::{Api, NoNodes, new_pki};

const LAG: Duration = Duration::from_millis(300);
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Forwards connections to `target`, and delays what they send to it.
async fn delaying_proxy(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let forward = move |client: TcpStream| async move {
        let ((mut from_client, mut to_client), server) = (client.into_split(), TcpStream::connect(target).await?);
        let (mut from_server, mut to_server) = server.into_split();
        let (queue, mut delayed) = tokio::sync::mpsc::channel::<(Instant, Vec<u8>)>(1024);
        let read = async {
            let mut bytes = Vec::with_capacity(1 << 16);
            while let Ok(1..) = from_client.read_buf(&mut bytes).await {
                queue.send((Instant::now() + LAG, bytes.split_off(0))).await.unwrap();
            }
        };
        let write = async {
            while let Some((due, bytes)) = delayed.recv().await {
                tokio::time::sleep_until(due).await;
                to_server.write_all(&bytes).await?;
            }
            Ok(())
        };
        tokio::select! {
            () = read => Ok(()),
            result = write => result,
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

/// Returns the API servers of the leader and of the lagging one of two followers, and what keeps the cluster alive.
async fn cluster() -> (Api, Api, impl Sized) {
    let (dir, pki) = (tempfile::tempdir().unwrap(), new_pki());
    let mut stores: Vec<Store> = Vec::new();
    for name in ["leader", "follower", "lagging"] {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let direct = listener.local_addr().unwrap();
        let address = if name == "lagging" { delaying_proxy(direct).await } else { direct };
        let config = |pki: &Pki| PeerConfig {
            peer: Peer { name: name.to_owned(), address },
            listener: listener.try_clone().unwrap(),
            server_tls: pki.administrators_tls(&[]).unwrap(),
            client_tls: pki.kubelet_client_tls().unwrap(),
            server_name: "kubernetes".try_into().unwrap(),
        };
        let path = dir.path().join(name);
        let directory = Directory { key_file: path.with_extension("keys"), path, must_exist: false };
        if let Some(leader) = stores.first() {
            Store::join(directory.clone(), config(&pki), leader.invitation().await.unwrap()).await.unwrap();
        }
        let (location, history) = (Location::Disk(directory), Duration::from_secs(3600));
        let store = Store::open(Options { location, history, history_bytes: 16 << 20, clock: Clock::system() }).await;
        let store = store.unwrap();
        store.replicate(config(&pki)).await.unwrap();
        store.role().wait_for(|role| matches!(role, Role::Leader | Role::Follower)).await.unwrap();
        stores.push(store);
    }
    let api = |store: &Store| Api::with(Some((store.clone(), Arc::clone(&pki))), NoNodes);
    (api(&stores[0]).await, api(&stores[2]).await, (stores, dir))
}

fn map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"key": value}})
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_on_a_lagging_follower_see_all_acknowledged_writes() {
    let (leader, lagging, _cluster) = cluster().await;
    let create = async |name: &str| assert_eq!(leader.post(MAPS, &map(name, "old")).await.0, 201);
    let put = async |api: &Api, value: &str| {
        api.send(Method::PUT, &format!("{MAPS}/a"), "application/json", map("a", value).to_string()).await
    };

    let mut stale_reads = 0;
    for name in ["a", "b", "c"] {
        create(name).await;
        stale_reads += usize::from(lagging.get(&format!("{MAPS}/{name}?resourceVersion=0")).await.0 == 404);
        assert_eq!(lagging.get(&format!("{MAPS}/{name}")).await.0, 200, "no false 404");
    }
    assert!(stale_reads > 0, "the follower lags, and only the barrier hides that");

    assert_eq!(put(&leader, "new").await.0, 200);
    assert_eq!(put(&lagging, "old").await.0, 200);
    assert_eq!(leader.get(&format!("{MAPS}/a")).await.1["data"]["key"], "old", "a real write is no no-op");

    create("deleted").await;
    assert_eq!(lagging.delete(&format!("{MAPS}/deleted")).await.0, 200);
    assert_eq!(leader.get(&format!("{MAPS}/deleted")).await.0, 404);

    create("listed").await;
    let token = leader.get(&format!("{MAPS}?limit=3")).await.1["metadata"]["continue"].clone();
    let (code, rest) = lagging.get(&format!("{MAPS}?limit=3&continue={}", token.as_str().unwrap())).await;
    assert_eq!((code, &rest["items"][0]["metadata"]["name"]), (200, &json!("listed")));

    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "new"}});
    assert_eq!(leader.post("/api/v1/namespaces", &namespace).await.0, 201);
    assert_eq!(lagging.post("/api/v1/namespaces/new/configmaps", &map("a", "")).await.0, 201, "admission is current");
}
