//! How a server's own values and the cluster's combine.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use corten_admin_api::config::{Changes, Value};
use corten_admin_api::files::MAIN;
use corten_api::api::core::v1::ConfigMap;
use corten_api::k8s_openapi::ByteString;

use super::*;
use crate::network::Ranges;
use crate::options::{Values, file};

const DUAL_STACK: &str = "cluster-cidr=10.42.0.0/16,fd00:42::/56 service-cidr=10.43.0.0/16,fd00:43::/112";

fn values(text: &str) -> Values {
    file::parse(text, Path::new("/")).unwrap()
}

fn own(text: &str) -> Own {
    Own::read(&values(text), &Values::default())
}

/// `KEY=VALUE` sets a text, `KEY<CONTENT` a file, and `KEY` unsets.
fn changes(words: &str) -> Changes {
    let change = |word: &str| match (word.split_once('<'), word.split_once('=')) {
        (Some((key, text)), _) => (key.to_owned(), Some(Value::File([(MAIN.into(), ByteString(text.into()))].into()))),
        (_, Some((key, text))) => (key.to_owned(), Some(Value::Text(text.to_owned()))),
        _ => (word.to_owned(), None),
    };
    words.split_whitespace().map(change).collect()
}

fn document(words: &str, source: &Source) -> Document {
    let mut document = Document::default();
    document.apply(&changes(words), source);
    document
}

fn server(name: &str) -> Source {
    Source::Server(name.to_owned())
}

fn user() -> Source {
    Source::User("jane doe".to_owned())
}

/// Returns the cache of a server that has run with these options in this cluster.
fn after_start(options: &str, document: Document) -> Cache {
    let mut cache = Cache::of(Some(document));
    cache.mark_seen(&own(options));
    cache
}

fn effective(own: &Own, cache: &Cache) -> String {
    Effective::on_server(own, cache, "s1", Path::new("/run")).over(&Values::default()).arguments().join(" ")
}

#[test]
fn only_a_changed_line_updates_the_cluster() {
    // The previous start had `overlay-port: 1`.
    for (case, now, source, cluster, expected, in_effect) in [
        ("unchanged", "overlay-port: 1", user(), "overlay-port=2", "", "--overlay-port=2"),
        ("unchanged, and unset", "overlay-port: 1", user(), "overlay-port", "", ""),
        ("changed", "overlay-port: 3", user(), "overlay-port=2", "overlay-port=3", "--overlay-port=3"),
        ("changed to the cluster's", "overlay-port: 2", user(), "overlay-port=2", "", "--overlay-port=2"),
        ("removed by its source", "", server("s1"), "overlay-port=1", "overlay-port", ""),
        ("removed by another server", "", server("s2"), "overlay-port=1", "", "--overlay-port=1"),
        ("removed after `config set`", "", user(), "overlay-port=1", "", "--overlay-port=1"),
    ] {
        let cache = after_start("overlay-port: 1", document(cluster, &source));
        assert_eq!(cache.changes(&own(now), "s1").unwrap(), changes(expected), "{case}");
        assert_eq!(effective(&own(now), &cache), in_effect, "{case}");
    }
}

#[test]
fn forget_unsets_a_value_of_any_source_and_repeats_a_flag() {
    for (typed, now, expected) in [("", "", "overlay-port"), ("overlay-port: 1", "overlay-port: 1", "overlay-port=1")] {
        let (mut cache, mut typed) =
            (after_start("overlay-port: 1", document("overlay-port=2", &user())), values(typed));
        typed.set("forget", "overlay-port");
        cache.begin_start(&own(now), &typed, "s1");
        assert_eq!(cache.changes(&own(now), "s1").unwrap(), changes(expected));
    }
}

#[test]
fn a_new_server_fills_gaps_and_replaces_nothing() {
    let own = own("{overlay-port: 1, snapshot-retention: 1, snapshot-interval: 1h}");
    let mut cache = Cache::default();
    cache.observe(Some(document("overlay-port=2 snapshot-retention", &user())), &own);
    assert_eq!(cache.changes(&own, "s1").unwrap(), changes("snapshot-interval=1h"));
    let overridden =
        Effective::on_server(&own, &cache, "s1", Path::new("/run")).overridden(&own, &values("overlay-port: 1"));
    assert_eq!(overridden, ["overlay-port"]);
}

