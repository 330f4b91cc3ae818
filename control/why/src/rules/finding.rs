//! Builds and merges findings.

use super::text::shorten;
use crate::object::{Condition, Event, Object};
use crate::report::{Cause, Detail, Evidence, Finding, Origin, Ref, Severity, Source};

const MAX_FINDINGS: usize = 20;
const MAX_EVIDENCE: usize = 10;

/// The result of examining an object.
#[derive(Clone, Default)]
pub(super) struct Diagnosis {
    pub(super) findings: Vec<Finding>,
    pub(super) is_progressing: bool,
    /// Whether something that it depends on could not be read.
    pub(super) is_partial: bool,
}

impl Diagnosis {
    pub(super) fn progressing() -> Self {
        Self { is_progressing: true, ..Self::default() }
    }

    pub(super) fn has_findings(&self) -> bool {
        !self.findings.is_empty()
    }

    pub(super) fn has_errors(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity == Severity::Error)
    }

    /// Adds a finding. The same finding of another pod of the same workload is only counted.
    pub(super) fn add(&mut self, new: Finding) {
        let is_same = |known: &&mut Finding| {
            let is_replica =
                known.object.kind == "Pod" && new.object.kind == "Pod" && workload(known) == workload(&new);
            known.cause == new.cause && known.summary == new.summary && (is_replica || known.object == new.object)
        };
        if let Some(known) = self.findings.iter_mut().find(is_same) {
            known.count += if known.object == new.object { 0 } else { new.count };
            known.severity = known.severity.min(new.severity);
        } else if self.findings.len() < MAX_FINDINGS {
            self.findings.push(new);
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.is_progressing |= other.is_progressing;
        self.is_partial |= other.is_partial;
        other.findings.into_iter().for_each(|finding| self.add(finding));
    }

    /// Changes each finding.
    pub(super) fn map(self, change: impl FnMut(Finding) -> Finding) -> Self {
        Self { findings: self.findings.into_iter().map(change).collect(), ..self }
    }
}

/// Returns where a finding's path begins, if that is above the pod. Replicas meet while their paths are only the pod.
fn workload(finding: &Finding) -> Option<&Ref> {
    finding.path.first().filter(|first| first.kind != "Pod" && first.kind != "ReplicaSet")
}

impl From<Finding> for Diagnosis {
    fn from(finding: Finding) -> Self {
        Self { findings: vec![finding], ..Self::default() }
    }
}

impl Finding {
    /// Creates an error. The summary must be equal for the replicas of a workload, so that they are merged.
    pub(super) fn new(cause: Cause, object: &Object, summary: impl AsRef<str>) -> Self {
        let owner = object.owner.as_ref().map(|owner| owner.uid.clone());
        let origin = Origin { owner, created: object.created, ..Origin::default() };
        Self { count: object.weight, origin, ..Self::about(cause, object.reference(), summary) }
    }

    /// Creates an error about something that need not be an API object.
    pub(super) fn about(cause: Cause, object: Ref, summary: impl AsRef<str>) -> Self {
        Self {
            cause,
            severity: Severity::Error,
            summary: shorten(summary.as_ref()),
            object,
            path: Vec::new(),
            count: 1,
            origin: Origin::default(),
            evidence: Vec::new(),
            next_step: String::new(),
            undo_step: None,
            log: None,
            detail: None,
            has_reason: false,
        }
    }

    /// Whether a pod's finding has a reason in its summary, or is about another object.
    pub(super) fn is_explained(&self) -> bool {
        !self.path.is_empty() || self.has_reason
    }

    /// Appends the reason of the failure to the summary.
    pub(super) fn because(self, reason: &str) -> Self {
        let summary = shorten(&format!("{}: {reason}.", self.summary.trim_end_matches('.')));
        Self { summary, has_reason: true, ..self }
    }

    pub(super) fn with_detail(self, detail: Detail) -> Self {
        Self { detail: Some(detail), ..self }
    }

    /// Records the object that does not exist, or lacks a key.
    pub(super) fn lacking(self, kind: &'static str, name: &str) -> Self {
        self.with_detail(Detail::Missing { kind, name: name.to_owned() })
    }

    pub(super) fn warning(self) -> Self {
        Self { severity: Severity::Warning, ..self }
    }

    /// Adds evidence, unless it is empty.
    pub(super) fn with(mut self, source: Source, text: impl AsRef<str>) -> Self {
        let evidence = Evidence { source, text: shorten(text.as_ref().trim()) };
        if !evidence.text.is_empty() && self.evidence.len() < MAX_EVIDENCE && !self.evidence.contains(&evidence) {
            self.evidence.push(evidence);
        }
        self
    }

    pub(super) fn with_event(self, event: Option<&Event>) -> Self {
        let source = if event.is_some_and(Event::quotes_container) { Source::Log } else { Source::Event };
        self.with(source, event.map_or("", |event| &event.message))
    }

    pub(super) fn with_condition(self, condition: &Condition) -> Self {
        if condition.type_.is_empty() {
            return self;
        }
        let state = format!("{} is {}", condition.type_, condition.status);
        let parts = [state.as_str(), condition.reason.as_str(), condition.message.as_str()];
        self.with(Source::Status, parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": "))
    }

    /// Appends the command that undoes a rollout to the next step.
    pub(super) fn undo(self, command: &str) -> Self {
        let step = shorten(&format!("To go back: {command}."));
        Self { undo_step: Some(step.clone()), ..self.next(step) }
    }

    /// Appends a sentence to the next step.
    pub(super) fn next(mut self, step: impl AsRef<str>) -> Self {
        if !self.next_step.is_empty() {
            self.next_step.push(' ');
        }
        self.next_step += &shorten(step.as_ref());
        self
    }
}
