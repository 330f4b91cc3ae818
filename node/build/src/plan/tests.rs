use expect_test::{Expect, expect};
use serde_json::json;

use super::*;
use crate::dockerfile::parse;

/// Plans with every image present.
fn try_plan(text: &[u8], request: &Request) -> Result<Plan> {
    let (dockerfile, mut images) = (parse("Dockerfile", text)?, BTreeMap::new());
    loop {
        match plan(&dockerfile, request, &images, &Budget::default())? {
            Planned::Done(plan) => return Ok(plan),
            Planned::NeedsImages(names) => images.extend(names.into_keys().map(|name| {
                let triggers =
                    if name.contains("onbuild") { json!(["copy --from=tools /a /", "ENV O=1"]) } else { Value::Null };
                (name, json!({"config": {"Env": ["PATH=/bin"], "Cmd": ["sh"], "Labels": null, "OnBuild": triggers}}))
            })),
        }
    }
}

/// The names of the shown steps, the history of the last stage, its config and the warnings.
fn render(text: &[u8], request: &Request) -> String {
    let plan = try_plan(text, request).unwrap();
    let (steps, last) = (plan.stages.iter().flat_map(|stage| &stage.steps), plan.stages.last().unwrap());
    let mut lines: Vec<String> = steps.filter(|step| step.action.is_shown()).map(|step| step.name.clone()).collect();
    lines.extend(last.steps.iter().filter_map(|step| step.history.clone()));
    lines.push(last.image["config"].to_string());
    lines.extend(plan.warnings.iter().map(|(message, _)| format!("warning: {message}")));
    lines.join("\n") + "\n"
}

fn check(text: &str, request: &Request, expected: &Expect) {
    expected.assert_eq(&render(text.as_bytes(), request));
}

const EVERYTHING: &str = r#"ARG G=1
FROM busybox AS base
ARG G
ARG A=x B C="q r"
MAINTAINER me <a@b>
env K="v w" L=$A
ENV OLD a  b "c"
LABEL a="b c" "d e"=$A
WORKDIR /app
WORKDIR sub/../x
RUN echo $A  "hi" \
  # comment

   there
RUN ["echo", "$A"]
RUN <<EOT
echo $A
EOT
RUN cat << A >/f && echo $(( 1 << 2 ))
x
A
COPY --link --chown=1:2 a.txt /tmp/k/$A
ADD ["a.txt", "rel"]
EXPOSE 80 53/UDP 90-91 $G
VOLUME /v /w
USER 12:13
STOPSIGNAL SIGINT
HEALTHCHECK --interval=5s --retries=2 --start-period=1m CMD echo  hi
SHELL ["/bin/sh", "-ec"]
ONBUILD run echo  on
ENTRYPOINT echo hi
CMD ["a", "b"]
"#;