#[test]
fn a_restore_applies_the_snapshot_except_for_this_servers_options_and_typed_flags() {
    let mut snapshot = document("overlay-port=2 snapshot-retention=2", &user());
    snapshot.apply(&changes("snapshot-interval=2h"), &server("s1"));
    let (mut cache, own) =
        (Cache::restored(Some(snapshot)), own("{overlay-port: 1, snapshot-retention: 1, snapshot-interval: 1h}"));
    cache.begin_start(&own, &values("snapshot-retention: 1"), "s1");
    assert_eq!(cache.changes(&own, "s1").unwrap(), changes("snapshot-interval=1h snapshot-retention=1"));
}

#[test]
fn an_edited_file_updates_the_cluster_and_a_missing_one_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("policy");
    let line = format!("audit-policy-file: {}", path.display());
    fs::write(&path, "a").unwrap();
    let mut cache = after_start(&line, document("audit-policy-file<b", &user()));
    assert_eq!(cache.changes(&own(&line), "s1").unwrap(), changes(""));

    fs::remove_file(&path).unwrap();
    assert_eq!(cache.changes(&own(&line), "s1").unwrap(), changes(""));
    cache.mark_seen(&own(&line));
    fs::write(&path, "a").unwrap();
    assert_eq!(cache.changes(&own(&line), "s1").unwrap(), changes(""), "it has returned unchanged");

    fs::write(&path, "c").unwrap();
    assert_eq!(cache.changes(&own(&line), "s1").unwrap(), changes("audit-policy-file<c"));
    let mut resumed = own(&line);
    cache.ignore_edits(&mut resumed);
    assert_eq!(cache.changes(&resumed, "s1").unwrap(), changes(""));
}

#[test]
fn a_bucket_is_not_published_without_its_passphrase() {
    let own = own("{snapshot-dir: 's3://b', snapshot-passphrase-file: /nonexistent}");
    let cache = Cache::of(Some(Document::default()));
    assert!(cache.changes(&own, "s1").unwrap_err().to_string().contains("--snapshot-passphrase-file /nonexistent"));

    let mut upgraded = Document::initial();
    let values = changes("snapshot-dir=s3://b overlay-port=1")
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect();
    let differing = BTreeSet::from(["snapshot-passphrase-file".to_owned()]);
    upgraded.settle(&values, &differing, &Changes::new(), "s1");
    assert_eq!(Vec::from_iter(upgraded.entries.keys()), ["overlay-port"]);
    assert_eq!(effective(&own, &Cache::of(None)), "--snapshot-dir=s3://b --snapshot-passphrase-file=/nonexistent");

    let chosen = changes("snapshot-passphrase-file<secret");
    upgraded.apply(&chosen, &user());
    upgraded.settle(&values, &differing, &chosen, "s1");
    assert!(upgraded.unsettled.is_empty() && upgraded.value("snapshot-dir").is_some());
}

#[test]
fn the_cache_has_no_passphrase() {
    let cache = Cache::of(Some(document("snapshot-passphrase-file<secret oidc-ca-file<public", &user())));
    let text = String::from_utf8(cache.encode()).unwrap();
    assert!(text.contains("cHVibGlj") && !text.contains("c2VjcmV0"), "{text}");
    assert!(Cache::decode(Path::new("x"), br#"{"version": 2}"#).unwrap_err().to_string().contains("format version 2"));
}

#[test]
fn a_passphrase_that_the_cache_lacks_is_not_reported_as_overridden() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "secret").unwrap();
    let line = format!("snapshot-passphrase-file: {}", file.path().display());
    let cache = after_start(&line, document("snapshot-passphrase-file<other", &server("s2")));
    let overridden = |cache: &Cache| {
        Effective::on_server(&own(&line), cache, "s1", Path::new("/run")).overridden(&own(&line), &values(&line))
    };
    assert_eq!(overridden(&cache), ["snapshot-passphrase-file"]);
    assert!(overridden(&Cache::decode(Path::new("x"), &cache.encode()).unwrap()).is_empty());
}

#[test]
fn the_config_map_keeps_sources_until_someone_edits_a_value() {
    let mut written = document("overlay-port=2 acme-email", &user());
    written.unsettled.insert("overlay".to_owned());
    let mut object = ConfigMap::default();
    written.store_in(&mut object);
    assert_eq!(Document::parse(&object, |_| None), written);

    object.data =
        Some([("overlay-port".to_owned(), "3".to_owned()), ("overlay".to_owned(), "host-gw".to_owned())].into());
    let edited = Document::parse(&object, |_| None);
    assert_eq!((&edited.entries["overlay-port"].source, edited.unsettled.len()), (&Source::Edit, 0));
}

