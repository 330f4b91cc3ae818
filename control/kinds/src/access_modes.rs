//! Access modes, shared by PersistentVolumes and PersistentVolumeClaims.

use corten_api::field::FieldErrors;

use crate::text;

const MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
/// Abbreviations for tables, in display order.
const ABBREVIATIONS: [(&str, &str); 4] =
    [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];

/// Legacy annotation that predates `storageClassName`.
pub(crate) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// Formats access modes for tables: `RWO,ROX`.
pub(crate) fn abbreviate(modes: Option<&Vec<String>>) -> String {
    let has = |mode: &str| modes.is_some_and(|modes| modes.iter().any(|candidate| candidate == mode));
    ABBREVIATIONS.iter().filter(|(mode, _)| has(mode)).map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

pub(crate) fn validate(modes: &[String], path: &str, errs: &mut FieldErrors) {
    for mode in modes {
        text::one_of(Some(mode), &MODES, path, errs);
    }
    let (once, others): (Vec<&String>, Vec<&String>) = modes.iter().partition(|mode| *mode == "ReadWriteOncePod");
    if !once.is_empty() && !others.is_empty() {
        errs.forbidden(path, "may not use ReadWriteOncePod with other access modes");
    }
}
