//! The servers that a pod's variables name. Many programs do not log which of them they cannot reach.

use super::Mistake;
use crate::messages::connections::FailedConnection;
use crate::object::Object;
use crate::report::{Cause, Source};
use crate::rules::containers::Container;
use crate::rules::{Context, dependencies, network_policies, text};
use crate::snapshot::Lookup;

const MAX_SERVERS: usize = 10;

pub(super) fn pod<'a>(cx: &Context<'a>, pod: &'a Object) -> Vec<Mistake> {
    let configured = Container::all(pod).filter(Container::has_run).flat_map(|container| {
        container.env().iter().filter_map(move |variable| {
            let name = variable.name.as_str();
            Some((container, name, FailedConnection::configured(name, variable.value.as_deref()?)?))
        })
    });
    let mut mistakes = Vec::new();
    for (container, name, mut connection) in configured.take(MAX_SERVERS) {
        connection.is_lookup = match dependencies::find_service(cx, &pod.namespace, &connection.host) {
            Lookup::Found(_) => connection.port.is_none() && network_policies::blocked_dns(cx, pod).is_some(),
            Lookup::Missing if !dependencies::is_local_name(pod, &connection.host) => true,
            _ => continue,
        };
        let name = text::word(name);
        let finding =
            container.finding(Cause::ConnectionFailed, format!("will fail if it uses the server in variable {name}"));
        let finding = finding.with(Source::Spec, format!("env: {name}"));
        let explained = dependencies::explain(cx, container, &connection, "", &finding).unwrap_or_default();
        let errors = explained.findings.into_iter().filter(|it| it.severity == finding.severity && it.is_explained());
        mistakes.extend(errors.map(|finding| match finding.cause {
            Cause::NetworkPolicyBlocked => Mistake::Likely(finding.warning()),
            _ => Mistake::Possible(finding.warning()),
        }));
    }
    if mistakes.is_empty() && pod.pod.ready_since.is_some() {
        mistakes.extend(network_policies::blocked_dns(cx, pod).map(Mistake::Possible));
    }
    mistakes
}
