//! The body of a list, assembled from items that were encoded separately.

use super::encode::Encoder;
use super::wire::{BYTES, field_len, key, varint};
use super::{EncodeError, Field, Kind, MessageRef, Protobuf, envelope};

/// The layout of a list kind. A body is the head, each item's prefix and bare message, and the tail.
#[derive(Debug)]
pub struct ListLayout<'a> {
    protobuf: &'a Protobuf,
    api_version: String,
    kind: String,
    metadata: &'a Field,
    items_tag: u32,
    item: MessageRef,
}

impl<'a> ListLayout<'a> {
    pub(super) fn new(protobuf: &'a Protobuf, api_version: &str, kind: &str) -> Option<Self> {
        let message = protobuf.message(protobuf.find(api_version, kind)?);
        let (metadata, items) = (message.field("metadata")?, message.field("items")?);
        let Kind::Message(item) = items.kind else { return None };
        let (api_version, kind) = (api_version.to_owned(), kind.to_owned());
        Some(Self { protobuf, api_version, kind, metadata, items_tag: items.tag, item })
    }

    /// Returns the message of the items.
    #[must_use]
    pub fn item(&self) -> MessageRef {
        self.item
    }

    /// Appends what precedes an item of this length.
    pub fn write_item_prefix(&self, length: usize, out: &mut Vec<u8>) {
        key(out, self.items_tag, BYTES);
        varint(out, length as u64);
    }

    /// Returns the head and the tail of a list with this JSON as its metadata, and items of these lengths.
    pub fn head_and_tail(
        &self,
        metadata: &[u8],
        lengths: impl Iterator<Item = usize>,
    ) -> Result<[Vec<u8>; 2], EncodeError> {
        let mut encoder = Encoder::new(self.protobuf);
        encoder.element(self.metadata, metadata)?;
        let mut metadata = encoder.finish();
        let length = metadata.len() + lengths.map(|length| field_len(self.items_tag, length)).sum::<usize>();
        let mut head = envelope::head(&self.api_version, &self.kind, length, metadata.len());
        if self.metadata.tag < self.items_tag {
            head.append(&mut metadata);
        }
        let mut tail = metadata;
        envelope::tail(&mut tail);
        Ok([head, tail])
    }
}
