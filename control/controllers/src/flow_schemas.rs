//! Maintains the `Dangling` condition of each FlowSchema: whether its priority level is missing.
//!
//! Behaviour: `syncFlowSchemaStatus` in k8s.io/apiserver/pkg/util/flowcontrol/apf_controller.go.

use corten_api::api::flowcontrol::v1::{FlowSchema, FlowSchemaCondition, PriorityLevelConfiguration};
use corten_api::meta::Time;
use corten_base::Timestamp;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::json;

use crate::context::{Context, Error};

const DANGLING: &str = "Dangling";

pub(crate) async fn run(cx: Context) {
    let (schemas, levels) = (cx.informers.get::<FlowSchema>(), cx.informers.get::<PriorityLevelConfiguration>());
    // There are few of them, so one key covers them all.
    let queue = cx.queue.clone();
    schemas.on_change(move |_, _| queue.add(Key::default()));
    let queue = cx.queue.clone();
    levels.on_change(move |old, new| {
        if old.is_none() || new.is_none() {
            queue.add(Key::default());
        }
    });
    tokio::join!(schemas.synced(), levels.synced());
    cx.run_workers(1, move |cx, _| sync(cx, schemas.clone(), levels.clone())).await;
}

/// Returns the desired conditions of a schema, or `None` if they are up to date.
fn plan(schema: &FlowSchema, level_exists: bool, now: Timestamp) -> Option<Vec<FlowSchemaCondition>> {
    let level = schema.spec.as_ref().map(|spec| spec.priority_level_configuration.name.as_str()).unwrap_or_default();
    let references = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?}");
    let (status, reason, end) = if level_exists {
        ("False", "Found", "and it exists")
    } else {
        ("True", "NotFound", "but there is no such object")
    };
    let message = format!("{references} {end}");
    let mut conditions = schema.status.clone().and_then(|status| status.conditions).unwrap_or_default();
    let at = conditions.iter().position(|condition| condition.type_.as_deref() == Some(DANGLING));
    let before = at.map(|at| conditions.remove(at));
    let same = before.as_ref().filter(|condition| condition.status.as_deref() == Some(status));
    if same.is_some_and(|condition| condition.message.as_ref() == Some(&message)) {
        return None;
    }
    conditions.push(FlowSchemaCondition {
        type_: Some(DANGLING.to_owned()),
        status: Some(status.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: same.and_then(|condition| condition.last_transition_time.clone()).or(Some(Time(now))),
    });
    Some(conditions)
}

async fn sync(
    cx: Context,
    schemas: Informer<FlowSchema>,
    levels: Informer<PriorityLevelConfiguration>,
) -> Result<Next, Error> {
    let now = cx.config.clock.now();
    for schema in schemas.list() {
        let level = schema.spec.as_ref().map(|spec| spec.priority_level_configuration.name.clone());
        let level_exists = levels.get("", &level.unwrap_or_default()).is_some();
        let Some(conditions) = plan(&schema, level_exists, now) else { continue };
        let metadata = json!({"uid": schema.uid(), "resourceVersion": schema.resource_version()});
        let patch = Patch::Merge(json!({"metadata": metadata, "status": {"conditions": conditions}}));
        cx.patch_status(&*schema, patch).await?;
    }
    Ok(Next::Wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_dangles_as_long_as_its_level_is_missing() {
        let level = json!({"priorityLevelConfiguration": {"name": "a"}});
        let schema = json!({"metadata": {"name": "s"}, "spec": level});
        let mut schema: FlowSchema = serde_json::from_value(schema).expect("a flow schema");
        let mut lines = String::new();
        for (level_exists, second) in [(false, 1), (false, 2), (true, 3), (true, 4), (false, 5)] {
            let conditions = plan(&schema, level_exists, Timestamp::from_second(second).expect("a time"));
            let shown = conditions.as_ref().map_or("nothing".to_owned(), |all| json!(all).to_string());
            lines.push_str(&format!("{second}: {shown}\n"));
            if conditions.is_some() {
                schema.status.get_or_insert_default().conditions = conditions;
            }
        }
        expect_test::expect![[r#"
            1: [{"lastTransitionTime":"1970-01-01T00:00:01Z","message":"This FlowSchema references the PriorityLevelConfiguration object named \"a\" but there is no such object","reason":"NotFound","status":"True","type":"Dangling"}]
            2: nothing
            3: [{"lastTransitionTime":"1970-01-01T00:00:03Z","message":"This FlowSchema references the PriorityLevelConfiguration object named \"a\" and it exists","reason":"Found","status":"False","type":"Dangling"}]
            4: nothing
            5: [{"lastTransitionTime":"1970-01-01T00:00:05Z","message":"This FlowSchema references the PriorityLevelConfiguration object named \"a\" but there is no such object","reason":"NotFound","status":"True","type":"Dangling"}]
        "#]]
        .assert_eq(&lines);
    }
}
