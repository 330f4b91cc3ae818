//! Profiles from a `KubeSchedulerConfiguration`.

use crate::{Profile, Scoring, profiles};

fn read(rest: &str) -> Result<Vec<Profile>, String> {
    let text = format!("apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n{rest}");
    profiles(text.as_bytes()).map_err(|error| error.to_string())
}

fn plugins(plugins: &str) -> String {
    format!("profiles: [{{plugins: {{{plugins}}}}}]")
}

fn arguments(plugin: &str, arguments: &str) -> String {
    format!("profiles: [{{pluginConfig: [{{name: {plugin}, args: {{{arguments}}}}}]}}]")
}

fn shape(points: &str) -> String {
    let strategy = format!("type: RequestedToCapacityRatio, requestedToCapacityRatio: {{shape: [{points}]}}");
    arguments("NodeResourcesFit", &format!("scoringStrategy: {{{strategy}}}"))
}

#[test]
fn file_overrides_only_the_given_fields() {
    let usual = Profile::default;
    let weighted = |name: &str, weight| vec![(name.to_owned(), weight)];
    for (text, expected) in [
        ("leaderElection: {leaderElect: false}".to_owned(), usual()),
        ("percentageOfNodesToScore: 7".to_owned(), Profile { percentage_of_nodes: Some(7), ..usual() }),
        (
            "percentageOfNodesToScore: 7\nprofiles: [{schedulerName: a, percentageOfNodesToScore: 9}]".to_owned(),
            Profile { name: "a".into(), percentage_of_nodes: Some(9), ..usual() },
        ),
        (
            plugins("multiPoint: {disabled: [{name: NodePorts}], enabled: [{name: TaintToleration}]}"),
            Profile { disabled: vec!["NodePorts".into()], weights: weighted("TaintToleration", 1), ..usual() },
        ),
        (
            arguments(
                "NodeResourcesFit",
                "scoringStrategy: {type: MostAllocated, resources: [{name: a/b, weight: 3}]}",
            ),
            Profile { scoring: Scoring::MostAllocated, scored_resources: weighted("a/b", 3), ..usual() },
        ),
        (
            shape("{utilization: 0, score: 2}, {utilization: 90, score: 10}"),
            Profile { scoring: Scoring::RequestedToCapacityRatio(vec![(0, 2), (90, 10)]), ..usual() },
        ),
        (arguments("InterPodAffinity", "hardPodAffinityWeight: 0"), Profile { hard_affinity_weight: 0, ..usual() }),
        (arguments("PodTopologySpread", "defaultingType: List"), Profile { spread_by_default: false, ..usual() }),
    ] {
        assert_eq!(read(&text), Ok(vec![expected]), "{text}");
    }
}

#[test]
fn plugins_with_disabled_score_still_filter() {
    let text = plugins("score: {disabled: [{name: '*'}], enabled: [{name: ImageLocality, weight: 5}]}");
    let profile = read(&text).expect("a profile").remove(0);
    assert_eq!(crate::plugins::weights(&profile).into_iter().filter(|weight| *weight != 0).collect::<Vec<_>>(), [5]);
    assert!(profile.is_enabled("NodeResourcesFit"));
}

#[test]
fn invalid_and_unsupported_settings_are_rejected() {
    for (text, expected) in [
        ("extenders: []".to_owned(), "unknown field `extenders`"),
        ("percentageOfNodesToScore: 101".to_owned(), "Invalid value: 101: must be from 0 to 100"),
        ("profiles: [{}, {}]".to_owned(), r#"profiles[1].schedulerName: Duplicate value: "default-scheduler""#),
        ("percentageOfNodesToScore: '50'".to_owned(), "percentageOfNodesToScore: invalid type: string \"50\""),
        (plugins("score: {enabled: [{name: a, weight: x}]}"), "profiles[0].plugins.score.enabled[0].weight: invalid"),
        (plugins("filter: {}"), "unknown field `filter`"),
        (plugins("score: {enabled: [{name: '*'}]}"), r#"plugins.score.enabled[0].name: Unsupported value: "*""#),
        (
            plugins("multiPoint: {disabled: [{name: '*'}]}, score: {enabled: [{name: NodeAffinity}]}"),
            "must not be disabled in multiPoint",
        ),
        (arguments("Coscheduling", ""), "unknown variant `Coscheduling`"),
        (arguments("InterPodAffinity", "hardPodAffinityWeight: 1, more: 1"), "unknown field `more`"),
        (arguments("NodeAffinity", "addedAffinity: {required: {}}"), "a field is unknown or missing: parsed as {}"),
        (arguments("PodTopologySpread", "defaultingType: List, defaultConstraints: [{}]"), "must be empty"),
        (shape(""), "shape: Required value"),
        (shape("{utilization: 5, score: 1}, {utilization: 5, score: 2}"), "must be strictly increasing"),
        (shape("{utilization: 5, score: 11}"), "shape[0].score: Invalid value: 11"),
    ] {
        let why = read(&text).expect_err(&text);
        assert!(why.contains(expected), "{text}: {why}");
    }
    let why = profiles(b"apiVersion: v1\nkind: Pod").expect_err("another kind").to_string();
    assert_eq!(why, "apiVersion must be kubescheduler.config.k8s.io/v1");
}
