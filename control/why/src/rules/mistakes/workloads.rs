//! Workloads that their own settings stop or slow down.

use corten_api::quantity::Quantity;

use super::{Mistake, finding};
use crate::object::Object;
use crate::optional::{OrEmpty, amount};
use crate::report::{Cause, Source};
use crate::rules::containers::Container;
use crate::rules::text::{self, kubectl};

use crate::rules::{Context, SERVICE};
use crate::snapshot::has_labels;

/// The share of its CPU limit from which a container counts as throttled.
const THROTTLED_PERCENT: i64 = 90;

pub(super) fn pod(cx: &Context<'_>, pod: &Object) -> Vec<Mistake> {
    Container::all(pod).filter(Container::is_running).filter_map(|container| throttled(cx, container)).collect()
}

fn throttled(cx: &Context<'_>, container: Container<'_>) -> Option<Mistake> {
    let millis = |amount: Option<&str>| Some(amount?.parse::<Quantity>().ok()?.millis());
    let pod = container.pod;
    let limit = millis(container.limit("cpu")).filter(|limit| *limit > 0)?;
    let metrics = cx.get(("metrics.k8s.io", "PodMetrics"), &pod.namespace, &pod.name).found()?;
    let usage = &metrics.as_metrics().containers.or_empty().iter().find(|it| it.name == container.name)?.usage;
    let used = millis(amount(usage, "cpu"))?;
    (used.saturating_mul(100) / limit >= THROTTLED_PERCENT).then(|| {
        let finding = container.finding(Cause::CpuThrottled, format!("is slowed down by its CPU limit of {limit}m"));
        let step = text::edit(pod, "Raise or remove resources.limits.cpu");
        Mistake::Likely(finding.warning().with(Source::Status, format!("it uses {used}m")).next(step))
    })
}

pub(super) fn stopped(workload: &Object) -> Option<Mistake> {
    let name = text::name(workload);
    if workload.as_workload().spec.suspend {
        let resume = kubectl(workload, format!(r#"patch {name} -p '{{"spec":{{"suspend":false}}}}'"#));
        let finding = finding(workload, "It is suspended, so it starts no pods.", "suspend: true");
        return Some(Mistake::Latent(finding.next(format!("To resume it: {resume}."))));
    }
    (workload.as_workload().spec.replicas == Some(0)).then(|| {
        let step = format!("To start it: {}.", kubectl(workload, format!("scale {name} --replicas=1")));
        Mistake::Latent(finding(workload, "It is scaled to 0, so it runs no pods.", "replicas: 0").next(step))
    })
}

/// Reports a StatefulSet whose pods have no names under the headless Service that selects them.
pub(super) fn service_name(cx: &Context<'_>, set: &Object) -> Option<Mistake> {
    let name = set.as_workload().spec.service_name.as_str();
    let mut headless = cx.list(SERVICE, &set.namespace)?;
    headless.retain(|service| {
        let (service, labels) = (service.as_service(), set.as_workload().pod_labels());
        service.is_headless() && !service.selector().is_empty() && has_labels(labels, service.selector())
    });
    let summary =
        format!("Its pods have no DNS names, because serviceName {name:?} is no headless Service that selects them.");
    let names = text::list(headless.iter().map(|service| &service.name));
    let finding =
        finding(set, summary, format!("its headless Services: {}", if names.is_empty() { "none" } else { &names }))
            .next("Create a Service of that name with clusterIP: None, and use the hosts POD.SERVICE.");
    match () {
        () if headless.iter().any(|service| service.name == name) => None,
        () if headless.is_empty() => {
            (set.as_workload().spec.replicas.unwrap_or(1) > 1).then_some(Mistake::Latent(finding))
        }
        () => Some(Mistake::Likely(finding)),
    }
}

pub(super) fn cron_job(cron: &Object) -> Option<Mistake> {
    let (spec, status) = (&cron.as_workload().spec, &cron.as_workload().status);
    let schedule = &spec.schedule;
    let mut fields = schedule.split_whitespace();
    let minute = fields.next().unwrap_or_default();
    let hour = fields.next().unwrap_or("*");
    let report = |summary: &str, change: &str| {
        finding(cron, summary, format!("schedule: {schedule}")).next(text::edit(cron, change))
    };
    Some(match () {
        () if spec.suspend => stopped(cron)?,
        () if spec.starting_deadline_seconds == Some(0) => Mistake::Likely(report(
            "Every run is too late, because startingDeadlineSeconds is 0.",
            "Raise or remove it",
        )),
        () if minute == "*" && hour != "*" && !hour.contains('-') => Mistake::Likely(report(
            "The schedule runs every minute of its hours, because its first field is *.",
            "To run once in each of those hours, begin it with 0",
        )),
        () if status.active > 1 => Mistake::Likely(report(
            "Its runs overlap, because each takes longer than the interval and concurrencyPolicy allows that.",
            "Set concurrencyPolicy to Forbid, and limit the Jobs with activeDeadlineSeconds",
        )),
        () if status.last_schedule_time.is_none() && spec.time_zone.is_none() && hour != "*" => {
            Mistake::Latent(report("It has not run yet, and its schedule has no timeZone.", "For local time, set one"))
        }
        () => return None,
    })
}
