//! The store against a model.

use std::collections::BTreeMap;

use bytes::Bytes;
use corten_store::{Compare, Outcome, Txn};
use proptest::prelude::*;

use crate::common::{contents, delete, on_disk, put, write};

#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8),
    Delete(u8),
    PutIfAbsent(u8, u8),
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..8_u8, any::<u8>()).prop_map(|(key, value)| Step::Put(key, value)),
        2 => (0..8_u8).prop_map(Step::Delete),
        2 => (0..8_u8, any::<u8>()).prop_map(|(key, value)| Step::PutIfAbsent(key, value)),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// After any sequence of operations, every revision matches a map model, and so does the state rebuilt from a
    /// watch.
    #[test]
    fn store_matches_versioned_map_model(steps in prop::collection::vec(step(), 1..60)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let dir = tempfile::tempdir().expect("a directory");
            let mut store = on_disk(dir.path()).await;
            let mut model: BTreeMap<String, String> = BTreeMap::new();
            let mut states = BTreeMap::from([(1, model.clone())]);
            for step in steps {
                let revision = match step {
                    Step::Put(key, value) => {
                        model.insert(key.to_string(), value.to_string());
                        write(&store, put(&key.to_string(), &value.to_string())).await
                    }
                    Step::Delete(key) => {
                        model.remove(&key.to_string());
                        write(&store, delete(&key.to_string())).await
                    }
                    Step::PutIfAbsent(key, value) => {
                        model.entry(key.to_string()).or_insert_with(|| value.to_string());
                        let compare = vec![Compare::ModRevision(Bytes::from(key.to_string()), 0)];
                        let then = vec![put(&key.to_string(), &value.to_string())];
                        match store.transact(Txn { compare, then }).await.expect("written") {
                            Outcome::Committed { revision, .. } | Outcome::Conflict { revision, .. } => revision,
                        }
                    }
                    Step::Reopen => {
                        store.close().await;
                        drop(store);
                        store = on_disk(dir.path()).await;
                        store.snapshot().revision()
                    }
                };
                states.insert(revision, model.clone());
                prop_assert_eq!(contents(&store), model.clone());
            }
            let mut seen: BTreeMap<String, String> = BTreeMap::new();
            let newest = store.snapshot().revision();
            for (revision, state) in &states {
                if let Ok(snapshot) = store.snapshot_at(*revision) {
                    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
                    let then: BTreeMap<_, _> = snapshot.prefix(b"").map(|(key, entry)| (text(key), text(&entry.value))).collect();
                    prop_assert_eq!(&then, state);
                }
            }
            if let Ok(mut watch) = store.watch(Bytes::new(), 1) {
                while watch.progress() < newest {
                    for event in watch.next().await.expect("kept").iter() {
                        let key = String::from_utf8_lossy(&event.key).into_owned();
                        match &event.entry {
                            Some(entry) => seen.insert(key, String::from_utf8_lossy(&entry.value).into_owned()),
                            None => seen.remove(&key),
                        };
                    }
                }
                prop_assert_eq!(&seen, &model);
            }
            Ok(())
        })?;
    }
}
