//! The results of the reads so far, and the view through which the rules look them up.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, OnceLock};

use corten_client::Resource;
use jiff::Timestamp;

use crate::facts::Facts;
use crate::log::{Log, LogTail, PodOnNode};
use crate::object::{Event, LabelMap, Object, Sockets};

/// The API group and the kind.
pub(crate) type Kind<'a> = (&'a str, &'a str);

const WARNINGS: &str = "type=Warning";

/// A read. Resources are indexes into [`Snapshot::resources`], and an empty namespace means all.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    Get { resource: usize, namespace: String, name: String },
    List { resource: usize, namespace: String, selector: String },
    Named { resource: usize, name: String },
    Events { namespace: String, selector: String },
    Sockets(PodOnNode),
    DataDirectories(PodOnNode),
    Log(Log),
}

impl PodOnNode {
    fn of(pod: &Object) -> Self {
        Self { namespace: pod.namespace.clone(), name: pod.name.clone(), node: pod.pod.node.clone() }
    }
}

impl Log {
    pub(crate) fn new(pod: &Object, container: &str, previous: bool) -> Self {
        Self { pod: PodOnNode::of(pod), container: container.to_owned(), previous, since_seconds: None }
    }
}

pub(crate) enum Data {
    Objects(Listing),
    /// By the UID of the object that they are about, newest first.
    Events(HashMap<String, Vec<Event>>),
    Log(LogTail),
    Sockets(Sockets),
    /// By container.
    Directories(HashMap<String, String>),
}

/// A failed read.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// The HTTP status.
    pub(crate) code: u16,
    pub(crate) message: String,
}

pub(crate) struct Snapshot {
    /// The preferred version of each resource.
    pub(crate) resources: Vec<Arc<Resource>>,
    pub(crate) reads: HashMap<Need, Result<Data, Failure>>,
    pub(crate) facts: Option<Facts>,
    pub(crate) now: Timestamp,
}

impl Snapshot {
    /// Returns the objects of all reads.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.reads.values().flat_map(|read| if let Ok(Data::Objects(all)) = read { &all.objects[..] } else { &[] })
    }
}

/// Objects of one kind, with indexes that are built when first used.
#[derive(Default)]
pub(crate) struct Listing {
    objects: Vec<Object>,
    by_namespace: Index,
    by_name: Index,
    by_owner: Index,
    by_label: Index,
}

/// Positions by the hash of a key. Hashes can collide, so lookups check what they find.
type Index = OnceLock<HashMap<u64, Vec<usize>>>;

impl Listing {
    pub(crate) fn new(objects: Vec<Object>) -> Self {
        Self { objects, ..Self::default() }
    }

    fn find<'a>(
        &'a self,
        index: &'a Index,
        key: u64,
        keys: fn(&Object) -> Vec<u64>,
    ) -> impl ExactSizeIterator<Item = &'a Object> + use<'a> {
        let index = index.get_or_init(|| {
            let mut index: HashMap<u64, Vec<usize>> = HashMap::new();
            for (position, object) in self.objects.iter().enumerate() {
                keys(object).into_iter().for_each(|key| index.entry(key).or_default().push(position));
            }
            index
        });
        index.get(&key).map_or(&[][..], Vec::as_slice).iter().map(|position| &self.objects[*position])
    }

    fn in_namespace(&self, namespace: &str) -> Vec<&Object> {
        if namespace.is_empty() {
            return self.objects.iter().collect();
        }
        let found = self.find(&self.by_namespace, hash(namespace), |object| vec![hash(&object.namespace)]);
        found.filter(|object| object.namespace == namespace).collect()
    }
}

fn hash(key: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

/// The result of looking an object up.
pub(crate) enum Lookup<'a> {
    Found(&'a Object),
    Missing,
    /// It has not been read yet, or cannot be.
    Unknown,
}

impl<'a> Lookup<'a> {
    pub(crate) fn found(self) -> Option<&'a Object> {
        if let Self::Found(object) = self { Some(object) } else { None }
    }
}

/// Looks things up in a snapshot, and records the reads that are absent or have failed. Either gives `None`.
pub(crate) struct View<'a> {
    snapshot: &'a Snapshot,
    pub(crate) gaps: RefCell<BTreeSet<Need>>,
    /// The number of lookups that met a gap.
    pub(crate) misses: Cell<usize>,
    /// The warnings of all namespaces, if they have been read.
    all_warnings: Option<&'a Data>,
    has_cluster_events: Cell<bool>,
    is_optional: Cell<bool>,
}

