//! The names whose revocation ends a service account token: the user who requested it, and the node of its pod.

use corten_revocation::{Generation, REQUESTER_KEY, Revocations, node_user};
use serde::{Deserialize, Serialize};

use super::revocation::{is_component, set_generations};
use crate::identity::{IMPERSONATOR_KEY, Identity};

const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";

/// A private claim of a service account token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    requester: Option<String>,
    /// The generations of those names when the token was issued.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    generations: Vec<Generation>,
}

impl Origin {
    /// Reads the list of the process, and not the store: a generation appears there only after the name's connections
    /// are closed, so a request that races with a revocation cannot deliver a token that survives it.
    pub(crate) fn new(list: &Revocations, requester: Option<&str>, node: Option<&str>) -> Self {
        let generations = names(requester, node).filter_map(|name| Some(list.get(&name)?.generation)).collect();
        Self { requester: requester.map(str::to_owned), generations }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the claim to the user of its token.
    pub(super) fn apply(&self, user: &mut Identity) {
        set_requester(user, self.requester.as_deref());
        set_generations(user, &self.generations);
    }
}

/// Returns the person behind a user, also through an impersonated session or a token that it requested.
pub(crate) fn requester(user: &Identity) -> Option<&str> {
    let behind = [IMPERSONATOR_KEY, REQUESTER_KEY].into_iter().filter_map(|key| user.first_extra(key));
    behind.chain([user.name.as_str()]).find(|name| !is_component(name))
}

pub(crate) fn set_requester(user: &mut Identity, requester: Option<&str>) {
    user.extra.extend(requester.map(|name| (REQUESTER_KEY.to_owned(), vec![name.to_owned()])));
}

/// Returns the names on which the user of a token depends.
pub(crate) fn names_of(user: &Identity) -> impl Iterator<Item = String> {
    names(user.first_extra(REQUESTER_KEY), user.first_extra(NODE_NAME_KEY))
}

fn names(requester: Option<&str>, node: Option<&str>) -> impl Iterator<Item = String> {
    requester.map(str::to_owned).into_iter().chain(node.map(node_user))
}
