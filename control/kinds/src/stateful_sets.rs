//! StatefulSet strategy.

use corten_api::api::apps::v1::{
    RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
    StatefulSetStatus, StatefulSetUpdateStrategy,
};
use corten_api::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimStatus, PersistentVolumeClaimVolumeSource, PodTemplateSpec, Volume,
};
use corten_api::field::FieldErrors;
use corten_api::meta::ObjectMeta;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::meta::NameRule;
use crate::pods::template;
use crate::table::{AGE, NAME, column, containers, wide};
use crate::{ColumnHead, Subresource, WriteContext, common_warnings, counts, persistent_volume_claims, text};

const ROLLING: &str = "RollingUpdate";
const FORBIDDEN_UPDATE: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";

pub(crate) struct StatefulSets;

impl Kind for StatefulSets {
    type Object = StatefulSet;

    const NAMES: Names<'static> =
        Names { short: &["sts"], categories: &["all"], ..names_of::<StatefulSet>("statefulset") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status, Subresource::Scale];
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Ready"), AGE, wide("Containers"), wide("Images")];
    const GENERATION: bool = true;
    // Pod hostnames are derived from the name.
    const NAME_RULE: NameRule = NameRule::Label;

    fn cells(set: &StatefulSet, _now: Timestamp) -> Vec<Value> {
        let spec = set.spec.clone().unwrap_or_default();
        let ready = set.status.as_ref().and_then(|status| status.ready_replicas).unwrap_or(0);
        let (names, images) = containers(spec.template.spec.as_ref());
        vec![format!("{ready}/{}", spec.replicas.unwrap_or(1)).into(), names.into(), images.into()]
    }

    /// Replaces any `apiVersion` and `kind` of a claim template with those of a claim.
    fn corrected(set: &Value) -> Option<Value> {
        const TYPE: [(&str, &str); 2] = [("apiVersion", "v1"), ("kind", "PersistentVolumeClaim")];
        let is_mistyped = |claim: &Value| TYPE.iter().any(|(key, right)| claim.get(key).is_some_and(|is| is != right));
        let claims = set["spec"]["volumeClaimTemplates"].as_array()?;
        let mut set = claims.iter().any(is_mistyped).then(|| set.clone())?;
        for claim in set["spec"]["volumeClaimTemplates"].as_array_mut()?.iter_mut().filter_map(Value::as_object_mut) {
            claim.extend(TYPE.map(|(key, right)| (key.to_owned(), right.into())));
        }
        Some(set)
    }

    fn default(set: &mut StatefulSet) {
        let spec = set.spec.get_or_insert_default();
        spec.pod_management_policy.get_or_insert_with(|| "OrderedReady".to_owned());
        let strategy = spec.update_strategy.get_or_insert_default();
        if strategy.type_.is_none() {
            strategy.type_ = Some(ROLLING.to_owned());
            strategy.rolling_update.get_or_insert_default();
        }
        if strategy.type_.as_deref() == Some(ROLLING)
            && let Some(rolling) = &mut strategy.rolling_update
        {
            rolling.partition.get_or_insert(0);
        }
        let retention = spec.persistent_volume_claim_retention_policy.get_or_insert_default();
        for field in [&mut retention.when_deleted, &mut retention.when_scaled] {
            field.get_or_insert_with(|| "Retain".to_owned());
        }
        spec.replicas.get_or_insert(1);
        spec.revision_history_limit.get_or_insert(10);
        template::default(&mut spec.template);
        spec.volume_claim_templates.iter_mut().flatten().for_each(default_claim);
    }

    fn prepare(new: &mut StatefulSet, old: Option<&StatefulSet>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        if old.is_none() {
            new.status = Some(StatefulSetStatus { available_replicas: Some(0), ..StatefulSetStatus::default() });
        }
        Ok(())
    }

    fn validate(set: &StatefulSet, old: Option<&StatefulSet>, errs: &mut FieldErrors) {
        let Some(spec) = &set.spec else { return };
        let before = old.and_then(|old| old.spec.as_ref());
        validate_spec(spec, &set.metadata, errs);
        if let Some(before) = before
            && reset_mutable_fields(spec, before) != *before
        {
            errs.forbidden("spec", FORBIDDEN_UPDATE);
        }
    }

