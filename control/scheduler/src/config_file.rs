//! Parser for kube-scheduler's configuration file, a `KubeSchedulerConfiguration`.
//!
//! Spec: <https://kubernetes.io/docs/reference/config-api/kube-scheduler-config.v1/>
//! Invariant: unsupported settings that would affect placement are rejected.

use std::ops::RangeInclusive;

use corten_api::api::core::v1::NodeAffinity;
use corten_api::codec::{self, DecodeError};
use corten_api::field::FieldErrors;
use serde::Deserialize;
use serde_json::Value;

use crate::plugins::PLUGINS;
use crate::profile::{AddedAffinity, Profile, Scoring};

const TYPE: [(&str, &str); 2] =
    [("apiVersion", "kubescheduler.config.k8s.io/v1"), ("kind", "KubeSchedulerConfiguration")];
/// Ignored fields: they configure a standalone scheduler process.
const IGNORED_FIELDS: [&str; 6] = [
    "clientConnection",
    "delayCacheUntilActive",
    "enableContentionProfiling",
    "enableProfiling",
    "leaderElection",
    "parallelism",
];
/// Wildcard in a list of disabled plugins.
const ALL: &str = "*";
const PERCENT: RangeInclusive<i64> = 0..=100;

/// Parses the profiles of a `KubeSchedulerConfiguration` in YAML or JSON. Returns the default profile if it lists none.
///
/// # Errors
///
/// Lists each invalid field, or the first unknown one.
pub fn profiles(text: &[u8]) -> Result<Vec<Profile>, DecodeError> {
    let (value, strict_errors) = codec::yaml(text)?;
    if !strict_errors.is_empty() {
        return Err(DecodeError(strict_errors.strict_message()));
    }
    let mut fields = value.as_object().cloned().unwrap_or_default();
    for (field, expected) in TYPE {
        if fields.shift_remove(field).is_none_or(|given| given != expected) {
            return Err(DecodeError(format!("{field} must be {expected}")));
        }
    }
    fields.retain(|field, _| !IGNORED_FIELDS.contains(&field.as_str()));
    let file: File =
        serde_path_to_error::deserialize(Value::from(fields)).map_err(|error| DecodeError(error.to_string()))?;
    let mut errs = FieldErrors::default();
    let profiles = file.into_profiles(&mut errs);
    let messages: Vec<String> = errs.0.iter().map(ToString::to_string).collect();
    if messages.is_empty() { Ok(profiles) } else { Err(DecodeError(messages.join("; "))) }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct File {
    percentage_of_nodes_to_score: Option<u32>,
    profiles: Vec<Entry>,
}

impl File {
    fn into_profiles(mut self, errs: &mut FieldErrors) -> Vec<Profile> {
        let percentage_of_nodes = self.percentage_of_nodes_to_score;
        check_range("percentageOfNodesToScore", percentage_of_nodes.unwrap_or(0).into(), PERCENT, errs);
        if self.profiles.is_empty() {
            self.profiles.push(Entry::default());
        }
        let mut profiles: Vec<Profile> = Vec::new();
        for (index, entry) in self.profiles.into_iter().enumerate() {
            let path = format!("profiles[{index}]");
            let mut profile = Profile { percentage_of_nodes, ..Profile::default() };
            entry.apply(&mut profile, &path, errs);
            if profiles.iter().any(|other| other.name == profile.name) {
                errs.duplicate(format!("{path}.schedulerName"), &profile.name);
            }
            profiles.push(profile);
        }
        profiles
    }
}

/// A profile's overrides of the defaults.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Entry {
    scheduler_name: String,
    percentage_of_nodes_to_score: Option<u32>,
    plugins: Plugins,
    plugin_config: Vec<Arguments>,
}

impl Entry {
    fn apply(self, profile: &mut Profile, path: &str, errs: &mut FieldErrors) {
        if !self.scheduler_name.is_empty() {
            profile.name = self.scheduler_name;
        }
        if let Some(percentage) = self.percentage_of_nodes_to_score {
            check_range(format!("{path}.percentageOfNodesToScore"), percentage.into(), PERCENT, errs);
            profile.percentage_of_nodes = Some(percentage);
        }
        self.plugins.apply(profile, &format!("{path}.plugins"), errs);
        for (index, arguments) in self.plugin_config.into_iter().enumerate() {
            arguments.apply(profile, &format!("{path}.pluginConfig[{index}].args"), errs);
        }
    }
}

/// Plugin selection. A plugin is fully enabled, enabled without scoring, or disabled.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Plugins {
    multi_point: PluginSet,
    /// Has no effect: a plugin's PreScore runs exactly when its Score does.
    pre_score: PluginSet,
    score: PluginSet,
}

impl Plugins {
    fn apply(&self, profile: &mut Profile, path: &str, errs: &mut FieldErrors) {
        for (point, set) in [("multiPoint", &self.multi_point), ("preScore", &self.pre_score), ("score", &self.score)] {
            set.validate(&format!("{path}.{point}"), errs);
        }
        for name in plugin_names() {
            let scored = self.score.weight(name);
            if self.multi_point.disables(name) {
                if scored.is_some() {
                    errs.invalid(format!("{path}.score.enabled"), name, "must not be disabled in multiPoint");
                }
                profile.disabled.push(name.to_owned());
            } else if self.score.disables(name) {
                profile.weights.push((name.to_owned(), 0));
            } else if let Some(weight) = scored.or(self.multi_point.weight(name)) {
                profile.weights.push((name.to_owned(), weight));
            }
        }
    }
}

fn plugin_names() -> Vec<&'static str> {
    PLUGINS.iter().map(|(name, ..)| *name).collect()
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PluginSet {
    enabled: Vec<Weighted>,
    disabled: Vec<Weighted>,
}