#[test]
fn invalid_values_are_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let old = document("cluster-cidr=10.42.0.0/16", &user());
    let check = |words: &str| {
        let mut new = old.clone();
        new.apply(&changes(words), &user());
        validate(&old, &new, Ranges::default(), &[[192, 0, 2, 1].into()], scratch.path(), |options, _| {
            options.check_consistency()
        })
        .map_err(|error| format!("{error:#}"))
    };
    check("load-balancer-pool=192.0.2.8/30,192.0.2.20-192.0.2.21 private-registry< snapshot-passphrase-file<a")
        .unwrap();
    check(DUAL_STACK).unwrap();
    for (words, expected) in [
        ("overlay-prot=1", "did you mean \"overlay-port\"?"),
        ("max-pods=1", "max-pods is not a cluster option"),
        ("overlay-port=0", "invalid value '0' for '--overlay-port"),
        ("cluster-cidr=10.52.0.0/16", "is fixed"),
        ("cluster-cidr", "is fixed"),
        ("cluster-cidr=fd00:42::/56,10.42.0.0/16", "add an IPv6 range after the IPv4 one"),
        ("cluster-cidr=10.42.0.0/16,fd00:42::/56", "also set service-cidr"),
        ("cluster-cidr=10.42.0.0/16,fd00::/16 service-cidr=10.43.0.0/16,fd00:43::/112", "overlap"),
        ("node-cidr-mask-size-ipv6=80", "needs a dual-stack cluster"),
        ("load-balancer-pool=192.0.2.0/24", "includes a node's address"),
        ("snapshot-dir=backups", "must be absolute"),
        ("scheduler-config=/etc/passwd", "takes the content of a file"),
        ("snapshot-passphrase-file<", "it is empty"),
        ("snapshot-s3-credentials-file<x", "aws_access_key_id"),
    ] {
        let error = check(words).expect_err(words);
        assert!(error.contains(expected) && !error.contains(scratch.path().to_str().unwrap()), "{words}: {error}");
    }
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
}

#[test]
fn a_changed_option_can_use_the_file_of_an_unchanged_one() {
    let scratch = tempfile::tempdir().unwrap();
    let mut old = document("", &user());
    let credentials = ByteString(b"aws_access_key_id = a\naws_secret_access_key = b\n".to_vec());
    let file = Some(Value::File([(MAIN.to_owned(), credentials)].into()));
    old.apply(&[("snapshot-s3-credentials-file".to_owned(), file)].into(), &user());
    let mut new = old.clone();
    new.apply(&changes("backup-repository=s3://bucket/prefix backup-password-file<a"), &user());
    validate(&old, &new, Ranges::default(), &[], scratch.path(), |options, _| options.check_consistency()).unwrap();
}

#[test]
fn ipv6_ranges_apply_once_the_cluster_has_them_and_are_never_withdrawn() {
    let ipv4 = document("cluster-cidr=10.42.0.0/16 service-cidr=10.43.0.0/16", &server("a"));
    let dual = document(DUAL_STACK, &server("a"));
    let flags = "{cluster-cidr: '10.42.0.0/16,fd00:42::/56', service-cidr: '10.43.0.0/16,fd00:43::/112'}";
    let ranges = dual.complete(Ranges::default());
    assert!(ranges.ipv6.is_some());
    // As after the restore of an earlier snapshot.
    assert_eq!(ipv4.complete(ranges), Ranges::default());
    assert_eq!(after_start(flags, ipv4).changes(&own(flags), "a").unwrap(), changes(DUAL_STACK));

    let cache = after_start(flags, dual);
    for (later, overridden) in [(flags, &[][..]), ("", &[]), ("cluster-cidr: 10.42.0.0/16", &["cluster-cidr"])] {
        assert_eq!(cache.changes(&own(later), "a").unwrap(), Changes::new(), "{later}");
        let effective = Effective::on_server(&own(later), &cache, "a", Path::new("/run"));
        assert_eq!(effective.overridden(&own(later), &values(later)), overridden);
    }
}
