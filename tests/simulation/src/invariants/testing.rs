//! Helpers for testing invariants against scripted histories.

use serde_json::{Value, json};

use super::Invariant;
use crate::world::{Change, Object, World};

/// A world changed by the test, and the invariant under test.
pub(super) struct History<I> {
    pub(super) world: World,
    invariant: I,
}

/// JSON key that marks an object as deleted.
const DELETED: &str = "gone";

impl<I: Invariant> History<I> {
    pub(super) fn new(invariant: I) -> Self {
        Self { world: World::default(), invariant }
    }

    fn change(&mut self, mut object: Value) -> Result<(), String> {
        self.world.now += 10;
        let is_deleted = object.as_object_mut().expect("an object").remove(DELETED).is_some();
        let key = format!("{}/{}", object["kind"], object["metadata"]["name"]);
        let object = Object::parse(object.to_string().as_bytes()).expect("an object");
        let after = (!is_deleted).then_some(object);
        let before = match &after {
            Some(after) => self.world.objects.insert(key, after.clone()),
            None => self.world.objects.remove(&key),
        };
        self.invariant.check_change(&self.world, &Change { before, after })
    }

    pub(super) fn assert_holds(&mut self, object: Value) {
        assert_eq!(self.change(object), Ok(()));
    }

    pub(super) fn assert_violates(&mut self, object: Value, message: &str) {
        assert_eq!(self.change(object), Err(message.to_owned()));
    }

    pub(super) fn assert_converged(&self) {
        assert_eq!(self.invariant.check_converged(&self.world), Ok(()));
    }

    pub(super) fn assert_unconverged(&self, message: &str) {
        assert_eq!(self.invariant.check_converged(&self.world), Err(message.to_owned()));
    }
}

/// Sets an object's name and a UID derived from it.
pub(super) fn named(mut object: Value, name: &str) -> Value {
    object["metadata"]["name"] = name.into();
    object["metadata"]["namespace"] = "default".into();
    object["metadata"]["uid"] = format!("uid-{name}").into();
    object["metadata"]["generation"] = 1.into();
    object
}

/// Like `named`, with a controller reference to the object named `owner`.
pub(super) fn owned(object: Value, name: &str, owner: &str) -> Value {
    let mut object = named(object, name);
    let kind = if object["kind"] == "Pod" { "ReplicaSet" } else { "Deployment" };
    object["metadata"]["ownerReferences"] = json!([{"kind": kind, "uid": format!("uid-{owner}"), "controller": true}]);
    object
}

pub(super) fn deployment(name: &str, replicas: i64, surge: i64, unavailable: i64) -> Value {
    let strategy =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
    named(json!({"kind": "Deployment", "spec": {"replicas": replicas, "strategy": strategy}}), name)
}

pub(super) fn replica_set_object(name: &str, replicas: i64, owner: &str) -> Value {
    let status = json!({"observedGeneration": 1});
    owned(json!({"kind": "ReplicaSet", "spec": {"replicas": replicas}, "status": status}), name, owner)
}

/// Returns a pod, which is ready if its phase is Running.
pub(super) fn pod(name: &str, owner: &str, phase: &str) -> Value {
    let ready = if phase == "Running" { "True" } else { "False" };
    let status = json!({"phase": phase, "conditions": [{"type": "Ready", "status": ready}]});
    let mut pod = owned(json!({"kind": "Pod", "status": status}), name, owner);
    pod["metadata"]["labels"] = json!({"app": owner});
    pod
}

/// Marks an object as deleted.
pub(super) fn deleted(mut object: Value) -> Value {
    object[DELETED] = true.into();
    object
}
