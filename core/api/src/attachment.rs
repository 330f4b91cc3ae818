//! VolumeAttachment names for CSI volumes, which controllers, nodes and drivers each compute independently.
//!
//! Source: getAttachmentName and GetUniqueVolumeName in pkg/volume of Kubernetes v1.36.

use sha2::{Digest, Sha256};

/// Prefix of CSI volumes in a Node's `volumesAttached` and `volumesInUse`; `driver^handle` follows.
pub const VOLUME_PREFIX: &str = "kubernetes.io/csi/";

/// Returns the name of the VolumeAttachment for a driver's volume `handle` on a node.
#[must_use]
pub fn name(handle: &str, driver: &str, node: &str) -> String {
    let digest = Sha256::digest(format!("{handle}{driver}{node}"));
    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("csi-{hex}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_length_that_drivers_expect() {
        let one = name("h", "d", "n");
        assert_eq!((one.len(), &one[..4]), (68, "csi-"));
        assert_ne!(one, name("h", "d", "m"));
    }
}
