//! The names whose revocation ends a service account token: the user who requested it, and the node of its pod.

use corten_revocation::{Generation, REQUESTER_KEY, Revocations, node_user};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::revocation::{is_component, set_generations, tokens_name};
use crate::identity::{IMPERSONATOR_KEY, Identity};

const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";

/// A private claim of a service account token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Origin {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(alias = "requester", deserialize_with = "one_or_many")]
    requesters: Vec<String>,
    /// The generations of those names when the token was issued.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    generations: Vec<Generation>,
}

impl Origin {
    /// Reads the list of the process, and not the store: a generation appears there only after the name's connections
    /// are closed, so a request that races with a revocation cannot deliver a token that survives it.
    pub(crate) fn new(list: &Revocations, requesters: Vec<String>, node: Option<&str>) -> Self {
        let generations = names(&requesters, node).filter_map(|name| Some(list.get(&name)?.generation)).collect();
        Self { requesters, generations }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the claim to the user of its token.
    pub(super) fn apply(&self, user: &mut Identity) {
        set_requesters(user, &self.requesters);
        set_generations(user, &self.generations);
    }
}

/// Returns the person behind a user, also through an impersonated session or a token that it requested. Its
/// [`tokens_name`] follows if it has used a token of `corten user`.
pub(crate) fn requesters(user: &Identity) -> Option<Vec<String>> {
    let behind = [IMPERSONATOR_KEY, REQUESTER_KEY].into_iter().filter_map(|key| user.first_extra(key));
    let person = behind.chain([user.name.as_str()]).find(|name| !is_component(name))?;
    let tokens = Some(tokens_name(person)).filter(|name| recorded_requesters(user).contains(name));
    Some(std::iter::once(person.to_owned()).chain(tokens).collect())
}

pub(crate) fn recorded_requesters(user: &Identity) -> &[String] {
    user.extra.get(REQUESTER_KEY).map(Vec::as_slice).unwrap_or_default()
}

pub(crate) fn set_requesters(user: &mut Identity, requesters: &[String]) {
    if !requesters.is_empty() {
        user.extra.insert(REQUESTER_KEY.to_owned(), requesters.to_vec());
    }
}

/// Returns the names on which the user of a token depends.
pub(crate) fn names_of(user: &Identity) -> impl Iterator<Item = String> {
    names(recorded_requesters(user), user.first_extra(NODE_NAME_KEY))
}

fn names(requesters: &[String], node: Option<&str>) -> impl Iterator<Item = String> {
    requesters.iter().cloned().chain(node.map(node_user))
}

/// Reads a list that may also be stored as null or as its only item.
pub(super) fn one_or_many<'a, D: Deserializer<'a>, T: Deserialize<'a>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored<T> {
        One(Option<T>),
        Many(Vec<T>),
    }
    Ok(match Stored::deserialize(deserializer)? {
        Stored::One(item) => Vec::from_iter(item),
        Stored::Many(items) => items,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_the_claim_name_their_requester() {
        for claim in [r#"{"requester": "dev"}"#, r#"{"requesters": ["dev"]}"#] {
            assert_eq!(serde_json::from_str::<Origin>(claim).unwrap().requesters, ["dev"]);
        }
    }
}
