//! Decodes the objects of one response or list, and estimates the memory that they take.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use corten_client::Resource;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::bodies::{self, EXPANSION, Json, part};
use super::{LabelMap, Object, Owner, PodSummary, conditions, managed_fields, pods, values};

/// The number of pods of one owner in one state that are kept in full.
const MAX_SAMPLES: usize = 10;
/// The number of owners of which a healthy pod is kept. It exceeds the limit of logs, so that reaching that is reported.
const MAX_HEALTHY_SAMPLES: usize = 150;
/// Approximate bytes in memory per object.
const OBJECT_BYTES: usize = 600;

#[derive(Deserialize)]
struct RawObject<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
    spec: Option<&'a RawValue>,
    status: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata<'a> {
    #[serde(borrow)]
    name: Cow<'a, str>,
    #[serde(borrow)]
    namespace: Cow<'a, str>,
    #[serde(borrow)]
    uid: Cow<'a, str>,
    generation: i64,
    creation_timestamp: Option<Timestamp>,
    deletion_timestamp: Option<Timestamp>,
    finalizers: Option<Vec<String>>,
    #[serde(borrow)]
    labels: Option<&'a RawValue>,
    owner_references: Option<&'a RawValue>,
    annotations: Option<&'a RawValue>,
}

/// The fields of a pod that its summary needs.
#[derive(Deserialize)]
struct BriefPod<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
    spec: Option<pods::Spec<'a>>,
    status: Option<pods::Status<'a>>,
}

/// A page of a list.
#[derive(Deserialize)]
pub(crate) struct Page<T> {
    metadata: Option<PageMetadata>,
    pub(crate) items: Option<Vec<T>>,
}

#[derive(Deserialize)]
struct PageMetadata {
    r#continue: Option<String>,
}

impl<T> Page<T> {
    /// Returns the token of the next page, if there is one.
    pub(crate) fn next_token(&self) -> Option<String> {
        self.metadata.as_ref()?.r#continue.clone().filter(|token| !token.is_empty())
    }
}

pub(crate) struct Decoder {
    resource: Arc<Resource>,
    now: Timestamp,
    /// Replicas have equal labels and owners, which are shared. The keys are their JSON.
    labels: HashMap<String, Arc<LabelMap>>,
    owners: HashMap<String, Option<Arc<Owner>>>,
    /// For each owner and state, the number of pods that are kept in full and the index of the last one.
    samples: HashMap<String, (usize, usize)>,
    /// The owners of which a healthy pod is kept in full; `None` if none is to be.
    healthy_samples: Option<HashSet<String>>,
    pub(crate) objects: Vec<Object>,
    /// The memory taken since the caller last reset it.
    pub(crate) bytes: usize,
}

impl Decoder {
    pub(crate) fn new(resource: Arc<Resource>, now: Timestamp, keeps_healthy: bool) -> Self {
        let (labels, owners, samples) = Default::default();
        let healthy_samples = keeps_healthy.then(HashSet::new);
        Self { resource, now, labels, owners, samples, healthy_samples, objects: Vec::new(), bytes: 0 }
    }

    /// Adds the objects of a page. Returns the token of the next page, if there is one.
    pub(crate) fn page(&mut self, json: &str) -> serde_json::Result<Option<String>> {
        let json = &managed_fields::strip(json);
        let raw_page = || serde_json::from_str::<Page<&RawValue>>(json);
        // Parsing is most of the time of a diagnosis, so a page of healthy pods is parsed only once.
        if self.is_for_pods()
            && let Ok(page) = serde_json::from_str::<Page<BriefPod<'_>>>(json)
        {
            let (first, next) = (self.objects.len(), page.next_token());
            let sampled = page.items.into_iter().flatten().map(|pod| self.add_pod(pod));
            let sampled = sampled.collect::<serde_json::Result<Vec<bool>>>()?;
            if sampled.contains(&true) {
                for (offset, item) in
                    raw_page()?.items.iter().flatten().enumerate().filter(|(offset, _)| sampled[*offset])
                {
                    self.complete(first + offset, item.get(), &serde_json::from_str(item.get())?);
                }
            }
            return Ok(next);
        }
        let page = raw_page()?;
        page.items.iter().flatten().try_for_each(|item| self.add(item.get()))?;
        Ok(page.next_token())
    }

    pub(crate) fn one(&mut self, json: &str) -> serde_json::Result<()> {
        self.add(&managed_fields::strip(json))?;
        if let Some(object) = self.objects.last_mut()
            && let ("", kind @ ("ConfigMap" | "Secret")) = object.kind()
        {
            let values = values::summarize(json, kind == "Secret");
            self.bytes += values.iter().flat_map(|values| &values.keys).map(|(key, _)| key.len() + 64).sum::<usize>();
            object.is_undecodable = values.is_none();
            object.body = values.map(|values| Box::new(values) as _);
        }
        Ok(())
    }

