//! Translates the manual's examples from public images to the test image, because the tests have no registry.

/// Text in the manual, and its equivalent for the test image.
const SUBSTITUTIONS: &[(&str, &str)] = &[
    ("nginx:1.28.0", "localhost/testbox:v1"),
    ("nginx:1.29.0", "localhost/testbox:v2"),
    ("nginx:missing", "localhost/testbox:v99"),
    ("busybox:1.37", "localhost/testbox:v1"),
    // Ports and probes.
    ("{path: /, port: 80}", "{path: /ready, port: 8080}"),
    ("targetPort: 80}", "targetPort: 8080}"),
    // Requests and their responses.
    ("curl -sI -H 'Connection: close' 'http://", "/testbox get http://"),
    ("/?[1-40]' | grep Server", "/version 40"),
    ("curl -sI http://172.30.0.1 | grep Server", "/testbox get http://172.30.0.1/version"),
    ("Server: nginx/1.28.0", "v1"),
    ("Server: nginx/1.29.0", "v2"),
    ("getent hosts db-1.db | awk '{print $2}'", "/testbox get http://db-1.db:8080/hostname"),
    ("db-1.db.default.svc.cluster.local", "db-1"),
    // Commands of containers.
    ("command: [env]", "command: [/testbox, env]"),
    ("command: [echo, ", "command: [/testbox, echo, "),
    ("command: [sleep, infinity]", "command: [/testbox, sleep]"),
    ("command: [sh, -c, \"exit ", "command: [/testbox, exit, \""),
    ("command: [sh, -c, \"while true; do true; done\"]", "args: [cpu]"),
    ("command: [sh, -c, \"echo hello > /data/kept\"]", "args: [write, /data/kept, hello]"),
    ("command: [cat, ", "args: [cat, "),
];

/// Returns a page with its examples translated.
#[must_use]
pub fn translate(page: &str) -> String {
    SUBSTITUTIONS.iter().fold(page.to_owned(), |page, (public, test)| page.replace(public, test))
}
