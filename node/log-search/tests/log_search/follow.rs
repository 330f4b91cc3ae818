//! The live part of a search.

use std::fs;
use std::sync::Arc;

use corten_log_query::{Query, Record};
use corten_log_search::Refusal;

use crate::node::{Node, entry, info};

fn follow() -> Query {
    Query { follow: true, limit: 10_000, ..Query::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_line_is_lost_or_repeated_through_rotation_restarts_and_deletion() {
    const LINES: usize = 3000;
    let node = Arc::new(Node::new(1 << 30));
    node.add_pod("web");
    let (writer, (started, has_started)) = (Arc::clone(&node), tokio::sync::oneshot::channel());
    let writer = std::thread::spawn(move || {
        let mut started = Some(started);
        for number in 0..LINES {
            let (attempt, text) = (number / 500, entry(number, &format!("stdout F {number}")));
            let file = format!("{attempt}.log");
            if number % 500 == 0 && attempt >= 2 {
                writer.catalog.archive_attempt("web", "main", attempt as u32 - 2);
            } else if number % 100 == 50 {
                let rotated = format!("{file}.{}", number % 500 / 100 + 1);
                fs::rename(writer.path("web", &file), writer.path("web", &rotated)).unwrap();
            }
            // A reader may see half an entry.
            [&text[..20], &text[20..]].iter().for_each(|part| writer.append("web", &file, part));
            started.take_if(|_| number == 240).map(|started| started.send(()));
            std::thread::sleep(std::time::Duration::from_micros(20));
        }
        writer.catalog.archive_pod("web");
    });
    has_started.await.unwrap();
    let mut response = node.start(follow()).await;
    let mut texts: Vec<String> = response.backlog().await.0.into_iter().map(|line| line.text).collect();
    while texts.len() < LINES {
        texts.push(response.text().await);
    }
    writer.join().unwrap();
    assert_eq!(texts, (0..LINES).map(|number| number.to_string()).collect::<Vec<_>>());
    node.add_pod("later");
    node.append("later", "0.log", &entry(LINES, "stdout F from a later pod"));
    assert_eq!(response.text().await, "from a later pod");
}

#[tokio::test]
async fn partial_lines_are_joined_and_end_with_their_container() {
    let node = Node::new(0);
    node.add_pod("web");
    let mut response = node.start(follow()).await;
    response.backlog().await;
    let lines = ["stdout P jo", "stderr F between", "stdout F ined", "stdout P unterminated"];
    lines.iter().enumerate().for_each(|(second, line)| node.append("web", "0.log", &entry(second, line)));
    assert_eq!([response.text().await, response.text().await], ["between", "joined"]);
    node.catalog.update(info("web"), [("main".to_owned(), 1)].into());
    assert_eq!(response.text().await, "unterminated");
}

#[tokio::test]
async fn lines_that_were_rotated_away_are_reported() {
    let node = Node::new(0);
    node.add_pod("web");
    node.append("web", "0.log", &entry(0, "stdout F old"));
    let mut response = node.start(follow()).await;
    response.backlog().await;
    fs::write(node.path("web", "next"), entry(1, "stdout F new")).unwrap();
    fs::remove_file(node.path("web", "0.log")).unwrap();
    fs::hard_link(node.path("web", "next"), node.path("web", "0.log.7")).unwrap();
    std::assert_matches!(response.next().await, Record::Error { error } if error.message.contains("rotated away"));
    assert_eq!(response.text().await, "new");
}

#[tokio::test]
async fn requests_are_limited_and_end_with_their_client() {
    let node = Node::new(0);
    let mut responses = Vec::new();
    for _ in 0..64 {
        responses.push(node.start(follow()).await);
    }
    let start = || node.searcher.start(Arc::clone(&node.catalog), follow());
    std::assert_matches!(start().await, Err(Refusal::Busy(_)));
    responses.clear();
    let freed = async {
        while start().await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), freed).await.expect("a free slot");
}
