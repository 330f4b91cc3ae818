//! Keeps second copies of a mechanism out of the product, where Clippy's `disallowed-methods` cannot see them.

use crate::metadata::SourceFile;

/// A text, what to use instead, and the files and directories that may contain it.
const BANNED: &[(&str, &str, &[&str])] = &[
    // The shim includes that file by its path.
    ("mountinfo\"", "corten_base::mountinfo", &["core/base/src/mountinfo.rs", "node/shim/src/../../../core/base"]),
    (
        "extension(\"tmp\")",
        "corten_base::write_atomic or a variant",
        &["core/base/src/atomic_file.rs", "bin/host/src/commands/oci.rs"],
    ),
    // The shim does not link corten-base.
    ("\"/proc/self/exe\"", "corten_base::THIS_BINARY", &["core/base/src/program.rs", "node/shim/src/pid_namespace.rs"]),
    // The others write Kubernetes objects, or keys whose values are not JSON.
    (
        "Op::Put {",
        "corten_store::Record",
        &[
            "control/apiserver",
            "control/etcd",
            "control/registry/src/cluster/records.rs",
            "control/registry/src/handlers/orphans.rs",
            "control/server/src/turns.rs",
            "control/store",
        ],
    ),
    // The others retry a request, or the work for one of many objects.
    (
        ".next_delay()",
        "a corten_jobs::Job",
        &[
            "control/apiserver",
            "control/controllers",
            "control/ingress",
            "core",
            "node/agent",
            "node/image-service/src/holder.rs",
            "node/join",
            "node/network",
        ],
    ),
];
/// The directories of the product's crates.
const PRODUCT: [&str; 5] = ["bin", "control", "core", "front", "node"];

/// Returns the banned texts in a file, apart from those in its comments and its tests.
pub(super) fn violations(file: &SourceFile) -> Vec<String> {
    let name = file.name();
    if !PRODUCT.iter().any(|directory| name.starts_with(directory)) {
        return Vec::new();
    }
    let code = file.text.split_once("\nmod tests {").map_or(&*file.text, |(code, _)| code);
    let lines = (1..).zip(code.lines()).filter(|(_, line)| !line.trim_start().starts_with("//"));
    let mut violations = Vec::new();
    for (number, line) in lines {
        for (text, replacement, allowed) in BANNED {
            if line.contains(text) && !allowed.iter().any(|allowed| name.starts_with(allowed)) {
                violations.push(format!("{}:{number} may not contain {text}: use {replacement}", name.display()));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_of_the_product_is_checked() {
        let check = |path: &str| {
            let text = "// \"/proc/self/exe\"\nopen(\"/proc/self/exe\");\nmod tests { \"/proc/self/exe\" }".to_owned();
            violations(&SourceFile { path: path.into(), module: Vec::new(), is_test: false, text })
        };
        let expected = "node/a.rs:2 may not contain \"/proc/self/exe\": use corten_base::THIS_BINARY";
        assert_eq!(check("node/a.rs"), [expected]);
        assert!(check("tests/a.rs").is_empty() && check("core/base/src/program.rs").is_empty());
    }
}
