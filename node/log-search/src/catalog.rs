//! The pods that have logs on this node, running or deleted, and the retention of those logs.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_log_query::{Origin, Query};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::archive::{self, Description, Index};
use crate::files::{self, LogFile};
use crate::pod::{Pod, PodInfo};

/// Maximum number of archived files.
const MAX_FILES: usize = 4000;
/// Maximum memory for the names and labels of deleted pods, as [`PodInfo::memory`] estimates it.
const MAX_DELETED_MEMORY: usize = 2 << 20;

/// The pods that have logs on this node. Its methods block, and log their failures: those lose only old logs.
pub struct Catalog {
    live_root: PathBuf,
    archive_root: PathBuf,
    max_bytes: u64,
    state: Mutex<State>,
    /// Serializes changes to the archive, which may be slow. Locked before `state`.
    index: Mutex<Index>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    pods: BTreeMap<u64, Arc<Pod>>,
    /// IDs of the pods that are not deleted, by UID.
    live: HashMap<String, u64>,
    last_id: u64,
    deleted_memory: usize,
}

impl Catalog {
    /// Loads the archive and trims it to `max_bytes`; 0 disables it. A pod's logs are in
    /// `<live_root>/<namespace>_<name>_<uid>`.
    #[must_use]
    pub fn open(live_root: PathBuf, archive_root: PathBuf, max_bytes: u64) -> Self {
        let (state, index, changed) = (Mutex::default(), Mutex::default(), watch::Sender::new(()));
        let catalog = Self { live_root, archive_root, max_bytes, state, index, changed };
        if max_bytes == 0 {
            let _ = fs::remove_dir_all(&catalog.archive_root);
        } else {
            catalog.load();
        }
        catalog
    }

    /// Adds or updates a pod. `exited` has the number of attempts that have exited, by container. Writes one small file
    /// if the pod is new or its labels changed.
    pub fn update(&self, mut info: PodInfo, exited: BTreeMap<String, u32>) {
        let mut state = self.state.lock();
        let known = state.live.get(&info.uid).and_then(|id| state.pods.get(id)).cloned();
        info.origin = known.as_ref().map_or(info.origin, |known| known.info.origin);
        let id = known.as_ref().map_or(state.last_id + 1, |known| known.id);
        let pod = Arc::new(Pod { exited, ..self.pod(id, info, false) });
        state.insert(Arc::clone(&pod));
        drop(state);
        if known.is_none_or(|known| known.info != pod.info) {
            self.describe(&pod);
        }
        self.changed.send_replace(());
    }

    /// Adds the logs of a process of the node, as a pod in `kube-system` that is never archived. Like the logs of a
    /// deleted namespace, they need a cluster-wide permission.
    pub fn add_system(&self, name: &str, directory: &Path) {
        let info = PodInfo {
            namespace: "kube-system".to_owned(),
            name: name.to_owned(),
            uid: name.to_owned(),
            labels: [("k8s-app".to_owned(), name.to_owned())].into(),
            origin: Origin { created: 0, revision: 0 },
        };
        let mut state = self.state.lock();
        if state.pods.values().all(|pod| pod.info != info) {
            state.last_id += 1;
            let pod = Pod { live_dir: Some(directory.to_owned()), ..self.pod(state.last_id, info, false) };
            state.pods.insert(pod.id, Arc::new(pod));
            self.changed.send_replace(());
        }
    }

    /// Moves the log of one attempt of a container to the archive.
    pub fn archive_attempt(&self, uid: &str, container: &str, attempt: u32) {
        if let Some(pod) = self.live_pod(uid) {
            self.archive(&pod, container, |file| file.attempt == attempt);
        }
    }

    /// Moves the logs of a deleted pod to the archive.
    pub fn archive_pod(&self, uid: &str) {
        let Some(pod) = self.live_pod(uid) else { return };
        for container in pod.live_dir.iter().flat_map(|dir| files::containers(dir).unwrap_or_default()) {
            self.archive(&pod, &container, |_| true);
        }
        let mut index = self.index.lock();
        let deleted = Arc::new(self.pod(pod.id, pod.info.clone(), true));
        if index.has_files_of(pod.id) {
            self.describe(&deleted);
        }
        self.state.lock().insert(deleted);
        self.forget_if_empty(&index, pod.id);
        self.trim(&mut index, self.max_bytes);
        self.changed.send_replace(());
    }

    /// Archives the pods that were deleted while no agent ran: all but those with these UIDs.
    pub fn archive_pods_except(&self, uids: &[String]) {
        let live: Vec<String> = self.state.lock().live.keys().cloned().collect();
        live.iter().filter(|uid| !uids.contains(uid)).for_each(|uid| self.archive_pod(uid));
    }

    /// Deletes the oldest files of the archive until `bytes` are freed or it is empty. Returns the bytes freed.
    pub fn reclaim(&self, bytes: u64) -> u64 {
        let mut index = self.index.lock();
        let before = index.bytes();
        self.trim(&mut index, before.saturating_sub(bytes));
        before - index.bytes()
    }

