//! The archive.

use std::fs::{self, File};

use corten_log_query::Query;

use crate::node::{Node, entry, time};

/// Creates a pod with one line, which takes 4 KiB in the archive.
fn run_pod(node: &Node, name: &str, second: usize) {
    node.add_pod(name);
    node.append(name, "0.log", &entry(second, &format!("stdout F {name}{second}")));
    File::open(node.path(name, "0.log")).unwrap().set_modified(time(second).into()).unwrap();
}

#[tokio::test]
async fn the_oldest_logs_give_way_and_the_rest_survive_a_restart() {
    let node = Node::new(3 * 4096);
    for (second, name) in ["a", "b", "c", "static", "static"].into_iter().enumerate() {
        run_pod(&node, name, second);
        node.catalog.archive_pod(name);
        assert!(!node.path(name, "0.log").exists());
    }
    assert_eq!(node.texts("").await, ["c2", "static3", "static4"]);
    run_pod(&node, "orphan", 5);
    run_pod(&node, "running", 6);

    let node = Node::open(node.dir, 3 * 4096);
    node.catalog.archive_pods_except(&["running".to_owned()]);
    let (lines, _) = node.start(Query::default()).await.backlog().await;
    let lines: Vec<_> = lines.iter().map(|line| (&*line.text, line.deleted)).collect();
    assert_eq!(lines, [("static3", true), ("static4", true), ("orphan5", true), ("running6", false)]);
    assert_eq!(node.texts("selector=app=orphan").await, ["orphan5"]);
    assert_eq!(node.catalog.reclaim(1), 4096);
    assert_eq!(node.texts("").await, ["static4", "orphan5", "running6"]);
    assert_eq!(node.catalog.reclaim(u64::MAX), 2 * 4096);
    assert_eq!(fs::read_dir(node.dir.path().join("archive")).unwrap().count(), 1);

    let node = Node::open(node.dir, 0);
    run_pod(&node, "unretained", 7);
    node.catalog.archive_pod("unretained");
    assert!(node.texts("").await.is_empty() && !node.dir.path().join("archive").exists());
}

#[tokio::test]
async fn a_torn_description_loses_only_its_pod() {
    let node = Node::new(1 << 20);
    for (second, name) in ["a", "b"].into_iter().enumerate() {
        run_pod(&node, name, second);
        node.catalog.archive_pod(name);
    }
    fs::write(node.dir.path().join("archive/1/pod.json"), "{\"vers").unwrap();
    let node = Node::open(node.dir, 1 << 20);
    assert_eq!(node.texts("").await, ["b1"]);
    assert!(!node.dir.path().join("archive/1").exists());
}

#[tokio::test]
async fn the_number_of_deleted_pods_is_bounded() {
    let node = Node::new(1 << 30);
    for second in 0..2100 {
        run_pod(&node, "job", second);
        node.catalog.archive_pod("job");
    }
    let texts = node.texts("limit=10000").await;
    assert!((1500..2048).contains(&texts.len()) && texts.last().unwrap() == "job2099", "{}", texts.len());
}

#[tokio::test]
async fn a_later_namespace_of_the_same_name_has_no_access() {
    let node = Node::new(1 << 20);
    // The pod was created at 1000 s, and had revision 50.
    run_pod(&node, "web", 0);
    node.catalog.archive_pod("web");
    for (scope, is_visible) in [
        ("cluster", true),
        ("", false),
        ("other:900:10", false),
        ("other:900:10,demo:1000:49", true),
        ("demo:1000:60", false),
        // The clocks of two servers differ.
        ("demo:1003:49", true),
        ("demo:997:60", false),
        // The store was migrated.
        ("demo:500:9000", true),
        ("demo:5000:3", false),
    ] {
        assert_eq!(node.texts(&format!("scope={scope}")).await.len(), usize::from(is_visible), "{scope}");
    }
}