impl PluginSet {
    fn validate(&self, path: &str, errs: &mut FieldErrors) {
        let known = plugin_names();
        let known_or_all = [&known[..], &[ALL]].concat();
        for (list, plugins, names) in [("enabled", &self.enabled, known), ("disabled", &self.disabled, known_or_all)] {
            for (index, plugin) in plugins.iter().enumerate().filter(|(_, plugin)| !names.contains(&&*plugin.name)) {
                errs.not_supported(format!("{path}.{list}[{index}].name"), &plugin.name, &names);
            }
        }
    }

    /// Returns the weight of a plugin that this set enables.
    fn weight(&self, plugin: &str) -> Option<i64> {
        self.enabled.iter().find(|entry| entry.name == plugin).map(Weighted::weight)
    }

    fn disables(&self, plugin: &str) -> bool {
        self.weight(plugin).is_none() && self.disabled.iter().any(|entry| entry.name == plugin || entry.name == ALL)
    }
}

/// A plugin or a resource.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Weighted {
    name: String,
    #[serde(default)]
    weight: u32,
}

impl Weighted {
    /// As upstream, a missing or zero weight means 1.
    fn weight(&self) -> i64 {
        self.weight.max(1).into()
    }
}

#[derive(Deserialize)]
#[serde(tag = "name", content = "args", deny_unknown_fields, rename_all_fields = "camelCase")]
enum Arguments {
    InterPodAffinity { hard_pod_affinity_weight: i64 },
    NodeAffinity { added_affinity: Value },
    NodeResourcesFit { scoring_strategy: Strategy },
    PodTopologySpread { defaulting_type: Defaulting, default_constraints: Option<Vec<Value>> },
}

#[derive(Deserialize, PartialEq)]
enum Defaulting {
    System,
    List,
}

impl Arguments {
    fn apply(self, profile: &mut Profile, path: &str, errs: &mut FieldErrors) {
        match self {
            Self::InterPodAffinity { hard_pod_affinity_weight: weight } => {
                profile.hard_affinity_weight =
                    check_range(format!("{path}.hardPodAffinityWeight"), weight, PERCENT, errs);
            }
            Self::NodeAffinity { added_affinity } => match affinity(&added_affinity) {
                Ok(affinity) => profile.added_affinity = affinity,
                Err(why) => errs.invalid_omit_value(format!("{path}.addedAffinity"), why),
            },
            Self::NodeResourcesFit { scoring_strategy } => {
                scoring_strategy.apply(profile, &format!("{path}.scoringStrategy"), errs);
            }
            Self::PodTopologySpread { defaulting_type, default_constraints } => {
                if default_constraints.is_some_and(|all| !all.is_empty()) {
                    errs.forbidden(
                        format!("{path}.defaultConstraints"),
                        "must be empty: set topologySpreadConstraints on the pods instead",
                    );
                }
                profile.spread_by_default = defaulting_type == Defaulting::System;
            }
        }
    }
}

fn affinity(given: &Value) -> Result<AddedAffinity, String> {
    let read = serde_path_to_error::deserialize::<_, NodeAffinity>(given).map_err(|error| error.to_string())?;
    // Deserialization ignores unknown fields, and a misspelled one would match all nodes.
    let parsed = serde_json::to_value(&read).map_err(|error| error.to_string())?;
    if parsed == *given {
        Ok(AddedAffinity::from_api(&read))
    } else {
        Err(format!("a field is unknown or missing: parsed as {parsed}"))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Strategy {
    r#type: StrategyType,
    #[serde(default)]
    resources: Vec<Weighted>,
    #[serde(default)]
    requested_to_capacity_ratio: Ratio,
}

#[derive(Deserialize)]
enum StrategyType {
    LeastAllocated,
    MostAllocated,
    RequestedToCapacityRatio,
}

impl Strategy {
    fn apply(self, profile: &mut Profile, path: &str, errs: &mut FieldErrors) {
        if !self.resources.is_empty() {
            let scored = self.resources.iter().enumerate().map(|(index, resource)| {
                (
                    resource.name.clone(),
                    check_range(format!("{path}.resources[{index}].weight"), resource.weight(), 1..=100, errs),
                )
            });
            profile.scored_resources = scored.collect();
        }
        profile.scoring = match self.r#type {
            StrategyType::LeastAllocated => Scoring::LeastAllocated,
            StrategyType::MostAllocated => Scoring::MostAllocated,
            StrategyType::RequestedToCapacityRatio => {
                self.requested_to_capacity_ratio.scoring(&format!("{path}.requestedToCapacityRatio.shape"), errs)
            }
        };
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ratio {
    shape: Vec<Point>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Point {
    utilization: i64,
    score: i64,
}

impl Ratio {
    fn scoring(&self, path: &str, errs: &mut FieldErrors) -> Scoring {
        if self.shape.is_empty() {
            errs.required(path, "must have at least one point");
        }
        if !self.shape.is_sorted_by(|left, right| left.utilization < right.utilization) {
            errs.invalid_omit_value(path, "utilization must be strictly increasing");
        }
        let points = self.shape.iter().enumerate().map(|(index, point)| {
            let utilization = check_range(format!("{path}[{index}].utilization"), point.utilization, PERCENT, errs);
            (utilization, check_range(format!("{path}[{index}].score"), point.score, 0..=10, errs))
        });
        Scoring::RequestedToCapacityRatio(points.collect())
    }
}

/// Returns `value`, adding an error to `errs` if it is out of range.
fn check_range(path: impl Into<String>, value: i64, range: RangeInclusive<i64>, errs: &mut FieldErrors) -> i64 {
    if !range.contains(&value) {
        errs.invalid(path, value, format!("must be from {} to {}", range.start(), range.end()));
    }
    value
}
