//! Encoding and decoding of netlink messages and attributes.

/// `NLA_F_NESTED`.
const NESTED: u16 = 1 << 15;

/// A batch of messages that is sent in one system call.
#[derive(Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    /// Number of messages; the sequence number of each is its index.
    len: u32,
    /// Offset of the last message.
    last: usize,
    /// Sequence number of the message that `acknowledge_last` marked.
    pub(super) acknowledged: u32,
}

impl Batch {
    /// Appends a message: its type, flags, fixed header and attributes.
    pub(crate) fn push(&mut self, kind: u16, flags: i32, header: &[u8], fill: impl FnOnce(&mut Attributes<'_>)) {
        let start = self.bytes.len();
        self.last = start;
        self.bytes.extend_from_slice(&[0; 4]); // the length, filled in below
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.bytes.extend_from_slice(&(flags as u16).to_ne_bytes());
        self.bytes.extend_from_slice(&self.len.to_ne_bytes());
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
        self.bytes.extend_from_slice(header);
        pad(&mut self.bytes);
        fill(&mut Attributes(&mut self.bytes));
        let len = (self.bytes.len() - start) as u32;
        self.bytes[start..start + 4].copy_from_slice(&len.to_ne_bytes());
        self.len += 1;
    }

    /// Requests an acknowledgement for the last message.
    pub(crate) fn acknowledge_last(&mut self) {
        self.acknowledged = self.len.saturating_sub(1);
        if let Some(flags) = self.bytes.get_mut(self.last + 6..self.last + 8) {
            let with = u16::from_ne_bytes([flags[0], flags[1]]) | libc::NLM_F_ACK as u16;
            flags.copy_from_slice(&with.to_ne_bytes());
        }
    }

    /// Returns the number of messages.
    pub(crate) fn len(&self) -> u32 {
        self.len
    }

    /// Returns the encoded messages.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Appends attributes to a message.
pub(crate) struct Attributes<'a>(&'a mut Vec<u8>);

impl Attributes<'_> {
    /// Appends a binary attribute.
    pub(crate) fn put(&mut self, kind: u16, value: &[u8]) {
        self.0.extend_from_slice(&(value.len() as u16 + 4).to_ne_bytes());
        self.0.extend_from_slice(&kind.to_ne_bytes());
        self.0.extend_from_slice(value);
        pad(self.0);
    }

    /// Appends a `u32` in host byte order, as rtnetlink expects.
    pub(crate) fn number(&mut self, kind: u16, value: u32) {
        self.put(kind, &value.to_ne_bytes());
    }

    /// Appends a `u32` in network byte order, as netfilter expects.
    pub(crate) fn number_be(&mut self, kind: u16, value: u32) {
        self.put(kind, &value.to_be_bytes());
    }

    /// Appends a NUL-terminated string.
    pub(crate) fn text(&mut self, kind: u16, value: &str) {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.put(kind, &bytes);
    }

    /// Appends a nested attribute.
    pub(crate) fn nest(&mut self, kind: u16, fill: impl FnOnce(&mut Attributes<'_>)) {
        self.nest_after(kind, &[], fill);
    }

    /// Appends a nested attribute whose payload starts with a fixed header.
    pub(crate) fn nest_after(&mut self, kind: u16, header: &[u8], fill: impl FnOnce(&mut Attributes<'_>)) {
        let start = self.0.len();
        self.0.extend_from_slice(&[0; 2]);
        self.0.extend_from_slice(&(kind | NESTED).to_ne_bytes());
        self.0.extend_from_slice(header);
        pad(self.0);
        fill(&mut Attributes(self.0));
        let len = (self.0.len() - start) as u16;
        self.0[start..start + 2].copy_from_slice(&len.to_ne_bytes());
    }
}

fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// A received message.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) kind: u16,
    pub(crate) sequence: u32,
    pub(crate) body: Vec<u8>,
}

/// Splits a datagram into messages. A truncated last message is kept.
pub(crate) fn messages(mut bytes: &[u8]) -> Vec<Message> {
    let mut messages = Vec::new();
    while bytes.len() >= 16 {
        let len = (u32_at(bytes, 0) as usize).clamp(16, bytes.len());
        messages.push(Message {
            kind: u16::from_ne_bytes([bytes[4], bytes[5]]),
            sequence: u32_at(bytes, 8),
            body: bytes[16..len].to_vec(),
        });
        bytes = &bytes[len.next_multiple_of(4).min(bytes.len())..];
    }
    messages
}

/// Iterates over the attributes in a buffer, as type and value.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        if bytes.len() < 4 {
            return None;
        }
        let len = (u16::from_ne_bytes([bytes[0], bytes[1]]) as usize).clamp(4, bytes.len());
        let kind = u16::from_ne_bytes([bytes[2], bytes[3]]) & 0x3fff;
        let value = &bytes[4..len];
        bytes = &bytes[len.next_multiple_of(4).min(bytes.len())..];
        Some((kind, value))
    })
}

/// Returns the value of the first attribute of type `kind`.
pub(crate) fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// Reads a `u32` in host byte order; 0 if out of bounds.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    bytes.get(offset..offset + 4).and_then(|four| four.try_into().ok()).map_or(0, u32::from_ne_bytes)
}

/// Reads a `u16` in host byte order; 0 if out of bounds.
pub(crate) fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    bytes.get(offset..offset + 2).and_then(|two| two.try_into().ok()).map_or(0, u16::from_ne_bytes)
}

/// Decodes a NUL-terminated string.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let mut batch = Batch::default();
        batch.push(16, 1, &[7; 3], |a| {
            a.text(3, "eth0");
            a.nest(18, |a| a.number(1, 5));
        });
        batch.push(17, 1, &[], |_| {});
        let read = messages(batch.bytes());
        assert_eq!((read[0].kind, read[0].sequence, read[1].kind, read[1].sequence), (16, 0, 17, 1));
        let body = &read[0].body[4..];
        assert_eq!(attribute(body, 3), Some(&b"eth0\0"[..]));
        assert_eq!(attribute(body, 18).and_then(|nested| attribute(nested, 1)), Some(&5u32.to_ne_bytes()[..]));
    }

    #[test]
    fn truncated_input_does_not_panic() {
        let mut batch = Batch::default();
        batch.push(16, 1, &[0; 16], |a| a.text(3, "some name"));
        for len in 0..batch.bytes().len() {
            for message in messages(&batch.bytes()[..len]) {
                let _ = attributes(&message.body).count();
            }
        }
    }
}
