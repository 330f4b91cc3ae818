//! etcd's errors. Its clients recognize them by their exact code and message.

use corten_grpc::tonic::{Code, Status};
use corten_store::{RevisionError, StoreError};

/// An error that etcd defines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EtcdError(Code, pub(crate) &'static str);

pub(crate) const EMPTY_KEY: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: key is not provided");
pub(crate) const KEY_NOT_FOUND: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: key not found");
pub(crate) const VALUE_PROVIDED: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: value is provided");
pub(crate) const LEASE_PROVIDED: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: lease is provided");
pub(crate) const INVALID_SORT: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: invalid sort option");
pub(crate) const TOO_LARGE: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: request is too large");
pub(crate) const TOO_MANY_OPS: EtcdError =
    EtcdError(Code::InvalidArgument, "etcdserver: too many operations in txn request");
pub(crate) const DUPLICATE_KEY: EtcdError =
    EtcdError(Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
pub(crate) const COMPACTED: EtcdError =
    EtcdError(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
pub(crate) const FUTURE_REVISION: EtcdError =
    EtcdError(Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
pub(crate) const TTL_TOO_LARGE: EtcdError = EtcdError(Code::OutOfRange, "etcdserver: too large lease TTL");
pub(crate) const NO_LEADER: EtcdError = EtcdError(Code::Unavailable, "etcdserver: no leader");
const LEASE_NOT_FOUND: EtcdError = EtcdError(Code::NotFound, "etcdserver: requested lease not found");
const LEASE_EXISTS: EtcdError = EtcdError(Code::FailedPrecondition, "etcdserver: lease already exists");
const NO_SPACE: EtcdError = EtcdError(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
const TIMEOUT: EtcdError = EtcdError(Code::Unavailable, "etcdserver: request timed out");
const STOPPED: EtcdError = EtcdError(Code::Unavailable, "etcdserver: server stopped");

impl From<EtcdError> for Status {
    fn from(EtcdError(code, message): EtcdError) -> Self {
        Self::new(code, message)
    }
}

impl From<RevisionError> for EtcdError {
    fn from(error: RevisionError) -> Self {
        match error {
            RevisionError::Compacted { .. } | RevisionError::Slow => COMPACTED,
            RevisionError::Future { .. } => FUTURE_REVISION,
        }
    }
}

pub(crate) fn from_store(error: StoreError) -> Status {
    match error {
        StoreError::NoSpace => NO_SPACE.into(),
        StoreError::NoQuorum | StoreError::Unknown(_) => TIMEOUT.into(),
        StoreError::LeaseNotFound(_) => LEASE_NOT_FOUND.into(),
        StoreError::LeaseExists(_) => LEASE_EXISTS.into(),
        StoreError::KeyNotFound => KEY_NOT_FOUND.into(),
        StoreError::Closed => STOPPED.into(),
        StoreError::Refused(why) | StoreError::TooLarge(why) => Status::failed_precondition(why),
        StoreError::Disk(_) | StoreError::Unreadable { .. } => Status::internal(corten_base::chain(&error)),
    }
}