    fn warnings(new: &StatefulSet, old: Option<&StatefulSet>) -> Vec<String> {
        let mut warnings = template::warnings(template_of(new), old.and_then(template_of), "spec.template");
        let Some(spec) = &new.spec else { return warnings };
        for (index, claim) in spec.volume_claim_templates.iter().flatten().enumerate() {
            let path = format!("spec.volumeClaimTemplates[{index}]");
            warnings.extend(claim.spec.iter().flat_map(|claim| common_warnings::claim(claim, &path)));
        }
        if spec.revision_history_limit.is_some_and(|limit| limit < 0) {
            let why = "a negative value retains all historical revisions; a value >= 0 is recommended";
            warnings.push(format!("spec.revisionHistoryLimit: {why}"));
        }
        warnings
    }

    fn validate_status(new: &StatefulSet, old: &StatefulSet, errs: &mut FieldErrors) {
        let status = new.status.clone().unwrap_or_default();
        let widen = |count: Option<i32>| count.map(i64::from);
        let numbers = [
            ("replicas", Some(i64::from(status.replicas))),
            ("readyReplicas", widen(status.ready_replicas)),
            ("currentReplicas", widen(status.current_replicas)),
            ("updatedReplicas", widen(status.updated_replicas)),
            ("availableReplicas", widen(status.available_replicas)),
            ("observedGeneration", status.observed_generation),
            ("collisionCount", widen(status.collision_count)),
        ];
        counts::none_negative("status", &numbers, errs);
        let subtotals = [
            ("readyReplicas", status.ready_replicas),
            ("currentReplicas", status.current_replicas),
            ("updatedReplicas", status.updated_replicas),
            ("availableReplicas", status.available_replicas),
        ];
        let all = i64::from(status.replicas);
        counts::none_above(all, "cannot be greater than status.replicas", "status", &subtotals, errs);
        let ready = i64::from(status.ready_replicas.unwrap_or(0));
        counts::none_above(ready, "cannot be greater than status.readyReplicas", "status", &subtotals[3..], errs);
        let before = old.status.as_ref().and_then(|status| status.collision_count);
        counts::not_decremented(status.collision_count, before, "status.collisionCount", errs);
    }
}

fn template_of(object: &StatefulSet) -> Option<&PodTemplateSpec> {
    object.spec.as_ref().map(|spec| &spec.template)
}

fn default_claim(claim: &mut PersistentVolumeClaim) {
    claim.spec.get_or_insert_default().volume_mode.get_or_insert_with(|| "Filesystem".to_owned());
    let status = claim.status.get_or_insert_with(PersistentVolumeClaimStatus::default);
    status.phase.get_or_insert_with(|| "Pending".to_owned());
}

/// Returns the new spec with all mutable fields reset to their old values.
fn reset_mutable_fields(new: &StatefulSetSpec, old: &StatefulSetSpec) -> StatefulSetSpec {
    StatefulSetSpec {
        replicas: old.replicas,
        ordinals: old.ordinals.clone(),
        template: old.template.clone(),
        update_strategy: old.update_strategy.clone(),
        revision_history_limit: old.revision_history_limit,
        persistent_volume_claim_retention_policy: old.persistent_volume_claim_retention_policy.clone(),
        min_ready_seconds: old.min_ready_seconds,
        ..new.clone()
    }
}

