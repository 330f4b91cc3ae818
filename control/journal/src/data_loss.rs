//! Recognizes the writes after which a controller deletes volume data, although they delete no claim.

use serde_json::Value;

/// Returns whether replacing `current` with `next`, which is null for a deletion, may delete a volume's data.
#[must_use]
pub fn may_delete_volume_data(current: &Value, next: &Value) -> bool {
    let before = &current["spec"];
    let after = if next.is_null() { before } else { &next["spec"] };
    let changes = |field: &str| before[field] != after[field];
    match (current["apiVersion"].as_str(), current["kind"].as_str()) {
        (Some("v1"), Some("PersistentVolume")) => {
            let policy = "persistentVolumeReclaimPolicy";
            after[policy] == "Delete" && (next.is_null() || changes(policy) || changes("claimRef"))
        }
        (Some("apps/v1"), Some("StatefulSet")) => {
            let policy = "persistentVolumeClaimRetentionPolicy";
            let shrinks = after["replicas"].as_u64() < before["replicas"].as_u64() || changes("ordinals");
            let deletes = |event: &str| after[policy][event] == "Delete" && !after["volumeClaimTemplates"][0].is_null();
            (next.is_null() && deletes("whenDeleted")) || (shrinks && deletes("whenScaled"))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reclaim_and_retention_policies_decide() {
        let volume = |policy: &str| json!({"apiVersion": "v1", "kind": "PersistentVolume", "spec": {"persistentVolumeReclaimPolicy": policy}});
        let set = |replicas: u32, event: &str| {
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": {"replicas": replicas,
                "volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": {event: "Delete"}}})
        };
        for (current, next, expected) in [
            (volume("Retain"), volume("Delete"), true),
            (volume("Delete"), volume("Delete"), false),
            (volume("Delete"), Value::Null, true),
            (volume("Retain"), Value::Null, false),
            (set(3, "whenScaled"), set(1, "whenScaled"), true),
            (set(1, "whenScaled"), set(3, "whenScaled"), false),
            (set(3, "whenDeleted"), set(1, "whenDeleted"), false),
            (set(3, "whenDeleted"), Value::Null, true),
            (set(3, "whenScaled"), Value::Null, false),
        ] {
            assert_eq!(may_delete_volume_data(&current, &next), expected, "{current} {next}");
        }
    }
}
