//! Deletes the token Secrets of deleted ServiceAccounts, and an account's reference to a deleted token Secret. The API
//! server populates these Secrets.

use corten_api::api::core::v1::{Secret, ServiceAccount};
use corten_client::{Api, Informer, Key, Next, Queue};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch};
use serde_json::json;

use crate::context::{Context, Error};

const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";

pub(crate) async fn run(cx: Context) {
    let accounts = cx.informers.get::<ServiceAccount>();
    let secrets = cx.informers.filtered::<Secret>(&format!("type={TYPE}"));
    let (queue, secret_cache) = (cx.queue.clone(), secrets.clone());
    accounts.on_change(move |old, new| {
        if let Some(deleted) = old.filter(|old| new.is_none_or(|new| new.uid() != old.uid())) {
            secret_cache
                .list_in(&deleted.namespace().unwrap_or_default())
                .iter()
                .for_each(|secret| queue.add(Key::from_object(&**secret)));
        }
    });
    cx.enqueue_if(&secrets, |_| true);
    let references = cx.with_queue("serviceaccount-token-references", Queue::default());
    let queue = references.queue.clone();
    secrets.on_change(move |old, new| {
        if let (Some(deleted), None) = (old, new)
            && let Some(account) = deleted.annotations().get(ACCOUNT_NAME_ANNOTATION)
        {
            queue.add(Key::new(deleted.namespace().unwrap_or_default(), format!("{}/{account}", deleted.name_any())));
        }
    });
    tokio::join!(accounts.synced(), secrets.synced());
    let account_cache = accounts.clone();
    tokio::join!(
        cx.run_workers(1, move |cx, key| sync(cx, accounts.clone(), secrets.clone(), key)),
        references.run_workers(1, move |cx, key| remove_reference(cx, account_cache.clone(), key)),
    );
}

/// Removes a deleted Secret from the `secrets` of its account. The key's name is `SECRET/ACCOUNT`.
async fn remove_reference(cx: Context, accounts: Informer<ServiceAccount>, key: Key) -> Result<Next, Error> {
    let (secret, account) = key.name.split_once('/').unwrap_or_default();
    let Some(account) = accounts.get(&key.namespace, account) else { return Ok(Next::Wait) };
    let (deleted, kept): (Vec<_>, Vec<_>) =
        account.secrets.iter().flatten().partition(|reference| reference.name.as_deref() == Some(secret));
    let api: Api<Secret> = Api::namespaced(cx.client.clone(), &key.namespace);
    if !deleted.is_empty() && api.get_opt(secret).await?.is_none() {
        let patch = json!({"metadata": {"resourceVersion": account.resource_version()}, "secrets": kept});
        cx.patch(&*account, Patch::Merge(patch)).await?;
    }
    Ok(Next::Wait)
}

/// Whether a Secret belongs to this account rather than to an earlier one with the same name.
fn belongs_to(secret: &Secret, account: &ServiceAccount) -> bool {
    secret
        .annotations()
        .get(ACCOUNT_UID_ANNOTATION)
        .is_none_or(|uid| uid.is_empty() || account.uid().as_ref() == Some(uid))
}

async fn sync(
    cx: Context,
    accounts: Informer<ServiceAccount>,
    secrets: Informer<Secret>,
    key: Key,
) -> Result<Next, Error> {
    let Some(secret) = secrets.by_key(&key) else { return Ok(Next::Wait) };
    let Some(name) = secret.annotations().get(ACCOUNT_NAME_ANNOTATION) else { return Ok(Next::Wait) };
    if accounts.get(&key.namespace, name).is_some_and(|account| belongs_to(&secret, &account)) {
        return Ok(Next::Wait);
    }
    // The cache may not have a new account yet and deletion is irreversible, so check with the API server.
    let api: Api<ServiceAccount> = Api::namespaced(cx.client.clone(), &key.namespace);
    if api.get_opt(name).await?.is_some_and(|account| belongs_to(&secret, &account)) {
        return Ok(Next::Wait);
    }
    cx.delete(&*secret, DeleteParams::default()).await?;
    Ok(Next::Wait)
}
