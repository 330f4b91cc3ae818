//! The inverted index of an informer, which finds objects without decoding any others.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, LazyLock};

use corten_api::selector::Labels;

use crate::key::{Key, Kind};

/// An index that a controller adds to an informer. Its name must be unique for the kind.
pub struct Index<K> {
    /// The name.
    pub name: &'static str,
    /// Returns the values under which an object is found.
    pub values: fn(&K) -> Vec<String>,
}

/// A kind whose objects select others in their namespace by labels.
pub trait Selecting {
    /// Returns the selector, or `None` if the object selects nothing.
    fn selector(&self) -> Option<Labels>;
}

/// The hash of a property of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term(u64);

impl Term {
    /// The UID of the controller; `None` for an orphan.
    pub(crate) fn controller(namespace: &str, uid: Option<&str>) -> Self {
        Self::new((0_u8, namespace, uid))
    }

    pub(crate) fn label(namespace: &str, label: (&str, &str)) -> Self {
        Self::new((1_u8, namespace, label))
    }

    /// A label that the object's selector requires; `None` if it requires none.
    pub(crate) fn selector(namespace: &str, label: Option<(&str, &str)>) -> Self {
        Self::new((2_u8, namespace, label))
    }

    pub(crate) fn custom(index: &str, value: &str) -> Self {
        Self::new((3_u8, index, value))
    }

    fn new(property: impl Hash) -> Self {
        // Equal hashes are taken for equal properties, so users must not be able to compute them.
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(HASHER.hash_one(property))
    }
}

/// The keys of the objects that have each term.
pub(crate) struct Postings<K: 'static> {
    /// `None` only bounds a range.
    entries: BTreeSet<(Term, Option<Arc<Key>>)>,
    pub(crate) custom: Vec<&'static Index<K>>,
    pub(crate) selector: Option<fn(&K) -> Option<Labels>>,
}

impl<K> Default for Postings<K> {
    fn default() -> Self {
        Self { entries: BTreeSet::new(), custom: Vec::new(), selector: None }
    }
}

impl<K: Kind> Postings<K> {
    /// Returns the sorted terms of an object. `before` are those of its previous version.
    pub(crate) fn terms(&self, namespace: &str, object: &K, before: &[Term]) -> Box<[Term]> {
        let meta = object.meta();
        let controller = meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
        let mut terms = vec![Term::controller(namespace, controller.map(|owner| &*owner.uid))];
        terms.extend(meta.labels.iter().flatten().map(|(key, value)| Term::label(namespace, (key, value))));
        for index in &self.custom {
            terms.extend((index.values)(object).iter().map(|value| Term::custom(index.name, value)));
        }
        if let Some(selector) = self.selector.and_then(|selector| selector(object)) {
            // A selected object has all of these labels, so one is enough to find the selector.
            let required: Vec<Term> = selector.required().map(|label| Term::selector(namespace, Some(label))).collect();
            let kept = required.iter().copied().find(|term| before.binary_search(term).is_ok());
            terms.push(kept.or_else(|| self.rarest(&required)).unwrap_or_else(|| Term::selector(namespace, None)));
        }
        terms.sort_unstable();
        terms.into()
    }

    pub(crate) fn update(&mut self, key: &Arc<Key>, before: &[Term], after: &[Term]) {
        let entry = |term: &Term| (*term, Some(Arc::clone(key)));
        for term in before.iter().filter(|term| after.binary_search(term).is_err()) {
            self.entries.remove(&entry(term));
        }
        self.entries.extend(after.iter().filter(|term| before.binary_search(term).is_err()).map(entry));
    }

    /// Returns the keys with a term, sorted.
    pub(crate) fn keys(&self, term: Term) -> impl Iterator<Item = &Arc<Key>> {
        self.entries.range((term, None)..).take_while(move |(other, _)| *other == term).flat_map(|(_, key)| key)
    }

    /// Returns the term with the fewest objects, in time proportional to their number.
    pub(crate) fn rarest(&self, terms: &[Term]) -> Option<Term> {
        if terms.len() < 2 {
            return terms.first().copied();
        }
        let mut keys: Vec<_> = terms.iter().map(|term| self.keys(*term)).collect();
        (0..terms.len()).cycle().find(|at| keys[*at].next().is_none()).map(|at| terms[at])
    }
}
