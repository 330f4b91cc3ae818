//! Decides at startup whether etcd holds this cluster, and creates or imports the cluster if etcd is empty.

use bytes::Bytes;
use corten_base::Timestamp;
use corten_grpc::etcd::compare::{CompareTarget, TargetUnion};
use corten_grpc::etcd::request_op::Request;
use corten_grpc::etcd::{self as pb, DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest};
use corten_grpc::tonic::Code;

use super::connection::{self, BULK_TIMEOUT, Connection, request, within};
use super::record::Cluster;
use super::{Failure, PREFIX, PREFIX_END, translate, value};
use crate::disk::{directory, offline};
use crate::error::OpenError;
use crate::keyring::Keyring;
use crate::machine::{StateMachine, unstamped};
use crate::model::Directory;
use crate::options::EtcdOptions;

/// etcd's default limits for a transaction are 128 operations and 1.5 MiB.
const MAX_BATCH_OPS: usize = 128;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Reads the built-in store, if there is one. Blocks.
pub(super) fn read_local(directory: &Directory) -> Result<Option<StateMachine>, OpenError> {
    if !offline::exists(directory) {
        return Ok(None);
    }
    let (scan, report) = offline::read(directory)?;
    match report.damage {
        Some(damage) => Err(OpenError::Corrupt(damage)),
        None if report.has_peers => Err(OpenError::Refused(
            "a cluster with several servers cannot move to etcd: start this server without --datastore-endpoint and \
             remove the others with `corten member remove`"
                .to_owned(),
        )),
        None => Ok(Some(scan.state.machine)),
    }
}

/// Archives the built-in store after its import. Blocks.
pub(super) fn retire_local(directory: &Directory, now: Timestamp) -> Result<(), OpenError> {
    let archive = directory::archive(&directory.path, now)?;
    tracing::info!(archive = %archive.display(), "imported the built-in store into etcd");
    directory::clear(&directory.path)
}

/// One attempt to find or set up the cluster.
pub(super) struct Bootstrap<'a> {
    pub(super) connection: &'a Connection,
    pub(super) options: &'a EtcdOptions,
    pub(super) master: &'a Keyring,
    pub(super) local: Option<&'a StateMachine>,
}

