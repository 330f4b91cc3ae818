//! Pins the JSON that running shims and existing state files use.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{ContainerState, PodSpec, Propagation, Resources, User};

#[track_caller]
fn assert_rewritten<T: Serialize + DeserializeOwned>(input: &str, expected: &str) -> T {
    let value: T = serde_json::from_str(input).expect("parsed");
    assert_eq!(serde_json::to_string(&value).expect("serialized"), expected);
    value
}

#[track_caller]
fn assert_round_trip<T: Serialize + DeserializeOwned>(json: &str) -> T {
    assert_rewritten(json, json)
}

#[test]
fn pod_spec_json_is_stable() {
    let json = concat!(
        r#"{"uid":"u","namespace":"a","name":"p","hostname":"h","host_network":true,"host_pid":false,"#,
        r#""host_ipc":true,"share_pid":true,"sysctls":[["kernel/shmmax","1"]],"own_users":true,"resources":"#,
        r#"{"cpu_shares":2,"cpu_quota":-1,"memory_limit":4,"memory_high":3,"memory_min":1,"memory_low":2,"#,
        r#""pids_limit":7,"cpuset":"0-3","huge_pages":[["2MB",0]]},"qos":"Burstable","grace":{"secs":30,"nanos":0}}"#,
    );
    let spec: PodSpec = assert_round_trip(json);
    assert!(spec.user_namespace);
    let external = PodSpec { privileged: true, handler: "other".to_owned(), ..spec };
    assert_eq!(serde_json::to_string(&external).expect("serialized"), json);
}

#[test]
fn optional_pod_spec_fields_have_defaults() {
    let json = concat!(
        r#"{"uid":"","namespace":"","name":"","hostname":"","host_network":false,"host_pid":false,"#,
        r#""host_ipc":false,"resources":{},"qos":"BestEffort"}"#,
    );
    assert_rewritten::<PodSpec>(json, &serde_json::to_string(&PodSpec::default()).expect("serialized"));
    let unlimited = concat!(
        r#"{"cpu_shares":null,"cpu_quota":null,"memory_limit":null,"memory_high":null,"memory_min":null,"#,
        r#""memory_low":null,"pids_limit":null,"cpuset":null,"huge_pages":[]}"#,
    );
    assert_rewritten::<Resources>("{}", unlimited);
}

#[test]
fn container_state_json_is_stable() {
    assert_round_trip::<ContainerState>(concat!(
        r#"{"id":"1","name":"c","attempt":2,"image":"sha256:1","mounted":["sha256:2"],"pid":7,"#,
        r#""user":{"uid":1,"gid":2,"groups":[2,3]},"started_at":1700000000000000001,"#,
        r#""exit":{"code":137,"signal":9,"oom_killed":true,"at":1700000000000000002}}"#,
    ));
    assert_rewritten::<ContainerState>(
        r#"{"id":"1","name":"c","attempt":0,"image":"","started_at":5}"#,
        concat!(
            r#"{"id":"1","name":"c","attempt":0,"image":"","mounted":[],"pid":null,"user":null,"#,
            r#""started_at":5,"exit":null}"#,
        ),
    );
}

#[test]
fn user_json_is_stable() {
    assert_round_trip::<User>(r#"{"name":"app","uid":1,"gid":2,"groups":[3],"strict":true}"#);
    assert_rewritten::<User>(
        r#"{"name":"","groups":[]}"#,
        r#"{"name":"","uid":null,"gid":null,"groups":[],"strict":false}"#,
    );
}

#[test]
fn propagation_json_is_stable() {
    assert_round_trip::<[Propagation; 3]>(r#"["None","HostToContainer","Bidirectional"]"#);
}
