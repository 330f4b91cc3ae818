//! Cache of the protobuf encodings of stored objects, shared by lists and the initial events of watches. Controllers
//! and kubelets that start or reconnect together all read the same objects.

use std::collections::HashMap;

use bytes::Bytes;
use corten_api::protobuf::MessageRef;
use parking_lot::Mutex;

/// The cache's part of the memory limit.
const MEMORY_DIVISOR: usize = 32;
const MAX_BYTES: usize = 128 << 20;
const ENTRY_OVERHEAD: usize = 192;

/// A full cache keeps its entries until it is cleared. Eviction would leave no hits for a list that does not fit.
pub(crate) struct MessageCache {
    max_bytes: usize,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// By the address and length of the object.
    entries: HashMap<(MessageRef, usize, usize), Entry>,
    bytes: usize,
}

struct Entry {
    /// Keeps other objects from getting its address. It counts toward the limit, since the store may have dropped it.
    _object: Bytes,
    encoded: Bytes,
}

impl Default for MessageCache {
    fn default() -> Self {
        Self { max_bytes: (corten_base::memory_limit() / MEMORY_DIVISOR).min(MAX_BYTES), inner: Mutex::default() }
    }
}

impl MessageCache {
    pub(super) fn clear(&self) {
        let entries = std::mem::take(&mut *self.inner.lock());
        drop(entries);
    }

    /// Returns the encoding of `object` as `message`, calling `encode` on a miss.
    pub(super) fn get_or_encode<E>(
        &self,
        message: MessageRef,
        object: &Bytes,
        encode: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let key = (message, object.as_ptr().addr(), object.len());
        if let Some(entry) = self.inner.lock().entries.get(&key) {
            return Ok(entry.encoded.clone());
        }
        let encoded = encode()?;
        let size = object.len() + encoded.len() + ENTRY_OVERHEAD;
        let mut inner = self.inner.lock();
        if inner.bytes + size <= self.max_bytes
            && inner.entries.insert(key, Entry { _object: object.clone(), encoded: encoded.clone() }).is_none()
        {
            inner.bytes += size;
        }
        Ok(encoded)
    }
}

#[cfg(test)]
mod tests {
    use corten_api::protobuf::Protobuf;

    use super::*;

    /// Returns how many of the objects had to be encoded.
    fn misses(cache: &MessageCache, kind: &str, objects: &[Bytes]) -> usize {
        let (message, mut misses) = (Protobuf::shared().find("v1", kind).expect("a message"), 0);
        for object in objects {
            let expected = Bytes::from([kind.as_bytes(), object].concat());
            let encode = || {
                misses += 1;
                Ok::<_, ()>(expected.clone())
            };
            assert_eq!(cache.get_or_encode(message, object, encode), Ok(expected));
        }
        misses
    }

    fn objects(numbers: std::ops::Range<usize>) -> Vec<Bytes> {
        numbers.map(|number| format!("{number:01000}").into()).collect()
    }

    #[test]
    fn an_object_is_encoded_once_for_each_message() {
        let (cache, objects) = (MessageCache::default(), objects(0..10));
        assert_eq!(["Pod", "Pod", "Node", "Pod"].map(|kind| misses(&cache, kind, &objects)), [10, 0, 10, 0]);
        cache.clear();
        assert_eq!(misses(&cache, "Pod", &objects), 10);
    }

    #[test]
    fn an_object_that_replaces_a_dropped_one_is_encoded() {
        let cache = MessageCache::default();
        for number in 0..100 {
            assert_eq!(misses(&cache, "Pod", &objects(number..number + 1)), 1);
        }
    }

    #[test]
    fn a_list_over_the_limit_keeps_the_part_that_fits() {
        let cache = MessageCache { max_bytes: 30 * (1000 + 1003 + ENTRY_OVERHEAD), inner: Mutex::default() };
        let objects = objects(0..100);
        assert_eq!([(); 3].map(|()| misses(&cache, "Pod", &objects)), [100, 70, 70]);
    }
}
