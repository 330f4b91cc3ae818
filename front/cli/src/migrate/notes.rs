//! The report of a migration.

use std::collections::BTreeMap;
use std::fmt;

use corten_api::json::{name, namespace};
use serde_json::Value;

use crate::portable::kind;
use crate::printable;

/// The sections, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Section {
    /// Objects that the cluster creates by itself, which are only counted.
    Recreated,
    LeftOut,
    Changed,
    Decision,
}

/// The objects to which each note applies.
#[derive(Default)]
pub(super) struct Notes(BTreeMap<(Section, String), Vec<String>>);

/// The notes about one object.
pub(super) struct ObjectNotes<'a> {
    all: &'a mut Notes,
    object: String,
}

impl Notes {
    pub(super) fn about(&mut self, object: &Value) -> ObjectNotes<'_> {
        let path = format!("{}/{}", namespace(object), name(object));
        ObjectNotes { all: self, object: format!("{} {}", kind(object), path.trim_start_matches('/')) }
    }
}

impl ObjectNotes<'_> {
    pub(super) fn add(&mut self, section: Section, note: impl Into<String>) {
        let objects = self.all.0.entry((section, note.into())).or_default();
        if objects.last() != Some(&self.object) {
            objects.push(self.object.clone());
        }
    }

    pub(super) fn changed(&mut self, note: impl Into<String>) {
        self.add(Section::Changed, note);
    }

    pub(super) fn decide(&mut self, note: impl Into<String>) {
        self.add(Section::Decision, note);
    }
}

impl fmt::Display for Notes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut current = None;
        for ((section, note), objects) in &self.0 {
            let heading = match section {
                Section::Recreated => "Left out, because they are generated or have ended",
                Section::LeftOut => "Left out",
                Section::Changed => "Changed",
                Section::Decision => "Needs a decision",
            };
            if current.replace(section) != Some(section) {
                writeln!(f, "{heading}:")?;
            }
            match section {
                Section::Recreated => writeln!(f, "  {}: {}", printable(note), objects.len())?,
                _ => {
                    writeln!(f, "  {}", printable(note))?;
                    objects.iter().try_for_each(|object| writeln!(f, "    {}", printable(object)))?;
                }
            }
        }
        Ok(())
    }
}