    /// Returns the pods that a query selects.
    pub(crate) fn select(&self, query: &Query) -> Vec<Arc<Pod>> {
        let is_selected = |info: &PodInfo| {
            (query.namespace.is_empty() || query.namespace == info.namespace)
                && (query.pod.is_empty() || query.pod == info.name)
                && query.scope.includes(&info.namespace, info.origin)
                && query.selector.matches(&info.labels)
        };
        self.state.lock().pods.values().filter(|pod| is_selected(&pod.info)).cloned().collect()
    }

    /// Changes whenever a pod or one of its containers does.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    fn load(&self) {
        let mut index = self.index.lock();
        for name in files::containers(&self.archive_root).unwrap_or_default() {
            let dir = self.archive_root.join(&name);
            let (Ok(id), Some(description)) = (name.parse(), Description::read(&dir)) else {
                tracing::warn!(directory = %dir.display(), "removing archived logs without a valid description");
                let _ = fs::remove_dir_all(dir);
                continue;
            };
            index.load(id, &dir);
            self.state.lock().insert(Arc::new(self.pod(id, description.pod, description.deleted)));
            self.forget_if_empty(&index, id);
        }
        self.trim(&mut index, self.max_bytes);
    }

    fn pod(&self, id: u64, info: PodInfo, is_deleted: bool) -> Pod {
        let live_dir =
            (!is_deleted).then(|| self.live_root.join(format!("{}_{}_{}", info.namespace, info.name, info.uid)));
        Pod { id, info, live_dir, archive_dir: self.archive_root.join(id.to_string()), exited: BTreeMap::new() }
    }

    fn live_pod(&self, uid: &str) -> Option<Arc<Pod>> {
        let state = self.state.lock();
        state.pods.get(state.live.get(uid)?).cloned()
    }

    fn describe(&self, pod: &Pod) {
        if self.max_bytes > 0
            && let Err(error) = Description::write(&pod.archive_dir, &pod.info, pod.live_dir.is_none())
        {
            tracing::warn!(pod = pod.info.name, %error, "cannot describe the pod in the log archive");
        }
    }

    fn archive(&self, pod: &Pod, container: &str, is_wanted: impl Fn(&LogFile) -> bool) {
        let Some(dir) = &pod.live_dir else { return };
        let mut files = files::list(&dir.join(container)).unwrap_or_default();
        files.retain(is_wanted);
        for file in &files {
            let target = pod.archive_dir.join(container).join(files::numbered_name(file.attempt, file.number));
            if let Err(error) = self.store(pod, &file.path, target) {
                tracing::warn!(file = %file.path.display(), %error, "cannot archive a container log");
            }
        }
        // The current file goes first, because its number depends on the others.
        files.iter().rev().for_each(|file| drop(fs::remove_file(&file.path)));
    }

    fn store(&self, pod: &Pod, source: &Path, target: PathBuf) -> io::Result<()> {
        let metadata = fs::metadata(source)?;
        if !(1..=self.max_bytes).contains(&archive::disk_bytes(&metadata)) {
            return Ok(());
        }
        let mut index = self.index.lock();
        // An earlier process was interrupted after it stored the file.
        if !target.exists() {
            archive::store(source, &pod.archive_dir, &target)?;
            index.insert(pod.id, target, &metadata);
            self.trim(&mut index, self.max_bytes);
        }
        Ok(())
    }

    /// Deletes the oldest files until the archive is within its limits.
    fn trim(&self, index: &mut Index, max_bytes: u64) {
        let has_too_many_pods = || self.state.lock().deleted_memory > MAX_DELETED_MEMORY;
        while (index.bytes() > max_bytes || index.len() > MAX_FILES || has_too_many_pods())
            && let Some(id) = index.delete_oldest()
        {
            self.forget_if_empty(index, id);
        }
    }

    /// Removes a deleted pod that has no logs.
    fn forget_if_empty(&self, index: &Index, id: u64) {
        let mut state = self.state.lock();
        if state.pods.get(&id).is_some_and(|pod| pod.live_dir.is_none())
            && !index.has_files_of(id)
            && let Some(pod) = state.pods.remove(&id)
        {
            state.deleted_memory -= pod.info.memory();
            drop(state);
            let _ = fs::remove_dir_all(&pod.archive_dir);
        }
    }
}

impl State {
    fn insert(&mut self, pod: Arc<Pod>) {
        self.last_id = self.last_id.max(pod.id);
        if pod.live_dir.is_some() {
            self.live.insert(pod.info.uid.clone(), pod.id);
        } else if self.pods.get(&pod.id).is_none_or(|known| known.live_dir.is_some()) {
            self.deleted_memory += pod.info.memory();
            if self.live.get(&pod.info.uid) == Some(&pod.id) {
                self.live.remove(&pod.info.uid);
            }
        }
        self.pods.insert(pod.id, pod);
    }
}
