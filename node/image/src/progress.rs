//! The progress of a pull.

/// A step of a pull.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// The image exists and has a manifest for the platform.
    Resolved {
        /// Digest of the manifest or index that the name refers to.
        digest: &'a str,
        /// Digest of the config.
        id: &'a str,
    },
    /// A layer is already in the store.
    Exists {
        /// Digest of its blob.
        digest: &'a str,
    },
    /// State of a blob that is not in the store yet. All layers are announced before the first download starts.
    Downloading {
        /// Digest of the blob.
        digest: &'a str,
        /// Bytes so far.
        received: u64,
        /// Bytes in total.
        size: u64,
    },
    /// A layer is being unpacked, which may begin during its download.
    Extracting {
        /// Digest of its blob.
        digest: &'a str,
        /// Bytes of the blob so far.
        read: u64,
        /// Bytes in total.
        size: u64,
    },
    /// A layer is unpacked.
    Extracted {
        /// Digest of its blob.
        digest: &'a str,
    },
    /// All blobs are in the store.
    Unpacking,
}
