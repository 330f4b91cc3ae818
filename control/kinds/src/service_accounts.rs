//! ServiceAccount strategy.

use corten_api::api::core::v1::{ObjectReference, ServiceAccount};
use corten_api::names::Names;
use corten_api::status::Status;

use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME};
use crate::{ColumnHead, Subresource, WriteContext, common_warnings};

pub(crate) struct ServiceAccounts;

impl Kind for ServiceAccounts {
    type Object = ServiceAccount;

    const NAMES: Names<'static> = Names { short: &["sa"], ..names_of::<ServiceAccount>("serviceaccount") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Token];
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, AGE];

    fn prepare(new: &mut ServiceAccount, _old: Option<&ServiceAccount>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        // Secret references are local to the namespace: keep only their names.
        for secret in new.secrets.iter_mut().flatten() {
            *secret = ObjectReference { name: secret.name.take(), ..ObjectReference::default() };
        }
        Ok(())
    }

    fn warnings(account: &ServiceAccount, _old: Option<&ServiceAccount>) -> Vec<String> {
        let key = "kubernetes.io/enforce-mountable-secrets";
        let why = "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets";
        common_warnings::annotation(&account.metadata, key, why).into_iter().collect()
    }
}
