//! The pods of the namespaces in a view, up to a limit in bytes. Pure.

use std::collections::BTreeMap;

use corten_api::api::core::v1::Pod;
use kube::ResourceExt;
use kube::runtime::watcher::Event;

/// Limit for the JSON of the pods in one view.
pub(super) const MAX_BYTES: usize = 8 << 20;

/// The pods by namespace.
#[derive(Default)]
pub(super) struct Cache(BTreeMap<String, Namespace>);

#[derive(Default)]
struct Namespace {
    /// `None` until the first list is complete.
    current: Option<Pods>,
    listing: Pods,
}

/// Pods by name, with the length of their JSON.
#[derive(Default)]
struct Pods {
    items: BTreeMap<String, (Pod, usize)>,
    bytes: usize,
}

impl Cache {
    /// Adds a namespace, and returns whether it is new.
    pub(super) fn add(&mut self, namespace: &str) -> bool {
        !self.0.contains_key(namespace) && self.0.insert(namespace.to_owned(), Namespace::default()).is_none()
    }

    /// Removes the namespaces that are not wanted, and returns their names.
    pub(super) fn retain(&mut self, is_wanted: impl Fn(&String) -> bool) -> Vec<String> {
        self.0.extract_if(.., |name, _| !is_wanted(name)).map(|(name, _)| name).collect()
    }

    /// Whether each namespace has been listed.
    pub(super) fn is_complete(&self) -> bool {
        self.0.values().all(|namespace| namespace.current.is_some())
    }

    pub(super) fn pods(&self) -> Vec<&Pod> {
        let listed = self.0.values().flat_map(|namespace| &namespace.current);
        listed.flat_map(|pods| pods.items.values()).map(|(pod, _)| pod).collect()
    }

    /// Returns whether the pods have changed.
    ///
    /// # Errors
    /// If they now exceed [`MAX_BYTES`].
    pub(super) fn apply(&mut self, namespace: String, event: Event<(Pod, usize)>) -> Result<bool, String> {
        let is_visible = !matches!(event, Event::Init | Event::InitApply(_));
        let Namespace { current, listing } = self.0.entry(namespace).or_default();
        match event {
            Event::Init => *listing = Pods::default(),
            Event::InitApply(pod) => listing.insert(pod),
            Event::InitDone => *current = Some(std::mem::take(listing)),
            Event::Apply(pod) => current.get_or_insert_default().insert(pod),
            Event::Delete((pod, _)) => current.get_or_insert_default().remove(&pod),
        }
        if self.0.values().map(Namespace::bytes).sum::<usize>() <= MAX_BYTES {
            return Ok(is_visible);
        }
        let largest = self.0.iter().max_by_key(|(_, namespace)| namespace.bytes()).map_or("", |(name, _)| name);
        Err(format!(
            "their pods exceed {} MiB, and the namespace {largest} has the largest share: remove pods there, or take \
             that project off the shared network",
            MAX_BYTES >> 20
        ))
    }
}

impl Namespace {
    /// A list in progress replaces the current pods, so only the larger of the two counts.
    fn bytes(&self) -> usize {
        self.current.as_ref().map_or(0, |pods| pods.bytes).max(self.listing.bytes)
    }
}

impl Pods {
    fn insert(&mut self, (pod, bytes): (Pod, usize)) {
        self.remove(&pod);
        self.bytes += bytes;
        self.items.insert(pod.name_any(), (pod, bytes));
    }

    fn remove(&mut self, pod: &Pod) {
        self.bytes -= self.items.remove(&pod.name_any()).map_or(0, |(_, bytes)| bytes);
    }
}
