//! Creates the `default` ServiceAccount in every namespace.

use corten_api::api::core::v1::{Namespace, ServiceAccount};
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::PostParams;

use crate::context::{Context, Error, ignore_already_exists};

const ACCOUNT: &str = "default";

pub(crate) async fn run(cx: Context) {
    let namespaces = cx.informers.get::<Namespace>();
    let accounts = cx.informers.filtered::<ServiceAccount>(&format!("metadata.name={ACCOUNT}"));
    cx.enqueue_if(&namespaces, |_| true);
    let queue = cx.queue.clone();
    accounts.on_change(move |old, new| {
        if let (Some(deleted), None) = (old, new) {
            queue.add(Key::new("", deleted.namespace().unwrap_or_default()));
        }
    });
    tokio::join!(namespaces.synced(), accounts.synced());
    cx.run_workers(4, move |cx, key| sync(cx, namespaces.clone(), accounts.clone(), key)).await;
}

async fn sync(
    cx: Context,
    namespaces: Informer<Namespace>,
    accounts: Informer<ServiceAccount>,
    key: Key,
) -> Result<Next, Error> {
    let alive = namespaces.by_key(&key).is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_none());
    if alive && accounts.get(&key.name, ACCOUNT).is_none() {
        let metadata = ObjectMeta { name: Some(ACCOUNT.to_owned()), ..ObjectMeta::default() };
        let account = ServiceAccount { metadata, ..ServiceAccount::default() };
        let api: Api<ServiceAccount> = Api::namespaced(cx.client.clone(), &key.name);
        ignore_already_exists(api.create(&PostParams::default(), &account).await)?;
    }
    Ok(Next::Wait)
}