impl Bootstrap<'_> {
    /// On success, etcd holds a complete cluster that the key file decrypts, with the data of the local store.
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let Directory { path, key_file, must_exist } = &self.options.directory;
        let refuse = |why: String| Err(OpenError::Refused(why).into());
        let Some(stored) = self.connection.record().await?.1 else {
            if self.has_keys().await? {
                return refuse(
                    "etcd has keys under /registry/ that Corten did not write, such as those of a Kubernetes cluster: \
                     use another etcd"
                        .to_owned(),
                );
            }
            if *must_exist && self.local.is_none() {
                return Err(OpenError::Missing("the prefix /registry/ in etcd".to_owned()).into());
            }
            return self.create(is_empty()).await;
        };
        let cluster = Cluster::decode(&stored, key_file, self.master)?;
        match (cluster.record.importing, self.local) {
            (true, Some(_)) => self.create(cluster.is_unchanged()).await,
            (true, None) => refuse(
                "etcd holds an unfinished import: run `corten up --datastore-endpoint` on the server that began it"
                    .to_owned(),
            ),
            (false, Some(local)) if local.revision != cluster.record.revision_offset => refuse(format!(
                "both etcd and {0} hold data of this cluster. To use etcd's, move {0} away; to replace it with the \
                 local data, stop all servers and run `etcdctl del --prefix /registry/`",
                path.display()
            )),
            (false, _) => Ok(()),
        }
    }

    async fn has_keys(&self) -> Result<bool, Failure> {
        let (key, range_end) = (Bytes::from_static(PREFIX), Bytes::from_static(PREFIX_END));
        let range = RangeRequest { key, range_end, keys_only: true, limit: 1, ..RangeRequest::default() };
        Ok(within(BULK_TIMEOUT, self.connection.kv().range(request(range))).await?.count > 0)
    }

    /// Writes a new record if `condition` holds, and then the local store. An interrupted import starts over.
    async fn create(&self, condition: pb::Compare) -> Result<(), Failure> {
        if let Some(local) = self.local {
            let outside = local.keys.keys().find_map(|key| translate::check_key(key).err());
            outside.map_or(Ok(()), |why| {
                let remedy = "start without --datastore-endpoint, and delete such keys through --etcd-listen";
                Err(OpenError::Refused(format!("cannot import the built-in store: {why}; {remedy}")))
            })?;
        }
        self.master.ensure_key()?;
        let mut cluster = Cluster::generate(self.local.map_or(0, |local| local.revision), self.local.is_some())?;
        cluster.written_at = self.commit(condition, vec![cluster.put(self.master)?]).await?;
        let Some(local) = self.local else { return Ok(()) };
        self.commit(cluster.is_unchanged(), delete_all_but_record()).await?;
        self.import(local, &cluster).await?;
        cluster.record.importing = false;
        self.commit(cluster.is_unchanged(), vec![cluster.put(self.master)?]).await.map(drop)
    }

    async fn import(&self, local: &StateMachine, cluster: &Cluster) -> Result<(), Failure> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut entries: Vec<_> = local.keys.iter().collect();
        // Keys with a lease go last, each lease's together, so that a short lease does not expire before its keys exist.
        entries.sort_by_key(|(_, entry)| (entry.lease != 0, entry.lease));
        let mut lease = 0;
        for (key, entry) in entries {
            let keys = key.starts_with(&self.options.encrypted_prefix).then_some(&cluster.data_keys);
            let value = value::encode(&unstamped(entry), entry.stamp, keys)?;
            let size = key.len() + value.len();
            if batch.len() == MAX_BATCH_OPS || bytes + size > MAX_BATCH_BYTES || entry.lease != lease {
                self.commit(cluster.is_unchanged(), std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            if std::mem::replace(&mut lease, entry.lease) != lease {
                let grant = translate::grant(lease, local.leases.get(&lease).map_or(0, |lease| lease.ttl_millis));
                match within(BULK_TIMEOUT, self.connection.lease().lease_grant(request(grant))).await {
                    // An earlier attempt may have granted it.
                    Err(status) if status.code() != Code::FailedPrecondition => return Err(status.into()),
                    _ => {}
                }
            }
            bytes += size;
            batch.push(translate::put(key.clone(), value, lease));
        }
        self.commit(cluster.is_unchanged(), batch).await.map(drop)
    }

    /// Returns the revision of the write.
    async fn commit(&self, condition: pb::Compare, success: Vec<RequestOp>) -> Result<i64, Failure> {
        let txn = TxnRequest { compare: vec![condition], success, failure: Vec::new() };
        match within(BULK_TIMEOUT, self.connection.kv().txn(request(txn))).await {
            Ok(response) if response.succeeded => Ok(connection::revision(response.header)),
            Ok(_) => Err(Failure::Transient("another server changed the cluster record".to_owned())),
            Err(status) if matches!(status.code(), Code::InvalidArgument | Code::ResourceExhausted) => {
                Err(OpenError::Refused(format!(
                    "etcd refused a write ({}): raise its --max-request-bytes, --max-txn-ops or --quota-backend-bytes",
                    status.message()
                ))
                .into())
            }
            Err(status) => Err(status.into()),
        }
    }
}

fn is_empty() -> pb::Compare {
    pb::Compare {
        key: Bytes::from_static(PREFIX),
        range_end: Bytes::from_static(PREFIX_END),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..pb::Compare::default()
    }
}

fn delete_all_but_record() -> Vec<RequestOp> {
    let delete = |start: &[u8], end: &'static [u8]| {
        let range = DeleteRangeRequest { key: start.to_vec().into(), range_end: end.into(), prev_kv: false };
        RequestOp { request: Some(Request::RequestDeleteRange(range)) }
    };
    vec![delete(PREFIX, super::record::KEY), delete(&[super::record::KEY, b"\0"].concat(), PREFIX_END)]
}
