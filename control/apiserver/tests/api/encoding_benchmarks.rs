//! List and watch benchmarks for each encoding. Run with
//! `cargo nextest run --release -p corten-apiserver --run-ignored only --no-capture encoding_benchmarks::`.

use std::time::{Duration, Instant};

use corten_apiserver::Identity;
use futures::StreamExt;
use http::Request;
use http::header::ACCEPT;
use http_body_util::{BodyExt, Full};
use serde_json::json;

use crate::common::Api;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const ENCODINGS: [(&str, &str); 6] = [
    ("JSON", "application/json"),
    ("protobuf", "application/vnd.kubernetes.protobuf"),
    ("table", "application/json;as=Table;v=v1;g=meta.k8s.io"),
    ("metadata", "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"),
    ("metadata in protobuf", "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"),
    ("YAML", "application/yaml"),
];

#[expect(clippy::print_stdout, reason = "benchmark output")]
fn report(label: &str, result: &str) {
    println!("{label:<44} {result}");
}

async fn fill(api: &Api, count: usize) {
    let padding = "x".repeat(750);
    for n in 0..count {
        let map = json!({"metadata": {"name": format!("m{n:05}"), "labels": {"n": (n % 10).to_string()}}, "data": {"k": padding}});
        assert_eq!(api.post(MAPS, &map).await.0, 201);
    }
}

#[tokio::test]
#[ignore = "benchmark"]
async fn list_latency() {
    let api = Api::new().await;
    fill(&api, 5000).await;
    let selector = ("JSON, one label of ten", "application/json");
    for (name, accept) in ENCODINGS.into_iter().chain([selector]) {
        let query = if name == selector.0 { "?labelSelector=n%3D3" } else { "" };
        let mut times = Vec::new();
        let mut size = 0;
        for _ in 0..7 {
            let start = Instant::now();
            let request = Request::get(format!("{MAPS}{query}")).header(ACCEPT, accept);
            let response = api.raw(Identity::admin(), request.body(Full::default()).expect("a request")).await;
            assert_eq!(response.status(), 200);
            let mut chunks = response.into_body().into_data_stream();
            size = 0;
            while let Some(chunk) = chunks.next().await {
                size += chunk.expect("bytes").len();
            }
            times.push(start.elapsed());
        }
        times.sort();
        report(&format!("list of 5,000 as {name}"), &format!("{:?} ({size} bytes)", times[times.len() / 2]));
    }
}

#[tokio::test]
#[ignore = "benchmark"]
async fn watch_throughput() {
    const UPDATES: usize = 500;
    for (name, accept) in &ENCODINGS[..3] {
        for watchers in [100, 1000] {
            let api = Api::new().await;
            let mut streams = Vec::new();
            for _ in 0..watchers {
                let request = Request::get(format!("{MAPS}?watch=1&resourceVersion=2")).header(ACCEPT, *accept);
                let response = api.raw(Identity::admin(), request.body(Full::default()).expect("a request")).await;
                streams.push(response.into_body().into_data_stream());
            }
            fill(&api, UPDATES).await;
            let last = format!("m{:05}", UPDATES - 1);
            let start = Instant::now();
            let all = streams.into_iter().map(|mut chunks| {
                let last = last.as_bytes();
                async move {
                    while let Some(chunk) = chunks.next().await {
                        let chunk = chunk.expect("bytes");
                        if chunk.windows(last.len()).rev().take(2000).any(|window| window == last) {
                            return;
                        }
                    }
                }
            });
            let all = futures::future::join_all(all);
            tokio::time::timeout(Duration::from_secs(100), all).await.expect("in time");
            let (events, elapsed) = (watchers * UPDATES, start.elapsed());
            #[expect(clippy::cast_precision_loss, reason = "an approximate rate")]
            let rate = events as f64 / elapsed.as_secs_f64();
            report(&format!("{watchers} watchers x {UPDATES} as {name}"), &format!("{elapsed:?}, {rate:.0} events/s"));
        }
    }
}
