use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use super::downsample::{Downsampler, Grid};
use super::files::{self, Writer};
use super::reading::{Reading, uplinks};
use super::segment::{Encoder, Kind, Subject, Values, decode};

const DAY: u64 = 86_400;

fn memory(bytes: u64) -> Values {
    [None, Some(bytes), None, None, None, None, None]
}

fn pod(name: &str, app: &str, bytes: u64) -> (Subject, Values) {
    let labels = [("app".to_owned(), app.to_owned())].into();
    (Subject { kind: Kind::Usage, namespace: "demo".to_owned(), name: name.to_owned(), labels }, memory(bytes))
}

fn sums(bytes: &[u8], app: &str) -> Vec<(u64, Option<u64>)> {
    let mut found = Vec::new();
    decode(bytes, |subject| subject.labels["app"] == app, |time, sums| found.push((time, sums[1])));
    found
}

fn times(dir: &Path) -> Vec<u64> {
    let mut found = Vec::new();
    files::read(dir, 0, |_| true, |time, _| found.push(time)).unwrap();
    found
}

#[test]
fn sums_follow_pods_that_come_go_and_change_labels() {
    let mut encoder = Encoder::default();
    let frames = [
        encoder.frame(15, &[pod("old", "web", 1), pod("db", "db", u64::MAX)]),
        encoder.frame(30, &[pod("new", "web", 300), pod("old", "web", 2)]),
        encoder.frame(45, &[pod("new", "debug", 5), pod("db", "db", 7)]),
    ];
    assert_eq!(sums(&frames.concat(), "web"), [(15, Some(1)), (30, Some(302)), (45, None)]);
    assert_eq!(sums(&frames.concat(), "db"), [(15, Some(u64::MAX)), (30, None), (45, Some(7))]);
}

#[test]
fn a_damaged_frame_loses_nothing_before_it() {
    let mut encoder = Encoder::default();
    let first = encoder.frame(15, &[pod("a", "web", 1)]);
    let whole = [first.clone(), encoder.frame(30, &[pod("b", "web", 2)])].concat();
    for at in first.len()..whole.len() {
        let (mut flipped, mut zeroed) = (whole.clone(), whole.clone());
        flipped[at] ^= 0x10;
        zeroed[at..].fill(0);
        for damaged in [&whole[..at], &flipped, &zeroed] {
            assert_eq!(sums(damaged, "web"), [(15, Some(1))], "at byte {at}");
        }
    }
}

#[test]
fn a_day_is_kept_across_restarts_and_clock_jumps() {
    let dir = tempfile::tempdir().unwrap();
    let append = |times: &mut dyn Iterator<Item = u64>| {
        let mut writer = Writer::new(dir.path().to_owned(), 64 << 20);
        times.for_each(|time| writer.append(time, &[pod("a", "web", 1)]).unwrap());
    };
    append(&mut (DAY..2 * DAY).step_by(600));
    append(&mut (2 * DAY..3 * DAY).step_by(600));
    let kept = times(dir.path());
    assert!((2 * DAY - 7200..=2 * DAY).contains(&kept[0]), "{}", kept[0]);
    append(&mut [900 * DAY, 15, 3 * DAY].into_iter());
    let after = times(dir.path());
    assert!(after[0] <= 2 * DAY + 7200 && after.ends_with(&[3 * DAY - 600, 900 * DAY, 15, 3 * DAY]), "{after:?}");
}

#[test]
fn pod_churn_drops_the_oldest_frames_to_stay_within_the_size() {
    let (dir, max_bytes) = (tempfile::tempdir().unwrap(), 64 << 10);
    let mut writer = Writer::new(dir.path().to_owned(), max_bytes);
    for frame in 0..300 {
        let pods: Vec<_> = (0..10).map(|index| pod(&format!("job-{frame}-{index}"), "job", 1)).collect();
        writer.append(frame * 15, &pods).unwrap();
        let used: u64 = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum();
        assert!(used <= max_bytes, "{used}");
    }
    let kept = times(dir.path());
    assert!(kept.len() > 50 && kept[0] > 0, "{kept:?}");
    assert_eq!(kept, (kept[0]..300 * 15).step_by(15).collect::<Vec<_>>());
}

#[test]
fn points_are_averages_and_gaps_stay_gaps() {
    let mut points = Downsampler::new(Grid { start: 30, step: 30, points: 4 });
    for (time, bytes) in [(15, 999), (30, 10), (45, 30), (90, 8), (150, 999)] {
        points.add(time, memory(bytes));
    }
    points.add(105, Values::default());
    points.add(120, [Some(1_500_000), None, None, None, None, None, None]);
    let series = points.finish(Kind::Usage);
    assert_eq!(series["memory"], [Some(20.0), None, Some(4.0), None]);
    assert_eq!(series["cpu"], [None, None, None, Some(1.5)]);
}

#[test]
fn a_counter_reset_is_a_gap() {
    let reading = |cpu_nanos, network| Reading { cpu_nanos, memory: 7, network: Some(network), ..Reading::default() };
    let (before, after) = (reading(1_000_000_000, [100, 900]), reading(6_000_000_000, [400, 20]));
    assert_eq!(after.values(None), memory(7));
    let values = after.values(Some((&before, Duration::from_secs(10))));
    assert_eq!(values, [Some(500_000), Some(7), Some(30), None, None, None, None]);
}

#[test]
fn pod_links_are_not_uplinks() {
    let route = |name: &str, to: [u8; 4], mask: [u8; 4]| {
        format!(
            "{name}\t{:08X}\t00000000\t0001\t0\t0\t0\t{:08X}\t0\n",
            u32::from_ne_bytes(to),
            u32::from_ne_bytes(mask)
        )
    };
    let routes = [
        "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n".to_owned(),
        route("wan", [0; 4], [0; 4]),
        route("lan", [192, 168, 1, 0], [255, 255, 255, 0]),
        route("pod", [10, 42, 0, 5], [255; 4]),
    ];
    assert_eq!(uplinks(&routes.concat(), Ipv4Addr::new(192, 168, 1, 9).into()), ["wan", "lan"]);
}

#[test]
fn segments_of_version_1_are_read_with_newer_ones() {
    let dir = tempfile::tempdir().unwrap();
    let subject = br#"{"namespace":"demo","name":"a","labels":{}}"#;
    fs::write(
        dir.path().join("0-15.v1"),
        [&b"\x30\x00\x00\x00\x3d\x0d\x97\xe2\x0f\x00\x2b"[..], subject, b"\x02\x07"].concat(),
    )
    .unwrap();
    let route = (Subject { kind: Kind::Ingress, ..pod("a", "web", 0).0 }, memory(100));
    Writer::new(dir.path().to_owned(), 1 << 20).append(30, &[pod("a", "web", 8), route]).unwrap();
    let mut found = Vec::new();
    files::read(dir.path(), 0, |subject| subject.kind == Kind::Usage, |time, sums| found.push((time, sums))).unwrap();
    assert_eq!(found, [(15, memory(7)), (30, memory(8))]);
}

#[test]
fn the_uplinks_of_an_ipv6_node_are_in_its_ipv6_routes() {
    let routes = [("fd30", "40", "eth0"), ("", "00", "eth1"), ("", "00", "lo"), ("fd000042", "80", "corten1")]
        .map(|(network, length, interface)| format!("{network:0<32} {length} 0 00 0 00000100 1 0 1 {interface}"));
    assert_eq!(super::reading::uplinks(&routes.join("\n"), "fd30::1".parse().unwrap()), ["eth0", "eth1"]);
}
