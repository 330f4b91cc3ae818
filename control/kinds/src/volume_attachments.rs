//! VolumeAttachment strategy.

use corten_api::api::storage::v1::VolumeAttachment;
use corten_api::field::{FieldErrors, Problem};
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, boolean, column};
use crate::{ColumnHead, Subresource, WriteContext, meta, text};

/// Maximum length of an attach or detach error message, in bytes.
const MAX_ERROR_MESSAGE_LENGTH: usize = 1024;

pub(crate) struct VolumeAttachments;

impl Kind for VolumeAttachments {
    type Object = VolumeAttachment;

    const NAMES: Names<'static> = names_of::<VolumeAttachment>("volumeattachment");
    const UNCONDITIONAL_UPDATE: bool = false;
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        ColumnHead { title: "Attacher", kind: "string", format: "name", description: "", priority: 0 },
        column("PV"),
        column("Node"),
        boolean("Attached"),
        AGE,
    ];

    fn cells(attachment: &VolumeAttachment, _now: Timestamp) -> Vec<Value> {
        let spec = &attachment.spec;
        vec![
            spec.attacher.clone().into(),
            spec.source.persistent_volume_name.clone().unwrap_or_default().into(),
            spec.node_name.clone().into(),
            attachment.status.as_ref().is_some_and(|status| status.attached).into(),
        ]
    }

    fn default(attachment: &mut VolumeAttachment) {
        attachment.status.get_or_insert_default();
        if let Some(spec) = &mut attachment.spec.source.inline_volume_spec {
            crate::persistent_volumes::default_source(spec);
        }
    }

    fn validate(attachment: &VolumeAttachment, old: Option<&VolumeAttachment>, errs: &mut FieldErrors) {
        let spec = &attachment.spec;
        text::driver_name(&spec.attacher, "spec.attacher", errs);
        match (&spec.source.inline_volume_spec, spec.source.persistent_volume_name.as_deref()) {
            (None, None) => {
                errs.required("spec.source", "must specify exactly one of inlineVolumeSpec and persistentVolumeName");
            }
            (Some(_), Some(_)) => {
                errs.forbidden("spec.source", "must specify exactly one of inlineVolumeSpec and persistentVolumeName");
            }
            (None, Some("")) => {
                errs.required("spec.source.persistentVolumeName", "must specify non empty persistentVolumeName");
            }
            (None, Some(_)) => {}
            (Some(volume), None) => {
                crate::persistent_volumes::validate_inline_spec(volume, "spec.source.inlineVolumeSpec", errs);
            }
        }
        text::subdomain(&spec.node_name, "spec.nodeName", errs);
        if let Some(old) = old {
            text::unchanged(spec, &old.spec, "spec", errs);
        }
    }

    fn prepare_status(
        new: &mut VolumeAttachment,
        old: &VolumeAttachment,
        _cx: &WriteContext<'_>,
    ) -> Result<(), Status> {
        meta::reset_for_status(&mut new.metadata, &old.metadata);
        Ok(())
    }

    fn validate_status(attachment: &VolumeAttachment, _old: &VolumeAttachment, errs: &mut FieldErrors) {
        let Some(status) = &attachment.status else { return };
        let bytes: usize =
            status.attachment_metadata.iter().flatten().map(|(key, value)| key.len() + value.len()).sum();
        if bytes > 256 << 10 {
            errs.push("status.attachmentMetadata", Problem::TooLong(256 << 10));
        }
        for (field, error) in [("attachError", &status.attach_error), ("detachError", &status.detach_error)] {
            let length = error.as_ref().and_then(|error| error.message.as_ref()).map_or(0, String::len);
            if length > MAX_ERROR_MESSAGE_LENGTH {
                errs.push(format!("status.{field}.message"), Problem::TooLong(MAX_ERROR_MESSAGE_LENGTH));
            }
        }
    }
}
