//! Settings that are valid, but often not what their author meant. They are checked only for a named object.

mod access;
mod config;
mod data;
pub(super) mod dns;
mod routes;
mod servers;
mod workloads;

use super::finding::Diagnosis;
use super::{
    CLAIM, CRON_JOB, Context, DEPLOYMENT, INGRESS, JOB, POD, SERVICE, STATEFUL_SET, VOLUME, network_policies,
    references,
};
use crate::object::Object;
use crate::report::{Cause, Finding, Source};

/// A setting, by how likely it is to be wrong.
enum Mistake {
    /// A warning.
    Likely(Finding),
    /// A warning if the object has a finding that it may explain, and otherwise a risk.
    Possible(Finding),
    /// A risk.
    Latent(Finding),
}

/// Adds the mistakes of an object. The reads are optional, because no state depends on them.
pub(super) fn add<'a>(cx: &Context<'a>, object: &'a Object, diagnosis: &mut Diagnosis) {
    let is_failing = diagnosis.has_findings();
    let mistakes = cx.optionally(|| match object.kind() {
        POD => {
            let mut all =
                Vec::from_iter([config::pod, data::pod, workloads::pod].iter().flat_map(|rule| rule(cx, object)));
            if diagnosis.findings.iter().all(|finding| !finding.is_explained()) {
                all.extend(servers::pod(cx, object));
            }
            all
        }
        INGRESS => routes::ingress(cx, object),
        _ if diagnosis.has_errors() => Vec::new(),
        SERVICE => Vec::from_iter(routes::service(cx, object)),
        STATEFUL_SET => Vec::from_iter(workloads::stopped(object).or_else(|| workloads::service_name(cx, object))),
        DEPLOYMENT | JOB => Vec::from_iter(workloads::stopped(object)),
        CRON_JOB => Vec::from_iter(workloads::cron_job(object)),
        CLAIM if cx.depth.get() == 1 => data::claim(cx, object),
        VOLUME => Vec::from_iter(data::volume(object)),
        network_policies::POLICY => Vec::from_iter(access::policy(cx, object)),
        (super::permissions::RBAC, "RoleBinding" | "ClusterRoleBinding") => Vec::from_iter(access::binding(cx, object)),
        _ => Vec::new(),
    });
    let mistakes = mistakes.into_iter().chain(dns::ignored(object).map(Mistake::Likely));
    cx.optionally(|| diagnosis.findings.iter_mut().for_each(|finding| references::add_lookalikes(cx, finding)));
    for mistake in mistakes {
        match mistake {
            Mistake::Likely(finding) => diagnosis.add(finding),
            Mistake::Possible(finding) if is_failing => diagnosis.add(finding),
            Mistake::Possible(finding) | Mistake::Latent(finding) => cx.add_risk(finding),
        }
    }
}

/// Creates the finding for a setting, which is its evidence.
fn finding(object: &Object, summary: impl AsRef<str>, setting: impl AsRef<str>) -> Finding {
    Finding::new(Cause::SuspectSetting, object, summary).warning().with(Source::Spec, setting)
}
