//! Runs the example feature on a server with a store in memory.

mod notice;

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::jobs::JobState;
use corten_apiserver::{Identity, Server};
use corten_base::{Clock, Random, Tasks};
use corten_client::{FeedError, Informers};
use corten_config::cluster::{Cache, Own};
use corten_config::{Configuration, LiveConfig, Settings};
use corten_jobs::Jobs;
use corten_pki::{Pki, PkiOptions};
use corten_store::{Record, Store};
use tokio::time::sleep;

use crate::{NodeConnector, Peers, ServerContext};
use notice::{NOTICE, Notice, ROUTE};

async fn start(dir: &Path) -> (Arc<Server>, Arc<ServerContext>) {
    let (clock, store, tasks) = (Clock::virtual_from(Clock::system().now()), Store::in_memory(), Tasks::new());
    let address = Ipv4Addr::new(192, 0, 2, 1).into();
    let names = PkiOptions { node_name: "a".into(), addresses: vec![address], service_address: address, names: vec![] };
    let pki = Arc::new(Pki::open(dir, &names, clock.now()).unwrap());
    let server = Server::new(corten_apiserver::Config {
        store: store.clone(),
        clock: clock.clone(),
        random: Random::system(),
        service_range: (Ipv4Addr::new(10, 43, 0, 0), 16),
        second_service_range: None,
        dns_address: None,
        node_address: address,
        port: 6443,
        pki: Arc::clone(&pki),
        dialer: Arc::new(NodeConnector::new(pki.kubelet_client_tls().unwrap(), vec![address])),
    });
    let server = server.await.unwrap();
    let config = Configuration::new(Settings::with_dirs(dir, dir), Own::default(), Cache::default()).unwrap();
    let informers = Informers::new(kube::Client::new(server.service(Identity::admin()), "default"), tasks.cancelled());
    let cx = Arc::new(ServerContext {
        config: LiveConfig::new(Arc::new(config)),
        peers: Arc::new(Peers::new(&store, &pki, 6443).unwrap()),
        jobs: Jobs::new(tasks.clone(), clock.clone()),
        api: Arc::downgrade(&server),
        nodes: informers.get(),
        restart_lock: tokio::sync::Mutex::default(),
        informers,
        store,
        pki,
        clock,
        tasks,
    });
    notice::start(&cx);
    (server, cx)
}

/// Posts a notice that expires in a minute, and returns it.
async fn post(cx: &ServerContext) -> Notice {
    let notice = Notice { text: "maintenance".to_owned(), until: Some(cx.clock.now() + Duration::from_mins(1)) };
    let request = http::Request::post(ROUTE.path()).body(serde_json::to_vec(&notice).unwrap()).unwrap();
    cx.client(Identity::admin()).unwrap().request(request).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_node_follows_a_record_that_only_the_leader_expires() {
    let dir = tempfile::tempdir().unwrap();
    let (server, cx) = start(dir.path()).await;
    let mut feed = notice::follow(cx.client(Identity::node("w")).unwrap());
    assert_eq!(feed.next().await.unwrap(), Notice::default());
    let posted = post(&cx).await;
    assert_eq!(feed.next().await.unwrap(), posted);

    sleep(Duration::from_mins(2)).await;
    assert_eq!(NOTICE.read(&cx.store.snapshot()).unwrap(), Some(posted));
    cx.follow_leadership();
    assert_eq!(feed.next().await.unwrap(), Notice::default());

    let posted = post(&cx).await;
    assert_eq!(feed.next().await.unwrap(), posted);
    assert_eq!(feed.next().await.unwrap(), Notice::default());
    assert!(cx.clock.now() >= posted.until.unwrap());

    server.stop();
    assert!(matches!(feed.next().await, Err(FeedError::Ended)));
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_record_stops_the_feed_and_the_job_and_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, cx) = start(dir.path()).await;
    let later = Record::<u8>::new("", NOTICE.key(), 2);
    later.write(&cx.store, &7, 0).await.unwrap();
    cx.follow_leadership();
    assert!(matches!(notice::follow(cx.client(Identity::node("w")).unwrap()).next().await, Err(FeedError::Ended)));

    sleep(Duration::from_mins(1)).await;
    let [job] = &cx.jobs.list()[..] else { panic!() };
    assert!(job.state == JobState::Retrying && job.last_success.is_none());
    assert!(job.last_failure.as_ref().unwrap().error.starts_with("cannot read the record of the notice"));
    assert_eq!(later.read(&cx.store.snapshot()).unwrap(), Some(7));
}
