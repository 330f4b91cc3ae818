//! Tests of the translation, from Compose files to manifests.

use expect_test::{expect, expect_file};
use serde_json::json;

use super::{Manifests, Placement, Target, translate};
use crate::images::LocalImage;
use crate::load::Options;
use crate::load::tests::{project, relative};

pub(crate) fn convert(file: &str) -> Result<Manifests, String> {
    let project = project(&[("compose.yaml", file)], &Options::default(), &[])?;
    let target = Target { node: Some("node-1".to_owned()), address: Some("192.0.2.1".to_owned()), ..Target::default() };
    translate(&project, &target).map_err(|error| relative(&format!("{error:#}")))
}

#[test]
fn a_project_becomes_clean_manifests() {
    let manifests = convert(include_str!("testdata/shop.yaml")).unwrap();
    let documents: Vec<String> = manifests.objects().map(|object| serde_saphyr::to_string(object).unwrap()).collect();
    expect_file!["testdata/shop.manifests.yaml"].assert_eq(&documents.join("---\n"));
    assert_eq!(manifests.warnings, [""; 0]);
}

#[test]
fn the_kind_and_strategy_follow_from_the_service() {
    let cases = [
        ("tty: true", "Deployment RollingUpdate"),
        ("restart: 'no'", "Job "),
        ("restart: 'no', expose: [80]", "Deployment RollingUpdate"),
        ("deploy: {mode: replicated-job}", "Job "),
        ("volumes: [/data]", "Deployment Recreate"),
        ("volumes: ['/srv:/data']", "Deployment Recreate"),
        ("volumes: ['/srv:/data:ro'], tmpfs: /tmp", "Deployment RollingUpdate"),
        ("volumes: [/data], deploy: {update_config: {order: start-first}}", "Deployment RollingUpdate"),
        ("network_mode: ''", "Deployment RollingUpdate"),
        ("network_mode: host", "Deployment Recreate"),
    ];
    for (keys, expected) in cases {
        let object =
            convert(&format!("services: {{a: {{image: i, {keys}}}}}")).unwrap().workloads[0].object.json().clone();
        let (kind, strategy) = (&object["kind"], &object["spec"]["strategy"]["type"]);
        assert_eq!(format!("{} {}", crate::json::text(kind), crate::json::text(strategy)), expected, "{keys}");
    }
}

#[test]
fn only_stateless_services_are_replaced_quickly() {
    let cases = [
        ("ports: ['80:80'], tmpfs: /tmp", Some("10s")),
        ("annotations: {corten.dev/replace-after: 1m}", Some("1m")),
        ("restart: 'no'", None),
        ("volumes: [/data], deploy: {update_config: {order: start-first}}", None),
        ("volumes: [{type: volume, target: /data, read_only: true}]", None),
        ("volumes: ['/srv:/data:ro']", None),
        ("ports: ['127.0.0.1:80:80']", None),
        ("deploy: {update_config: {order: stop-first}}", None),
        ("network_mode: host", None),
    ];
    for (keys, expected) in cases {
        let object =
            convert(&format!("services: {{a: {{image: i, {keys}}}}}")).unwrap().workloads[0].object.json().clone();
        let annotations = &object["spec"]["template"]["metadata"]["annotations"];
        assert_eq!(annotations["corten.dev/replace-after"].as_str(), expected, "{keys}");
    }
}

#[test]
fn the_revision_changes_only_with_the_pod() {
    let revision = |keys: &str, content: &str| {
        let file =
            format!("services: {{a: {{image: i, configs: [c], {keys}}}}}\nconfigs: {{c: {{content: {content}}}}}");
        convert(&file).unwrap().workloads[0].revision.clone()
    };
    let original = revision("environment: [A=1, B=2]", "one");
    assert_eq!(original, revision("scale: 3, environment: {B: 2, A: 1}", "one"));
    assert_ne!(original, revision("environment: [A=1, B=3]", "one"));
    assert_ne!(original, revision("environment: [A=1, B=2]", "two"));
}

