//! Field sets, stored as prefix trees of path elements.

use std::cmp::Ordering;
use std::fmt::Write;

use super::Element;

/// A set of field paths. A path can be a member without its children, and vice versa.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet {
    /// Final elements of member paths; sorted.
    members: Vec<Element>,
    /// Subsets by first path element; sorted, none empty.
    children: Vec<(Element, FieldSet)>,
}

impl FieldSet {
    /// Whether no path is in the set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.children.is_empty()
    }

    pub(super) fn members(&self) -> &[Element] {
        &self.members
    }

    pub(super) fn children(&self) -> &[(Element, FieldSet)] {
        &self.children
    }

    /// Whether the single-element path is in the set.
    pub(super) fn has(&self, element: &Element) -> bool {
        self.members.binary_search(element).is_ok()
    }

    /// Whether a path is in the set.
    #[must_use]
    pub fn contains(&self, path: &[Element]) -> bool {
        match path {
            [] => false,
            [last] => self.has(last),
            [first, rest @ ..] => self.child(first).is_some_and(|child| child.contains(rest)),
        }
    }

    /// Returns the subset below a path element.
    pub(super) fn child(&self, element: &Element) -> Option<&FieldSet> {
        let at = self.children.binary_search_by(|(existing, _)| existing.cmp(element)).ok()?;
        self.children.get(at).map(|(_, set)| set)
    }

    /// Adds a single-element path, in any order. Call [`Self::normalize`] afterwards.
    pub(super) fn push(&mut self, element: Element) {
        self.members.push(element);
    }

    /// Adds the subset below an element, in any order and once per element. Call [`Self::normalize`] afterwards.
    pub(super) fn push_child(&mut self, element: Element, child: FieldSet) {
        if !child.is_empty() {
            self.children.push((element, child));
        }
    }

    /// Sorts the pushed entries and removes duplicate members.
    pub(super) fn normalize(&mut self) {
        if !self.members.is_sorted() {
            self.members.sort_unstable();
        }
        self.members.dedup();
        if !self.children.is_sorted_by(|left, right| left.0 <= right.0) {
            self.children.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        }
    }

    /// Adds a path.
    pub fn insert(&mut self, path: &[Element]) {
        match path {
            [] => {}
            [last] => {
                if let Err(at) = self.members.binary_search(last) {
                    self.members.insert(at, last.clone());
                }
            }
            [first, rest @ ..] => match self.children.binary_search_by(|(existing, _)| existing.cmp(first)) {
                Ok(at) => self.children[at].1.insert(rest),
                Err(at) => {
                    let mut child = FieldSet::default();
                    child.insert(rest);
                    self.children.insert(at, (first.clone(), child));
                }
            },
        }
    }

    /// Returns the paths in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let members = merge(&self.members, &other.members, Element::cmp, |left, right| left.or(right).cloned());
        let by_element = |left: &(Element, Self), right: &(Element, Self)| left.0.cmp(&right.0);
        let children = merge(&self.children, &other.children, by_element, |left, right| match (left, right) {
            (Some((element, left)), Some((_, right))) => Some((element.clone(), left.union(right))),
            (one, other) => one.or(other).cloned(),
        });
        Self { members, children }
    }

    /// Like [`Self::union`], but avoids copying if either set is empty.
    #[must_use]
    pub(super) fn into_union(self, other: Self) -> Self {
        match (self.is_empty(), other.is_empty()) {
            (_, true) => self,
            (true, _) => other,
            _ => self.union(&other),
        }
    }

    /// Returns the paths in this set that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let members = self.members.iter().filter(|element| !other.has(element)).cloned().collect();
        let rest = |(element, child): &(Element, Self)| match other.child(element) {
            Some(other) => Some((element.clone(), child.difference(other))).filter(|(_, left)| !left.is_empty()),
            None => Some((element.clone(), child.clone())),
        };
        Self { members, children: self.children.iter().filter_map(rest).collect() }
    }

    /// Returns the paths in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let members = self.members.iter().filter(|element| other.has(element)).cloned().collect();
        let both = |(element, child): &(Element, Self)| {
            let common = child.intersection(other.child(element)?);
            (!common.is_empty()).then(|| (element.clone(), common))
        };
        Self { members, children: self.children.iter().filter_map(both).collect() }
    }

    /// Removes a top-level field and its children.
    #[must_use]
    pub(super) fn without_field(mut self, name: &str) -> Self {
        let is_match = |element: &Element| matches!(element, Element::Field(field) if **field == *name);
        self.members.retain(|element| !is_match(element));
        self.children.retain(|(element, _)| !is_match(element));
        self
    }

    /// Keeps only these top-level fields and their children.
    #[must_use]
    pub(super) fn only_fields(mut self, names: &[&str]) -> Self {
        let is_match = |element: &Element| matches!(element, Element::Field(field) if names.contains(&&**field));
        self.members.retain(is_match);
        self.children.retain(|(element, _)| is_match(element));
        self
    }

    /// Removes the identity and server-set fields, which no manager owns.
    #[must_use]
    pub(super) fn without_identity(mut self) -> Self {
        const ROOT: [&str; 3] = ["apiVersion", "kind", "metadata"];
        const METADATA: [&str; 9] = [
            "clusterName",
            "creationTimestamp",
            "generation",
            "managedFields",
            "name",
            "namespace",
            "resourceVersion",
            "selfLink",
            "uid",
        ];
        let among =
            |names: &[&str], element: &Element| matches!(element, Element::Field(name) if names.contains(&&**name));
        self.members.retain(|element| !among(&ROOT, element));
        self.children.retain_mut(|(element, child)| {
            if among(&["metadata"], element) {
                child.members.retain(|element| !among(&METADATA, element));
            }
            !child.is_empty()
        });
        self
    }

    /// Returns all paths, members before children.
    #[must_use]
    pub fn paths(&self) -> Vec<Vec<Element>> {
        let mut paths = Vec::new();
        self.collect(&mut Vec::new(), &mut paths);
        paths
    }

    fn collect(&self, path: &mut Vec<Element>, paths: &mut Vec<Vec<Element>>) {
        for element in &self.members {
            paths.push([path.as_slice(), std::slice::from_ref(element)].concat());
        }
        for (element, child) in &self.children {
            path.push(element.clone());
            child.collect(path, paths);
            path.pop();
        }
    }
}

impl FromIterator<Vec<Element>> for FieldSet {
    fn from_iter<I: IntoIterator<Item = Vec<Element>>>(paths: I) -> Self {
        let mut set = Self::default();
        for path in paths {
            set.insert(&path);
        }
        set
    }
}

/// Formats a path for messages: `.spec.containers[name="a"].image`.
pub(super) fn format_path(path: &[Element]) -> String {
    let mut text = String::new();
    for element in path {
        let _ = write!(text, "{element}");
    }
    text
}

/// Merge-joins two sorted lists.
fn merge<T, U>(
    left: &[T],
    right: &[T],
    order: impl Fn(&T, &T) -> Ordering,
    mut take: impl FnMut(Option<&T>, Option<&T>) -> Option<U>,
) -> Vec<U> {
    let mut merged = Vec::with_capacity(left.len().max(right.len()));
    let (mut left, mut right) = (left.iter().peekable(), right.iter().peekable());
    loop {
        let next = match (left.peek(), right.peek()) {
            (None, None) => return merged,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(one), Some(other)) => order(one, other),
        };
        merged.extend(match next {
            Ordering::Less => take(left.next(), None),
            Ordering::Greater => take(None, right.next()),
            Ordering::Equal => take(left.next(), right.next()),
        });
    }
}