    fn is_for_pods(&self) -> bool {
        self.resource.group.is_empty() && self.resource.kind == "Pod"
    }

    /// Adds the summary of a pod. Returns whether the pod is to be kept in full.
    fn add_pod(&mut self, pod: BriefPod<'_>) -> serde_json::Result<bool> {
        let mut object = self.object(&pod.metadata)?;
        let state =
            pods::summarize(&mut object, pod.spec.unwrap_or_default(), &pod.status.unwrap_or_default(), self.now);
        self.bytes += (object.pod.ports.len() + object.pod.claims.len()) * 80 + object.pod.node.len();
        let is_sampled = match (state, &mut self.healthy_samples) {
            (Some(state), _) => self.is_sampled(&object, &state),
            (None, Some(owners)) => {
                let is_first = owners.len() < MAX_HEALTHY_SAMPLES && owners.insert(object.replica_key().to_owned());
                // One replica may fail alone.
                is_first || self.objects.len() < MAX_SAMPLES
            }
            (None, None) => false,
        };
        self.objects.push(object);
        Ok(is_sampled)
    }

    /// Adds the conditions and the body to an object.
    fn complete(&mut self, index: usize, whole: &str, raw: &RawObject<'_>) {
        let object = &mut self.objects[index];
        let (annotations, spec, status) = (text(raw.metadata.annotations), text(raw.spec), text(raw.status));
        object.conditions = conditions::decode(status);
        self.bytes += object.conditions.iter().map(|condition| condition.message.len() + 250).sum::<usize>();
        match bodies::decode(object.kind(), &Json { whole, annotations, spec, status }, self.healthy_samples.is_some())
        {
            Ok(Some((body, bytes))) => {
                object.body = Some(body);
                self.bytes += bytes;
            }
            Ok(None) => {}
            Err(_) => object.is_undecodable = true,
        }
    }

    /// Returns an object with only its metadata.
    fn object(&mut self, metadata: &Metadata<'_>) -> serde_json::Result<Object> {
        let labels = intern(&mut self.labels, &mut self.bytes, text(metadata.labels), |json| part(json).map(Arc::new))?;
        let owner = intern(&mut self.owners, &mut self.bytes, text(metadata.owner_references), |json| {
            let all: Vec<Owner> = part(json)?;
            Ok(all.iter().find(|owner| owner.controller == Some(true)).or(all.first()).cloned().map(Arc::new))
        })?;
        let object = Object {
            resource: Arc::clone(&self.resource),
            namespace: metadata.namespace.to_string(),
            name: metadata.name.to_string(),
            uid: metadata.uid.to_string(),
            labels,
            owner,
            generation: metadata.generation,
            created: metadata.creation_timestamp,
            deleted: metadata.deletion_timestamp,
            finalizers: metadata.finalizers.clone().unwrap_or_default(),
            conditions: Vec::new(),
            body: None,
            is_undecodable: false,
            pod: PodSummary::default(),
            weight: 1,
        };
        self.bytes += OBJECT_BYTES + object.finalizers.iter().map(|name| name.len() + 32).sum::<usize>();
        Ok(object)
    }

    /// Adds one object. If only its metadata can be decoded, it is marked, and the other objects are not affected.
    fn add(&mut self, json: &str) -> serde_json::Result<()> {
        let raw: RawObject<'_> = serde_json::from_str(json)?;
        if let Some(Ok(pod)) = self.is_for_pods().then(|| serde_json::from_str(json)) {
            if !self.add_pod(pod)? {
                return Ok(());
            }
        } else {
            let object = Object { is_undecodable: self.is_for_pods(), ..self.object(&raw.metadata)? };
            self.objects.push(object);
        }
        self.complete(self.objects.len() - 1, json, &raw);
        Ok(())
    }

    /// Whether to keep a pod in full. If not, an earlier pod in the same state stands for it.
    fn is_sampled(&mut self, pod: &Object, state: &str) -> bool {
        let Some(owner) = pod.owner.as_ref().filter(|owner| owner.kind != "Node") else { return true };
        let (count, last) = self.samples.entry(format!("{} {state}", owner.uid)).or_default();
        if *count == MAX_SAMPLES {
            self.objects[*last].weight += 1;
            return false;
        }
        (*count, *last) = (*count + 1, self.objects.len());
        true
    }
}

fn text(raw: Option<&RawValue>) -> &str {
    raw.map_or("null", RawValue::get)
}

fn intern<T: Clone>(
    known: &mut HashMap<String, T>,
    bytes: &mut usize,
    json: &str,
    decode: impl Fn(&str) -> serde_json::Result<T>,
) -> serde_json::Result<T> {
    if let Some(value) = known.get(json) {
        return Ok(value.clone());
    }
    *bytes += json.len() * EXPANSION;
    Ok(known.entry(json.to_owned()).or_insert(decode(json)?).clone())
}