#[test]
fn values_that_cannot_be_honoured_are_reported() {
    let services = [
        "my_db: {image: i}, my.db2: {image: i}",
        "a_b: {image: i}, a-b: {image: i}",
        "a: {image: i, container_name: b}, b: {image: i}",
        "a: {image: i, ports: ['80:80']}, b: {image: i, ports: ['80:81']}",
        "a: {image: i, ports: ['127.0.0.1::80']}",
        "a: {image: i, ports: ['[::1]:80:80']}",
        "a: {image: i, user: node}",
        "a: {image: i, ulimits: {nofile: 1}, restart: on-failure}",
        "a: {image: i, restart: sometimes}",
        "a: {image: i, network_mode: 'service:b'}",
        "a: {image: i, network_mode: 'service:b', ports: ['80:80']}, b: {image: i}",
        "a: {image: i, network_mode: 'container:other'}",
        "a: {image: i, volumes_from: ['container:other']}",
        "a: {image: i, ulimits: {files: 1}}",
        "a: {image: i, devices: ['vendor.com/gpu=all']}",
        "a: {image: i, sysctls: [vm.swappiness=1]}",
        "a: {image: i, dns: [resolver]}",
        "a: {image: i, networks: {default: {ipv4_address: 127.0.0.2}}}",
        "a: {image: i, platform: '', deploy: {placement: {constraints: [node.id == 1]}}}",
        "a: {image: i, platform: wasi/wasm}",
        "a: {image: i, deploy: {endpoint_mode: vip}}",
        "a: {image: i, healthcheck: {test: [curl]}}",
        "a: {image: i, depends_on: {b: {condition: service_healthy}}}, b: {image: i}",
    ];
    let report = |services: &&str| match convert(&format!("services: {{{services}}}")) {
        Ok(manifests) => manifests.warnings.iter().map(|warning| format!("warning: {}\n", relative(warning))).collect(),
        Err(error) => format!("error: {}\n", error.lines().next().unwrap_or_default()),
    };
    expect![[r#"
        warning: ./compose.yaml:1: the name my.db2 does not resolve, because it is not a DNS label: connect to my-db2
        error: ./compose.yaml:1: service a-b and service a_b both need Service a-b
        error: ./compose.yaml:1: service b and the alias b both need Service b
        error: ./compose.yaml:1: port 80 of a at 0.0.0.0 and port 81 of b at 0.0.0.0 both need host port 80/tcp
        error: ./compose.yaml:1: a port with a host address needs a published number
        warning: ./compose.yaml:1: services.a.ports: ::1 is ignored: ports are published on IPv4 only
        warning: ./compose.yaml:1: services.a.user: not portable: clusters other than Corten do not run the service
        warning: ./compose.yaml:1: services.a.restart: the service runs as a Deployment, which restarts it whenever it exits
        warning: ./compose.yaml:1: services.a.ulimits: not portable: clusters other than Corten ignore it
        error: ./compose.yaml:1: services.a.restart: `sometimes` is not no, always, on-failure[:N] or unless-stopped
        error: ./compose.yaml:1: service a depends on undefined service b, or on one whose profile is not enabled
        error: ./compose.yaml:1: services.a.ports: the network is that of b: move this key there
        error: ./compose.yaml:1: services.a.network_mode: `container:other` is not supported: use host, bridge, none or service:NAME
        error: ./compose.yaml:1: no service of the project has the container_name other
        error: ./compose.yaml:1: services.a.ulimits: `files` is not one of as, core, cpu, data, fsize, locks, memlock, msgqueue, nice, nofile, nproc, rss, rtprio, rttime, sigpending, stack
        error: ./compose.yaml:1: the CDI device vendor.com/gpu=all is not supported: name its files in /dev
        error: ./compose.yaml:1: services.a.sysctls: vm.swappiness belongs to the whole machine: set it on the node
        error: ./compose.yaml:1: services.a.dns: `resolver` is not an IP address
        error: ./compose.yaml:1: `127.0.0.2` cannot be the IPv4 address of a container
        warning: ./compose.yaml:1: services.a.deploy.placement.constraints: `node.id == 1` is ignored: compare node.hostname, node.role, node.platform.* or node.labels.*
        error: ./compose.yaml:1: services.a.platform: only Linux images are supported
        error: ./compose.yaml:1: services.a.deploy.endpoint_mode: vip needs the service's ports in `expose`
        error: ./compose.yaml:1: services.a.healthcheck.test: must be NONE, or CMD or CMD-SHELL and a command
        warning: ./compose.yaml:1: services.a.depends_on: b has no `healthcheck.test`, and its image is not available to read
    "#]].assert_eq(&services.iter().map(report).collect::<String>());
}

#[test]
fn the_image_supplies_what_the_file_lacks() {
    let check = json!({"Healthcheck": {"Test": ["CMD", "probe"], "Interval": 1_500_000_000, "Retries": 7}});
    let (server, database) =
        (json!({"ExposedPorts": {"80/tcp": {}}}), json!({"Volumes": {"/data/db": {}, "/tmp": {}}}));
    let cases = [
        ("", &check, r#"Deployment ["probe"] 2 7"#),
        ("healthcheck: {interval: 9s}", &check, r#"Deployment ["probe"] 9 7"#),
        ("healthcheck: {test: [CMD, own], retries: 1}", &check, r#"Deployment ["own"] 2 1"#),
        ("healthcheck: {disable: true}", &check, "Deployment null null null"),
        ("restart: 'no'", &check, r#"Deployment ["probe"] 2 7"#),
        ("restart: 'no', command: migrate", &check, "Job null null null"),
        ("restart: 'no'", &server, "Deployment null null null; the service runs as a Deployment"),
        ("restart: 'no', command: migrate", &server, "Job null null null"),
        ("healthcheck: {interval: 9s}", &server, "Deployment null null null; ignored: a has no"),
        ("", &database, "Deployment null null null"),
        (
            "scale: 2",
            &database,
            "Deployment null null null; each replica loses the data in the image's VOLUME /data/db",
        ),
        ("volumes: [/data/db]", &database, "Deployment null null null"),
    ];
    for (keys, config, expected) in cases {
        let file = format!("services: {{a: {{image: i, {keys}}}}}");
        let project = project(&[("compose.yaml", &file)], &Options::default(), &[]).unwrap();
        let images = [("a".to_owned(), LocalImage { config: config.clone(), ..LocalImage::default() })].into();
        let manifests = translate(&project, &Target { images, ..Target::default() }).unwrap();
        let object = manifests.workloads[0].object.json().clone();
        let probe = &object["spec"]["template"]["spec"]["containers"][0]["readinessProbe"];
        let (kind, command) = (crate::json::text(&object["kind"]), &probe["exec"]["command"]);
        let actual = format!("{kind} {command} {} {}", probe["periodSeconds"], probe["failureThreshold"]);
        let mut parts = expected.split("; ");
        assert_eq!(Some(actual.as_str()), parts.next(), "{keys}");
        assert!(parts.all(|warning| manifests.warnings[0].contains(warning)), "{keys}: {:?}", manifests.warnings);
        assert_eq!(manifests.warnings.iter().any(|it| it.contains("VOLUME")), expected.contains("VOLUME"), "{keys}");
    }
}

#[test]
fn services_that_share_volumes_are_placed_together() {
    let file = "services:
      a: {image: i, volumes: ['one:/one']}
      b: {image: i, volumes: ['one:/one', 'two:/two'], ports: ['80:80']}
      c: {image: i, volumes: ['two:/two', './backup:/backup'], profiles: [backup]}
      d: {image: i, volumes: ['three:/three', /one], ports: ['81:80']}
      e: {image: i, volumes: [/one]}\nvolumes: {one: , two: , three: }";
    let workloads = convert(file).unwrap().workloads;
    let groups = workloads.iter().map(|it| (it.volume_group.services.concat(), it.volume_group.placement));
    let expected = [
        ("abc", Placement::Required),
        ("bac", Placement::Required),
        ("d", Placement::Preferred),
        ("e", Placement::Anywhere),
    ];
    assert_eq!(Vec::from_iter(groups), expected.map(|(services, placement)| (services.to_owned(), placement)));
}

#[test]
fn input_that_multiplies_is_refused() {
    let repeat = |count: usize, text: &str| (0..count).map(|n| text.replace('#', &n.to_string())).collect::<String>();
    let service = |keys: String| format!("services: {{a: {{image: i, {keys}}}}}");
    let services = |keys: &str| {
        format!("services: {{a: {{image: $BIG}}, {}}}", repeat(900, &format!("s#: {{image: i, {keys}}}, ")))
    };
    let big = format!("BIG={}", "x".repeat(900_000));
    for file in [
        service(format!("environment: [{}]", repeat(3000, "V#=$BIG, "))),
        service(format!("hostname: &a $BIG, command: [{}]", repeat(3000, "*a, "))),
        services("environment: [BIG]"),
        services("env_file: .env"),
        services("extends: a"),
        services("extends: {file: other.yaml, service: a}"),
        services("ports: [1-1000]"),
        services("expose: [1-1000]"),
        service("ports: [1-1000/$BIG]".to_owned()),
        format!("include: [{}]", repeat(3000, "other.yaml, ")),
        service(format!("secrets: [{}]", repeat(900, "s#, ")))
            + &format!("\nsecrets: {{{}}}", repeat(900, "s#: {file: .env}, ")),
        service(format!(
            "expose: [1-1000], deploy: {{endpoint_mode: vip}}, networks: {{default: {{aliases: [{}]}}}}",
            repeat(3000, "n#, ")
        )),
    ] {
        let files = [("compose.yaml", &*file), (".env", &big), ("other.yaml", "services: {a: {image: $BIG}}")];
        let result = project(&files, &Options::default(), &[])
            .and_then(|project| translate(&project, &Target::default()).map_err(|error| error.to_string()));
        let error = result.err().unwrap_or_default();
        assert!(error.contains("too much data"), "{file:.100}: {error:.200}");
    }
    let common = format!("services: {{{}}}", repeat(900, "s#: {image: i, environment: [A=1, B=2], expose: [80]}, "));
    let file = format!("services: {{{}}}", repeat(900, "s#: {extends: {file: common.yaml, service: s#}}, "));
    let large = project(&[("compose.yaml", &file), ("common.yaml", &common)], &Options::default(), &[]).unwrap();
    assert_eq!(translate(&large, &Target::default()).unwrap().workloads.len(), 900);
}