/// The history and config have the form that dockerd 28.5 gives them.
#[test]
fn every_instruction_is_planned() {
    check(
        EVERYTHING,
        &Request::default(),
        &expect![[r#"
        [base 1/9] FROM docker.io/library/busybox:latest
        [base 2/9] WORKDIR /app
        [base 3/9] WORKDIR sub/../x
        [base 4/9] RUN echo x  "hi"    there
        [base 5/9] RUN ["echo", "x"]
        [base 6/9] RUN <<EOT (echo x)
        [base 7/9] RUN cat << A >/f && echo $(( 1 << 2 ))
        [base 8/9] COPY --link --chown=1:2 a.txt /tmp/k/x
        [base 9/9] ADD ["a.txt", "rel"]
        ARG G=1
        ARG A=x B C=q r
        MAINTAINER me <a@b>
        ENV K=v w L=x
        ENV OLD=a  b c
        LABEL a=b c d e=x
        WORKDIR /app
        WORKDIR /app/x
        RUN |4 G=1 A=x B= C=q r /bin/sh -c echo $A  "hi"    there # buildkit
        RUN |4 G=1 A=x B= C=q r echo $A # buildkit
        RUN |4 G=1 A=x B= C=q r /bin/sh -c echo $A
         # buildkit
        RUN |4 G=1 A=x B= C=q r /bin/sh -c cat << A >/f && echo $(( 1 << 2 ))
        x
        A # buildkit
        COPY --chown=1:2 a.txt /tmp/k/x # buildkit
        ADD a.txt rel # buildkit
        EXPOSE [1/tcp 53/udp 80/tcp 90/tcp 91/tcp]
        VOLUME [/v /w]
        USER 12:13
        STOPSIGNAL SIGINT
        HEALTHCHECK &{["CMD-SHELL" "echo  hi"] "5s" "0s" "1m0s" "0s" '\x02'}
        SHELL [/bin/sh -ec]
        ENTRYPOINT ["/bin/sh" "-ec" "echo hi"]
        CMD ["a" "b"]
        {"Env":["PATH=/bin","K=v w","L=x","OLD=a  b c"],"Labels":{"a":"b c","d e":"x"},"WorkingDir":"/app/x","ExposedPorts":{"1/tcp":{},"53/udp":{},"80/tcp":{},"90/tcp":{},"91/tcp":{}},"Volumes":{"/v":{},"/w":{}},"User":"12:13","StopSignal":"SIGINT","Healthcheck":{"Test":["CMD-SHELL","echo  hi"],"Interval":5000000000,"StartPeriod":60000000000,"Retries":2},"Shell":["/bin/sh","-ec"],"OnBuild":["run echo  on"],"Entrypoint":["/bin/sh","-ec","echo hi"],"ArgsEscaped":true,"Cmd":["a","b"]}
    "#]],
    );
}

#[test]
fn encodings_and_line_endings_do_not_matter() {
    let expected = render(EVERYTHING.as_bytes(), &Request::default());
    let crlf = format!("\u{feff}{}", EVERYTHING.replace('\n', "\r\n"));
    let utf16: Vec<u8> = crlf.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin1 = [b"# caf\xe9\n", EVERYTHING.as_bytes()].concat();
    for text in
        [crlf.as_bytes(), &utf16, &latin1, EVERYTHING.replace('\n', "\r").as_bytes(), EVERYTHING.trim().as_bytes()]
    {
        assert_eq!(render(text, &Request::default()), expected);
    }
}

#[test]
fn only_the_target_and_its_dependencies_are_planned() {
    let text = "# syntax=docker/dockerfile:1\n# escape=`\nARG BASE=a\nFROM --platform=$BUILDPLATFORM busybox AS Tools\n\
                FROM unused:${UNSET?}\nFROM onbuild AS b\nARG INHERITED=c:\\dir\nENTRYPOINT [\"x\"]\n\
                FROM $BASE AS c\nARG TARGETOS\nRUN echo $BASE `\n  $INHERITED\nFROM busybox";
    let build_args =
        [("BASE", "b"), ("TYPO", ""), ("no_proxy", "")].map(|(name, value)| (name.into(), value.into())).into();
    let labels = [("l".to_owned(), "$v".to_owned())].into();
    check(
        text,
        &Request { target: Some("C".to_owned()), build_args, labels, ..Request::default() },
        &expect![[r#"
        [tools 1/1] FROM docker.io/library/busybox:latest
        [b 1/2] FROM docker.io/library/onbuild:latest
        [b 2/2] ONBUILD COPY --from=tools /a /
        [c 1/1] RUN echo $BASE   c:\dir
        ARG TARGETOS=linux
        RUN |2 INHERITED=c:\dir TARGETOS=linux /bin/sh -c echo $BASE   $INHERITED # buildkit
        {"Env":["PATH=/bin","O=1"],"Entrypoint":["x"],"Labels":{"l":"$v"}}
        warning: One or more build-args [TYPO] were not consumed
    "#]],
    );
}

#[test]
fn the_classic_builder_plans_every_stage_up_to_the_target() {
    let text = "FROM busybox AS tools\nRUN test\nFROM scratch AS b\nENV E=env\nARG E A=default U\nWORKDIR /w/\n\
                RUN echo $E $A\nCOPY a .\nCMD x\nFROM unused";
    let build_args = [("E", "arg"), ("A", "given")].map(|(name, value)| (name.into(), value.into())).into();
    let labels = [("l".to_owned(), "$v".to_owned())].into();
    check(
        text,
        &Request { is_classic: true, target: Some("b".to_owned()), build_args, labels, ..Request::default() },
        &expect![[r#"
        [tools 1/2] FROM docker.io/library/busybox:latest
        [tools 2/2] RUN test
        [b 1/3] WORKDIR /w/
        [b 2/3] RUN echo env given
        [b 3/3] COPY a .
        /bin/sh -c #(nop)  ENV E=env
        /bin/sh -c #(nop)  ARG E A=default U
        /bin/sh -c #(nop) WORKDIR /w/
        |1 A=given /bin/sh -c echo $E $A
        /bin/sh -c #(nop) COPY
        /bin/sh -c #(nop)  CMD ["/bin/sh" "-c" "x"]
        /bin/sh -c #(nop)  LABEL l=$v
        {"Env":["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin","E=env"],"WorkingDir":"/w","Cmd":["/bin/sh","-c","x"],"Labels":{"l":"$v"}}
    "#]],
    );
}

#[test]
fn errors_name_the_line_and_the_text() {
    let error = try_plan(b"FROM a\n\nRUN true\nCOPPY a \\\n  b", &Request::default()).err().unwrap();
    assert_eq!(error.to_string(), "Dockerfile:4: unknown instruction: COPPY (did you mean COPY?)\n  COPPY a   b");
    let message = |text: &str| try_plan(text.as_bytes(), &Request::default()).err().expect(text).message + "\n";
    let files = [
        "# nothing",
        "RUN true",
        "# escape=x",
        "# syntax=example.test/other",
        "FROM $UNSET",
        "FROM Upper",
        "FROM a AS 1st",
        "FROM a b",
        "FROM a AS x\nCOPY --from=y a b\nFROM x AS y",
        "ARG SOURCE_DATE_EPOCH=today\nFROM a",
    ];
    let lines = [
        "COPY a",
        "COPY --form=a b c",
        "COPY --link=yes a b",
        "COPY --from=$A a b",
        "COPY --from=7 a b",
        "COPY --chmod=999 a b",
        "COPY http://example.test/a b",
        "ADD ssh://user:password@example.test/a.git b",
        "ADD --checksum=sha256:1 a b",
        "RUN <<EOF\nEOF ",
        "RUN --mount=type=nfs true",
        "RUN --mount=type=cache true",
        "RUN --mount=type=tmpfs,target=/a,sharing=locked true",
        "RUN --security=insecure true",
        "RUN --network=other true",
        "ENV A",
        "ENV A=1 B",
        "ENV A=${B:?needed}",
        "EXPOSE 70000",
        "EXPOSE 80/http",
        "CMD [1]",
        "SHELL sh",
        "STOPSIGNAL NOPE",
        "HEALTHCHECK --interval=5 CMD true",
        "HEALTHCHECK true",
        "ONBUILD FROM a",
    ];
    let messages = files.map(message).concat() + &lines.map(|line| message(&format!("FROM a\n{line}"))).concat();
    expect![[r#"
        file with no instructions
        no build stage in current context: only ARG can come before the first FROM
        invalid escape token 'x' does not match ` or \
        the front end example.test/other is not supported: only docker/dockerfile is built in
        base name ($UNSET) should not be blank
        failed to parse stage name "Upper": invalid image name "Upper": couldn't parse image name: invalid reference format: repository name (library/Upper) must be lowercase
        invalid name for build stage: "1st", name can't start with a number or contain symbols
        FROM requires either one or three arguments
        circular dependency detected on stage: y
        invalid SOURCE_DATE_EPOCH: "today" is not a number of seconds since 1970
        COPY requires at least two arguments, but only one was provided. Destination could not be determined
        unknown flag: --form (did you mean from?)
        expecting boolean value for flag --link, not: yes
        variable expansion is not supported for --from, define a new stage with FROM using ARG from global scope as a workaround
        invalid stage index 7: the last stage is 0
        invalid chmod parameter: '999'. it should be octal string and between 0 and 07777, or symbolic like u+x
        source can't be a URL for COPY: use ADD
        cannot fetch ssh://xxxxx:xxxxx@example.test/a.git: Git over SSH is not supported; use an HTTPS URL
        checksum requires HTTP(S) or Git sources
        unterminated heredoc: no line is exactly "EOF"
        unsupported mount type "nfs": use bind, cache, secret, ssh or tmpfs
        the mount 'type=cache' has no target
        unexpected key 'sharing' in 'type=tmpfs,target=/a,sharing=locked' for a tmpfs mount
        RUN --security=insecure is not supported: steps always run in the sandbox
        invalid network mode "other": use default, none or host
        ENV must have two arguments
        Syntax error - can't find = in "B". Must be of the form: name=value
        failed to process "${B:?needed}": B: needed
        invalid containerPort: 70000
        invalid proto: http
        when using JSON array syntax, arrays must be comprised of strings only
        SHELL requires the arguments to be in JSON form
        invalid signal: NOPE
        invalid duration "5" for --interval: use a unit, as in 30s or 1m30s
        Unknown type "TRUE" in HEALTHCHECK (try CMD)
        FROM isn't allowed as an ONBUILD trigger
    "#]].assert_eq(&messages);
    let latin1 = try_plan(b"FROM a\nCOPY <<A /\ncaf\xe9\nA", &Request::default()).err().unwrap();
    assert_eq!(latin1.message, "the instruction is not valid UTF-8; save the file as UTF-8");
    assert_eq!(message(&"FROM a\n".repeat(5001)), "a Dockerfile has at most 5000 instructions\n");
}

#[test]
fn only_commands_need_the_platform_of_the_host() {
    let request = |platform: &str| Request { platform: Some(platform.to_owned()), ..Request::default() };
    let text = b"FROM --platform=$BUILDPLATFORM tools AS a\nARG TARGETPLATFORM TARGETVARIANT\nFROM a AS b\n\
        RUN make $TARGETPLATFORM $TARGETVARIANT\nFROM base\nCOPY --from=b /a /\nCOPY --from=data /b /";
    let plan = try_plan(text, &request("linux/arm")).unwrap();
    let steps = plan.stages.iter().flat_map(|stage| &stage.steps).filter(|step| step.action.is_shown());
    let describe = |step: &PlannedStep| format!("{} {:?}\n", step.name, step.action.sources());
    expect![[r#"
        [a 1/1] FROM docker.io/library/tools:latest [Image("docker.io/library/tools:latest")]
        [b 1/1] RUN make linux/arm/v7 v7 []
        [stage-2 1/3] FROM docker.io/library/base:latest for linux/arm/v7 [Image("docker.io/library/base:latest for linux/arm/v7")]
        [stage-2 2/3] COPY --from=b /a / [Stage(1)]
        [stage-2 3/3] COPY --from=data /b / [Image("docker.io/library/data:latest for linux/arm/v7")]
    "#]].assert_eq(&steps.map(describe).collect::<String>());
    assert_eq!(Platform::of_config(&plan.stages[2].image).to_string(), "linux/arm/v7");
    for (text, platform, expected) in [
        ("FROM a\nRUN b", "linux/s390x", "cannot run a command for linux/s390x"),
        ("FROM --platform=windows/amd64 a AS b\nFROM b\nRUN c", "", "cannot run a command for windows/amd64"),
        ("FROM a", "console", "unknown operating system or architecture"),
    ] {
        let message = try_plan(text.as_bytes(), &request(platform)).err().unwrap().message;
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn a_dockerfile_cut_anywhere_is_planned_or_rejected_at_its_last_instruction() {
    let start = EVERYTHING.find("ARG G\n").unwrap();
    for text in (start..EVERYTHING.len()).map(|end| &EVERYTHING[..end]) {
        if let Err(error) = try_plan(text.as_bytes(), &Request::default()) {
            let line = error.location.as_ref().map_or(0, |location| location.line);
            assert!(line + 2 >= text.lines().count(), "{error} for {text}");
        }
    }
}

#[test]
fn repeating_a_large_variable_is_bounded() {
    let start = format!("FROM a AS large\nENV A={}\n{}", "x".repeat(1 << 10), "ENV A=$A$A\n".repeat(10));
    for rest in [
        "RUN true\n".repeat(100),
        format!("LABEL {}", "a=$A ".repeat(100)),
        (0..100).map(|n| format!("FROM large AS s{n}\nCOPY --from={n} a b\n")).collect::<Vec<_>>().concat(),
    ] {
        let error = try_plan(format!("{start}{rest}").as_bytes(), &Request::default()).err().unwrap();
        assert!(error.message.ends_with("exceed 67108864 bytes after expansion"), "{error}");
    }
}

#[test]
fn small_inputs_that_cost_much_are_refused() {
    let names = |count: usize| (0..count).map(|n| format!(" a{n}=1")).collect::<Vec<_>>().concat();
    let stages = (0..90).map(|n| format!("FROM ports\nCOPY --from={n} a b\n")).collect::<Vec<_>>().concat();
    let large = format!("ENV A={}\n", "x".repeat(1 << 20));
    for (text, phrase) in [
        (format!("EXPOSE{}", " 1-65535".repeat(2000)), "bytes after expansion"),
        (format!("EXPOSE 1-65535\n{stages}"), "bytes after expansion"),
        (format!("ENV{}", names(300_000)), "more than 100000 words"),
        (format!("LABEL{}", names(400_000)), "more than 100000 words"),
        (format!("ARG{}\n{}", names(2000), "RUN a\n".repeat(100)), "comparisons"),
        (format!("{large}USER ${{A%%*y}}"), "comparisons"),
        (format!("{large}USER ${{A#$A}}"), "longer than 4095 bytes"),
        (format!("{large}USER {}", "${PATH-$A}".repeat(1000)), "bytes after expansion"),
    ] {
        let error = check_dockerfile(format!("FROM scratch AS ports\n{text}").as_bytes()).unwrap_err();
        assert!(error.message.contains(phrase), "{text:.40}: {:.200}", error.message);
    }
    check_dockerfile(b"FROM scratch AS ports\nEXPOSE 1-65535 1-65535/udp\nFROM ports").unwrap();
}

#[test]
fn planning_stops_when_the_build_is_cancelled() {
    let cancel = tokio_util::sync::CancellationToken::new();
    let budget = Budget::new(cancel.clone());
    cancel.cancel();
    let dockerfile = parse("Dockerfile", b"FROM scratch\nEXPOSE 80").unwrap();
    let error = plan(&dockerfile, &Request::default(), &BTreeMap::new(), &budget).err().unwrap();
    assert_eq!(error.message, "the build was cancelled");
}

#[test]
fn proxy_arguments_keep_their_case() {
    let build_args = [("FTP_PROXY", "A"), ("ftp_proxy", "a"), ("no_proxy", "b")];
    let build_args = build_args.map(|(name, value)| (name.into(), value.into())).into();
    let plan = try_plan(b"FROM a\nRUN true", &Request { build_args, ..Request::default() }).unwrap();
    let Action::Run(run) = &plan.stages[0].steps[1].action else { panic!("not RUN") };
    assert_eq!(run.proxy_env, ["FTP_PROXY=A", "ftp_proxy=a", "NO_PROXY=b", "no_proxy=b"]);
}

#[test]
fn changes_edit_a_config() {
    let mut config = json!({"Hostname": "h", "Env": ["A=1"], "Cmd": ["sh"], "Labels": null});
    let changes = ["ENV B=$A A=2", "label x=y", "EXPOSE 80", "WORKDIR /w", "CMD run it"].map(str::to_owned);
    apply_changes(&mut config, &changes).unwrap();
    let expected = json!({
        "Hostname": "h", "Env": ["A=2", "B=1"], "Cmd": ["/bin/sh", "-c", "run it"], "Labels": {"x": "y"},
        "ExposedPorts": {"80/tcp": {}}, "WorkingDir": "/w",
    });
    assert_eq!(config, expected);
    let error = apply_changes(&mut config, &["USER a".to_owned(), "RUN true".to_owned()]).unwrap_err();
    assert_eq!((error.message.as_str(), &config), ("run is not a valid change command", &expected));
}
