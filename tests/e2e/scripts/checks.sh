# Build checks: the rules and lines of the findings, and the exit codes.

mkdir app
cat > app/Dockerfile <<'END'
ARG TAG
ARG BASE=busybox
FROM --platform=$TARGETPLATFORM $BASE as First
MAINTAINER me
WORKDIR relative
WORKDIR again
ENV a b=c
LABEL c d
LABEL "e f"=g
ENV DB_PASSWORD=x PUBLIC_KEY=y monkey=z Auth=1
run echo $IN_THE_SHELL \

  hi
RUN echo \
  # a comment
  hi
COPY $PAHT ${X:-d} '$QUOTED' $PATH /tmp/
CMD a
CMD ["b"]
CMD ["c"]
ENTRYPOINT x
HEALTHCHECK NONE
HEALTHCHECK NONE
EXPOSE 80/TCP 81:81
ARG EMPTY TOKEN VALUE=$MISSING
USER $EMPTY$BASE
FROM --platform=linux/amd64 scratch AS first
SHELL ["sh", "-c"]
CMD a
FROM --platform=linux/amd64 scratch AS for-amd64
WORKDIR /a
FROM for-amd64 AS context
WORKDIR b
FROM busybox${SUFFIX}
FROM busybox:${TAG}
ENV Z=$Z:1
ONBUILD ENV q $R
END

check() {
    docker build --check "$@" > output 2> errors
    echo "exit $?"
    awk '/^WARNING/ { rule = $2 } /Dockerfile:[0-9]+$/ { sub(/.*:/, ""); print $0, rule }' output | sort -n -k1 -k2
    grep -h '^Check complete' output
    grep -o 'unknown instruction: [A-Z]*' errors
}

section "all stages"
check --build-arg TAG=latest app
section "one target"
check --build-arg TAG=latest --target for-amd64 app
section "skipped rules"
check --build-arg TAG=latest --build-arg BUILDKIT_DOCKERFILE_CHECK=skip=all app
printf '# check=skip=JSONArgsRecommended;error=true\nFROM busybox\nENV a b\nCMD a\n' > app/Dockerfile
check app
section "findings as errors"
docker build -q app 2>&1 | grep -o 'LegacyKeyValueFormat\|JSONArgsRecommended\|^sha256' | sort -u
sed -i 's/a b/a=b/' app/Dockerfile
docker build -q app | cut -c 1-6
section "invalid"
printf 'FROM busybox\nCOPYY a b\n' > app/Dockerfile
check app
