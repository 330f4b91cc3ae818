//! `/corten/v1/namespaces`: tells users who may not list namespaces which ones are theirs.

use corten_admin_api::namespaces::OwnNamespaces;
use corten_api::status::Status;
use http::Method;

use crate::authz::{Attributes, Authorizer, Resource};
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::storage::{self, Storage};

pub(super) fn serve(storage: &Storage, authorizer: &Authorizer, request: &Request) -> Result<Response, Status> {
    if request.method != Method::GET {
        return Err(Status::method_not_allowed());
    }
    let may_list_pods = |namespace: &str| {
        authorizer.allows(&request.user, &Attributes::for_resource("list", Resource::new("", "pods", namespace, "")))
    };
    let mut own = OwnNamespaces { all: may_list_pods(""), items: Vec::new() };
    if !own.all {
        let (snapshot, prefix) = (storage.snapshot(), storage::prefix("namespaces", None));
        let names = snapshot.prefix(&prefix).map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned());
        own.items = names.filter(|name| may_list_pods(name)).collect();
    }
    Ok(response::plain(&serde_json::json!(own)))
}
