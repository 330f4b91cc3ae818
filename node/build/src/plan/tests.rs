use expect_test::{Expect, expect};
use serde_json::json;

use super::*;
use crate::dockerfile::parse;

/// Plans with every image present.
fn try_plan(text: &[u8], request: &Request) -> Result<Plan> {
    let (dockerfile, mut images) = (parse("Dockerfile", text)?, BTreeMap::new());
    loop {
        match plan(&dockerfile, request, &images)? {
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

/// The history and config are those of BuildKit 0.25.
#[test]
fn every_instruction_is_planned() {
    check(EVERYTHING, &Request::default(), &expect![]);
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
    check(text, &Request { target: Some("C".to_owned()), build_args, labels, ..Request::default() }, &expect![]);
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
        "ADD https://user:password@example.test/a.git b",
        "ADD --checksum=sha256:1 a b",
        "RUN <<EOF\nEOF ",
        "RUN --mount=type=ssh true",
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
    expect![].assert_eq(&messages);
    let other = Request { platform: Some("windows/amd64".to_owned()), ..Request::default() };
    assert!(try_plan(b"FROM a", &other).err().unwrap().message.starts_with("cannot build for platform"));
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