fn validate_spec(spec: &StatefulSetSpec, metadata: &ObjectMeta, errs: &mut FieldErrors) {
    match spec.pod_management_policy.as_deref().unwrap_or_default() {
        "" => errs.required("spec.podManagementPolicy", ""),
        "OrderedReady" | "Parallel" => {}
        other => errs.invalid("spec.podManagementPolicy", other, "must be 'OrderedReady' or 'Parallel'"),
    }
    if let Some(strategy) = &spec.update_strategy {
        validate_strategy(strategy, errs);
    }
    if let Some(policy) = &spec.persistent_volume_claim_retention_policy {
        validate_retention(policy, errs);
    }
    for (index, claim) in spec.volume_claim_templates.iter().flatten().enumerate() {
        let path = format!("spec.volumeClaimTemplates[{index}].spec");
        claim.spec.iter().for_each(|claim| persistent_volume_claims::validate_spec(claim, &path, errs));
    }
    counts::not_negative(spec.replicas, "spec.replicas", errs);
    counts::not_negative(spec.min_ready_seconds, "spec.minReadySeconds", errs);
    let start = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start);
    counts::not_negative(start, "spec.ordinals.start", errs);
    if let Some(service) = spec.service_name.as_deref().filter(|name| !name.is_empty()) {
        text::dns_label(service, "spec.serviceName", errs);
    }
    template::validate_selector(&spec.selector, errs);
    template::validate_match(&spec.selector, &spec.template, "spec.template", errs);
    template::validate(&effective_template(spec), metadata, "spec.template", errs);
    template::validate_long_running(&spec.template, "StatefulSet", "spec.template", errs);
}

/// Returns the template as the controller uses it: without a hostname or subdomain, which it sets, and with a volume for
/// each claim template, replacing any volume of the same name.
fn effective_template(spec: &StatefulSetSpec) -> PodTemplateSpec {
    let mut template = spec.template.clone();
    let claims = spec.volume_claim_templates.iter().flatten().filter_map(|claim| claim.metadata.name.clone());
    if let Some(pod) = &mut template.spec {
        (pod.hostname, pod.subdomain) = (None, None);
        for name in claims {
            let volumes = pod.volumes.get_or_insert_default();
            let source = PersistentVolumeClaimVolumeSource { claim_name: name.clone(), ..Default::default() };
            let volume = Volume { name: name.clone(), persistent_volume_claim: Some(source), ..Volume::default() };
            match volumes.iter_mut().find(|volume| volume.name == name) {
                Some(same) => *same = volume,
                None => volumes.push(volume),
            }
        }
    }
    template
}

fn validate_strategy(strategy: &StatefulSetUpdateStrategy, errs: &mut FieldErrors) {
    let path = "spec.updateStrategy";
    let rolling = strategy.rolling_update.as_ref();
    match (strategy.type_.as_deref().unwrap_or_default(), rolling) {
        ("", _) => errs.required(path, ""),
        ("OnDelete", Some(rolling)) => {
            let why = "only allowed for updateStrategy 'RollingUpdate'";
            text::invalid_value(rolling, why, format_args!("{path}.rollingUpdate"), errs);
        }
        (ROLLING, Some(rolling)) => validate_rolling(rolling, errs),
        ("OnDelete" | ROLLING, None) => {}
        _ => text::invalid_value(strategy, "must be 'RollingUpdate' or 'OnDelete'", path, errs),
    }
}

fn validate_rolling(rolling: &RollingUpdateStatefulSetStrategy, errs: &mut FieldErrors) {
    counts::not_negative(rolling.partition, "spec.updateStrategy.rollingUpdate.partition", errs);
    if let Some(unavailable) = &rolling.max_unavailable {
        let path = "spec.updateStrategy.rollingUpdate.maxUnavailable";
        counts::validate_int_or_percent(unavailable, path, errs);
        if counts::int_or_percent_value(unavailable) == 0 {
            text::invalid_value(unavailable, "cannot be 0", path, errs);
        }
        counts::at_most_100_percent(unavailable, path, errs);
    }
}

fn validate_retention(policy: &StatefulSetPersistentVolumeClaimRetentionPolicy, errs: &mut FieldErrors) {
    for (field, value) in [("whenDeleted", &policy.when_deleted), ("whenScaled", &policy.when_scaled)] {
        let value = value.as_deref().unwrap_or_default();
        if !["Retain", "Delete"].contains(&value) {
            let path = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
            errs.not_supported(path, value, &["Retain", "Delete"]);
        }
    }
}
