//! Ingresses and Services that send requests elsewhere than expected.

use std::collections::BTreeSet;

use corten_api::api::networking::v1::HTTPIngressPath;

use super::{Mistake, finding};
use crate::log::has_any;
use crate::object::Object;
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding};
use crate::rules::ingresses::controller;
use crate::rules::{Context, POD, text};
use crate::snapshot::selector;

const KEEP_REST: &str = "Remove it, or use the path /PREFIX(/|$)(.*), of type ImplementationSpecific, with /$2";

pub(super) fn ingress(cx: &Context<'_>, ingress: &Object) -> Vec<Mistake> {
    let ignored = controller::current_events(cx, ingress).into_iter().filter(|it| it.reason == "AnnotationIgnored");
    let ignored = ignored.map(|event| {
        let finding = Finding::new(Cause::SuspectSetting, ingress, "An annotation has no effect.").warning();
        Mistake::Possible(finding.with_event(Some(event)).next(text::edit_object(ingress, "Correct or remove it")))
    });
    let others = unused_certificate(ingress).into_iter().chain(old_prefix(ingress));
    ingress.as_ingress().paths().filter_map(|rule| path(ingress, rule)).chain(ignored).chain(others).collect()
}

fn path(ingress: &Object, rule: &HTTPIngressPath) -> Option<Mistake> {
    let path = rule.path.or_empty();
    let kind = rule.path_type.as_str();
    let report = |summary: String, change: &str| {
        finding(ingress, summary, format!("path: {path}, pathType: {kind}")).next(text::edit_object(ingress, change))
    };
    let Some(target) = ingress.as_ingress().annotation("rewrite-target") else {
        let is_pattern = path.contains(['*', '(']) && ingress.as_ingress().annotation("use-regex") != Some("true");
        return is_pattern.then(|| {
            let summary = format!("Path {path} is compared literally, because use-regex is not set.");
            Mistake::Possible(report(summary, "Use a plain path of type Prefix, or set that annotation"))
        });
    };
    let groups = path.matches('(').count() - path.matches("(?:").count();
    let highest = target.split('$').skip(1).filter_map(|rest| rest.get(..1)?.parse::<usize>().ok()).max();
    let problem = match highest {
        Some(number) if number > groups => format!("uses ${number}, for which path {path} has no capture group"),
        Some(1) if path.contains("(/|$)(") && groups == 2 => format!("keeps only the slash of {path}, not the rest"),
        None if kind != "Exact" && !path.ends_with('$') && !target.contains('$') && target != path => {
            format!("replaces the whole path of every request below {path}")
        }
        _ => return None,
    };
    Some(Mistake::Likely(report(format!("The rewrite-target {target} {problem}."), KEEP_REST)))
}

fn unused_certificate(ingress: &Object) -> Option<Mistake> {
    let spec = &ingress.as_ingress().spec;
    let secured: Vec<&String> = spec.tls.or_empty().iter().flat_map(|tls| tls.hosts.or_empty()).collect();
    let covers = |name: &str, host: &str| name == host || name.strip_prefix('*').is_some_and(|end| host.ends_with(end));
    let hosts: Vec<&str> = spec.rules.or_empty().iter().filter_map(|rule| rule.host.as_deref()).collect();
    let plain = hosts.iter().find(|host| !secured.is_empty() && !secured.iter().any(|name| covers(name, host)))?;
    let is_misspelled = secured.iter().any(|name| !hosts.iter().any(|host| covers(name, host)));
    let setting = format!("tls.hosts: {}", text::list(&secured));
    let finding = finding(ingress, format!("Host {plain} is not among the TLS hosts."), setting)
        .next(text::edit_object(ingress, "If it needs HTTPS, add it there and to the certificate"));
    Some(if is_misspelled { Mistake::Likely(finding) } else { Mistake::Latent(finding) })
}

fn old_prefix(ingress: &Object) -> Option<Mistake> {
    let mut keys = ingress.as_ingress().annotations.keys();
    let key = keys.find(|key| {
        key.strip_prefix("ingress.kubernetes.io/").is_some_and(|name| ingress.as_ingress().annotation(name).is_none())
    })?;
    let finding = finding(ingress, format!("Annotation {key} has a prefix that the ingress proxy does not read."), key);
    Some(Mistake::Possible(finding.next(text::edit_object(ingress, "Use the prefix ingress.corten.dev"))))
}

/// Reports a selector that spans workloads, unless they look like versions of one application.
pub(super) fn service(cx: &Context<'_>, service: &Object) -> Option<Mistake> {
    let labels = service.as_service().selector();
    if labels.is_empty() || service.as_service().is_headless() {
        return None;
    }
    let mut pods = cx.select(POD, &service.namespace, labels)?;
    let port = service.as_service().ports().first()?;
    pods.retain(|pod| pod.pod.ready_since.is_some() && crate::rules::ports::target_number(port, pod).is_some());
    let workloads: BTreeSet<String> = pods.iter().filter_map(|pod| text::template(pod)).collect();
    let is_version = |pod: &&Object| {
        has_any(&pod.name, &["canary", "blue", "green"])
            || ["version", "track"].iter().any(|key| pod.labels.contains_key(*key))
    };
    (workloads.len() > 1).then(|| {
        let summary = format!("The Service spreads its traffic over several workloads: {}.", text::list(&workloads));
        let finding = finding(service, summary, format!("selector: {}", selector(labels)))
            .next(text::edit_object(service, "If only one should get it, narrow the selector"));
        if pods.iter().any(is_version) { Mistake::Latent(finding) } else { Mistake::Likely(finding) }
    })
}