impl<'a> View<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Self {
        let all_warnings = snapshot.reads.get(&all_warnings()).and_then(|read| read.as_ref().ok());
        Self {
            snapshot,
            gaps: RefCell::default(),
            misses: Cell::new(0),
            all_warnings,
            has_cluster_events: Cell::new(false),
            is_optional: Cell::new(false),
        }
    }

    pub(crate) fn resources(&self) -> impl Iterator<Item = &'a Resource> + use<'a> {
        self.snapshot.resources.iter().map(|resource| &**resource)
    }

    pub(crate) fn facts(&self) -> Option<&'a Facts> {
        self.snapshot.facts.as_ref()
    }

    /// Returns the seconds since a time; 0 if it is absent.
    pub(crate) fn since(&self, time: Option<Timestamp>) -> i64 {
        time.map_or(0, |time| self.snapshot.now.duration_since(time).as_secs())
    }

    /// Runs lookups that only add detail. Their failures leave the diagnosis complete.
    pub(crate) fn optionally<T>(&self, lookups: impl FnOnce() -> T) -> T {
        let outer = self.is_optional.replace(true);
        let result = lookups();
        self.is_optional.set(outer);
        result
    }

    /// Looks an object up. One that cannot be decoded is unknown, so that no rule takes its fields for empty.
    pub(crate) fn get(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Lookup<'a> {
        match self.get_any(kind, namespace, name) {
            Lookup::Found(object) if object.is_undecodable => {
                self.misses.set(self.misses.get() + usize::from(!self.is_optional.get()));
                Lookup::Unknown
            }
            lookup => lookup,
        }
    }

    /// Like [`Self::get`], but also finds an object that cannot be decoded.
    pub(crate) fn get_any(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Lookup<'a> {
        let Some((resource, namespace)) = self.locate(kind, namespace) else { return Lookup::Missing };
        let need = Need::Get { resource, namespace: namespace.to_owned(), name: name.to_owned() };
        if let Some(all) = self.loaded(resource, namespace).filter(|_| !self.has_read(&need)) {
            let keys = |object: &Object| vec![hash((&object.namespace, &object.name))];
            let mut found = all.find(&all.by_name, hash((namespace, name)), keys);
            let found = found.find(|object| object.name == name && object.namespace == namespace);
            return found.map_or(Lookup::Missing, Lookup::Found);
        }
        if let Some(Err(Failure { code: 404, .. })) = self.snapshot.reads.get(&need) {
            return Lookup::Missing;
        }
        self.objects(need).and_then(|found| found.objects.first()).map_or(Lookup::Unknown, Lookup::Found)
    }

    pub(crate) fn list(&self, kind: Kind<'_>, namespace: &str) -> Option<Vec<&'a Object>> {
        let (listing, namespace) = (self.listing(kind, namespace, "")?, self.locate(kind, namespace)?.1);
        Some(listing.in_namespace(namespace))
    }

    /// Returns the objects that have all of these labels.
    pub(crate) fn select(&self, kind: Kind<'_>, namespace: &str, labels: &LabelMap) -> Option<Vec<&'a Object>> {
        let all = self.listing(kind, namespace, &selector(labels))?;
        let keys = |object: &Object| object.labels.iter().map(|label| hash((&object.namespace, label))).collect();
        let candidates = labels.iter().map(|label| all.find(&all.by_label, hash((namespace, label)), keys));
        let candidates = candidates.min_by_key(ExactSizeIterator::len)?;
        Some(candidates.filter(|object| object.namespace == namespace && has_labels(&object.labels, labels)).collect())
    }

    /// Returns the dependents of `owner`. `labels`, which they all have, narrows the read.
    pub(crate) fn owned(&self, kind: Kind<'_>, owner: &Object, labels: &LabelMap) -> Option<Vec<&'a Object>> {
        let all = self.listing(kind, &owner.namespace, &selector(labels))?;
        let keys = |object: &Object| object.owner.iter().map(|owner| hash(&owner.uid)).collect();
        let found = all.find(&all.by_owner, hash(&owner.uid), keys);
        Some(found.filter(|object| object.owner.as_ref().is_some_and(|its| its.uid == owner.uid)).collect())
    }

    /// Returns the objects of this name in all namespaces.
    pub(crate) fn named(&self, kind: Kind<'_>, name: &str) -> Option<Vec<&'a Object>> {
        let (resource, _) = self.locate(kind, "")?;
        let all =
            self.loaded(resource, "").or_else(|| self.objects(Need::Named { resource, name: name.to_owned() }))?;
        Some(all.objects.iter().filter(|object| object.name == name).collect())
    }

    /// Whether all objects of a kind have been read.
    pub(crate) fn is_listed(&self, kind: Kind<'_>) -> bool {
        self.locate(kind, "").is_some_and(|(resource, _)| self.loaded(resource, "").is_some())
    }

    /// From now on, events are read once for the cluster, instead of for each namespace.
    pub(crate) fn use_cluster_events(&self) {
        self.has_cluster_events.set(true);
        self.read(all_warnings());
    }

    /// Returns the warning events of an object, newest first.
    pub(crate) fn warnings(&self, object: &Object) -> &'a [Event] {
        self.all_warnings.map_or_else(|| self.events(object, WARNINGS), |all| events_of(all, object))
    }

    /// Returns the events of an object that match a field selector, newest first.
    pub(crate) fn events(&self, object: &Object, selector: &str) -> &'a [Event] {
        let namespace = match object.namespace.as_str() {
            _ if self.has_cluster_events.get() => String::new(),
            // The events of objects without a namespace.
            "" => "default".to_owned(),
            namespace => namespace.to_owned(),
        };
        self.read(Need::Events { namespace, selector: selector.into() }).map_or(&[], |all| events_of(all, object))
    }

    /// Returns the normal events of an object. A cluster has too many of them to read all.
    pub(crate) fn normal_events(&self, object: &Object) -> Option<&'a [Event]> {
        let selector = format!("type=Normal,involvedObject.uid={}", object.uid);
        Some(events_of(self.read(Need::Events { namespace: object.namespace.clone(), selector })?, object))
    }

    pub(crate) fn log(&self, log: Log) -> Option<&'a LogTail> {
        if let Data::Log(tail) = self.read(Need::Log(log))? { Some(tail) } else { None }
    }

    pub(crate) fn sockets(&self, pod: &Object) -> Option<&'a Sockets> {
        if let Data::Sockets(sockets) = self.read(Need::Sockets(PodOnNode::of(pod)))? { Some(sockets) } else { None }
    }

    /// Returns a directory outside its volumes to which a container has written data.
    pub(crate) fn data_directory(&self, pod: &Object, container: &str) -> Option<&'a String> {
        let need = Need::DataDirectories(PodOnNode::of(pod));
        if let Data::Directories(all) = self.read(need)? { all.get(container) } else { None }
    }

    fn locate<'n>(&self, kind: Kind<'_>, namespace: &'n str) -> Option<(usize, &'n str)> {
        let mut all = self.resources().enumerate();
        let (index, resource) = all.find(|(_, resource)| resource.kind == kind.1 && resource.group == kind.0)?;
        Some((index, if resource.namespaced { namespace } else { "" }))
    }

    /// Returns the unfiltered lists that include a namespace.
    fn wider(resource: usize, namespace: &str) -> [Need; 2] {
        ["", namespace].map(|namespace| Need::List { resource, namespace: namespace.into(), selector: String::new() })
    }

    fn loaded(&self, resource: usize, namespace: &str) -> Option<&'a Listing> {
        Self::wider(resource, namespace).iter().find_map(|need| match self.snapshot.reads.get(need)? {
            Ok(Data::Objects(listing)) => Some(listing),
            _ => None,
        })
    }

    fn listing(&self, kind: Kind<'_>, namespace: &str, selector: &str) -> Option<&'a Listing> {
        let (resource, namespace) = self.locate(kind, namespace)?;
        // If a wider list that the rules require has failed, its parts are not tried one by one.
        let wider = Self::wider(resource, namespace).into_iter().find(|need| {
            self.snapshot.reads.get(need).is_some_and(|read| read.is_ok() || self.gaps.borrow().contains(need))
        });
        let narrow = Need::List { resource, namespace: namespace.into(), selector: selector.into() };
        self.objects(wider.filter(|_| !self.has_read(&narrow)).unwrap_or(narrow))
    }

    /// A narrow read is preferred to a later, wider one, which may only summarize the same pods.
    fn has_read(&self, need: &Need) -> bool {
        self.snapshot.reads.get(need).is_some_and(Result::is_ok)
    }

    fn objects(&self, need: Need) -> Option<&'a Listing> {
        if let Data::Objects(listing) = self.read(need)? { Some(listing) } else { None }
    }

    fn read(&self, need: Need) -> Option<&'a Data> {
        let data = self.snapshot.reads.get(&need).and_then(|result| result.as_ref().ok());
        if data.is_none() && !(self.is_optional.get() && self.snapshot.reads.contains_key(&need)) {
            self.gaps.borrow_mut().insert(need);
            self.misses.set(self.misses.get() + 1);
        }
        data
    }
}

fn all_warnings() -> Need {
    Need::Events { namespace: String::new(), selector: WARNINGS.into() }
}

fn events_of<'a>(all: &'a Data, object: &Object) -> &'a [Event] {
    if let Data::Events(events) = all { events.get(&object.uid).map_or(&[], Vec::as_slice) } else { &[] }
}

/// Formats labels as a selector: `a=b,c=d`.
pub(crate) fn selector(labels: &LabelMap) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

pub(crate) fn has_labels(labels: &LabelMap, required: &LabelMap) -> bool {
    required.iter().all(|(key, value)| labels.get(key) == Some(value))
}
