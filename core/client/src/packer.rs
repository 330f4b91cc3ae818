//! Compression of cached objects as JSON.
//!
//! Objects of one kind are small and similar, so they compress poorly on their own. A few samples serve as a shared
//! dictionary, which leaves roughly the unique content of each object.

use std::io;
use std::sync::Arc;

use corten_api::Typed;
use parking_lot::Mutex;
use zstd::bulk::{Compressor, Decompressor};

/// The fastest level; higher ones gain little with a dictionary.
const LEVEL: i32 = 1;
const MAX_SAMPLE_BYTES: usize = 4096;

/// Compresses objects of one kind.
pub(crate) struct Packer(Mutex<(Compressor<'static>, Decompressor<'static>)>);

/// A compressed object. Clones share the bytes.
#[derive(Clone)]
pub(crate) struct Packed {
    packer: Arc<Packer>,
    bytes: Arc<[u8]>,
    /// Length of its JSON.
    length: u32,
}

impl Packer {
    /// Creates a packer whose dictionary is built from `samples`.
    pub(crate) fn from_samples<'a, K: Typed + 'a>(samples: impl Iterator<Item = &'a K>) -> io::Result<Arc<Self>> {
        let mut dictionary = Vec::new();
        for sample in samples {
            dictionary.extend(sample.to_json()?.into_iter().take(MAX_SAMPLE_BYTES));
        }
        let contexts = (Compressor::with_dictionary(LEVEL, &dictionary)?, Decompressor::with_dictionary(&dictionary)?);
        Ok(Arc::new(Self(Mutex::new(contexts))))
    }

    pub(crate) fn pack(self: &Arc<Self>, object: &impl Typed) -> io::Result<Packed> {
        let text = object.to_json()?;
        let bytes = self.0.lock().0.compress(&text)?;
        let length = u32::try_from(text.len()).map_err(io::Error::other)?;
        Ok(Packed { packer: Arc::clone(self), bytes: bytes.into(), length })
    }
}

impl Packed {
    pub(crate) fn unpack<K: Typed>(&self) -> io::Result<K> {
        let text = self.packer.0.lock().1.decompress(&self.bytes, self.length())?;
        Ok(K::from_json(&text)?)
    }

    /// Length of its JSON.
    pub(crate) fn length(&self) -> usize {
        self.length as usize
    }

    /// Whether both share the same allocation.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.bytes, &other.bytes)
    }
}

#[cfg(test)]
mod tests {
    use corten_api::api::core::v1::{ConfigMap, Pod};
    use serde_json::json;

    use super::*;

    #[test]
    fn similar_objects_compress_well() {
        let object = |number: usize| {
            let pod = json!({"metadata": {"name": format!("web-{number}"), "uid": format!("{:032x}", number * 7919)},
                "spec": {"schedulerName": "default-scheduler", "preemptionPolicy": "PreemptLowerPriority",
                    "containers": [{"name": "main", "image": "registry.local/team/service:1.2.3"}]}});
            Pod::from_value(pod).expect("a pod")
        };
        let samples: Vec<Pod> = (0..8).map(object).collect();
        let packer = Packer::from_samples(samples.iter()).expect("a packer");
        let packed = packer.pack(&object(1234)).expect("packs");
        assert_eq!(packed.unpack::<Pod>().expect("opens"), object(1234));
        assert!(packed.bytes.len() * 3 < object(1234).to_json().expect("text").len(), "{} bytes", packed.bytes.len());
        // An object unlike the samples also round-trips.
        let other = ConfigMap::from_value(json!({"data": {"text": "ä\u{0}".repeat(10_000)}})).expect("a ConfigMap");
        assert_eq!(packer.pack(&other).expect("packs").unpack::<ConfigMap>().expect("opens"), other);
    }
}
