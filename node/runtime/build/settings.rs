//! Selects the settings of the outer build that apply to the shim's: sources, network, toolchain and linker, but not
//! profiles, lints or instrumentation.

const SEPARATOR: &str = "\u{1f}";

/// Whether an environment variable reaches the inner cargo.
pub(crate) fn keeps_variable(name: &str) -> bool {
    const NAMES: [&str; 5] = ["CARGO_HOME", "CARGO_MAKEFLAGS", "CARGO_BUILD_JOBS", "RUSTC", "RUSTC_WRAPPER"];
    const PREFIXES: [&str; 6] =
        ["CARGO_NET_", "CARGO_HTTP_", "CARGO_SOURCE_", "CARGO_REGISTRY_", "CARGO_REGISTRIES_", "CARGO_CREDENTIAL_"];
    NAMES.contains(&name)
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || (name.starts_with("CARGO_TARGET_") && name.ends_with("_LINKER"))
        || !["CARGO", "RUSTC", "RUSTFLAGS"].iter().any(|prefix| name.starts_with(prefix))
}

/// The outer cargo's command-line options that reach the inner one.
pub(crate) fn options(arguments: &[&str]) -> Vec<String> {
    let arguments: Vec<&str> = arguments.iter().copied().take_while(|argument| *argument != "--").collect();
    let mut forwarded = joined(&arguments, &["--config"]);
    forwarded.retain(|option| option.starts_with("--config="));
    if arguments.contains(&"--offline") || arguments.contains(&"--frozen") {
        forwarded.push("--offline".to_owned());
    }
    forwarded
}

/// The shim's encoded compiler flags, given the outer build's and its configured linker (empty for the default).
pub(crate) fn rustflags(outer: &str, linker: &str) -> String {
    const FORWARDED: [&str; 6] =
        ["-Clinker", "-Clink-arg", "-Clink-self-contained", "-L", "--sysroot", "--remap-path-prefix"];
    const STATIC: [&str; 2] = ["-Ctarget-feature=+crt-static", "-Crelocation-model=static"];
    let outer: Vec<&str> = outer.split(SEPARATOR).collect();
    let mut flags = joined(&outer, &["-C", "-L", "--sysroot", "--remap-path-prefix"]);
    flags.retain(|flag| FORWARDED.iter().any(|prefix| flag.starts_with(prefix)));
    if !linker.is_empty() {
        flags.insert(0, format!("-Clinker={linker}"));
    }
    flags.extend(STATIC.map(str::to_owned));
    flags.join(SEPARATOR)
}

/// Joins each of these options with the value that follows it.
fn joined(words: &[&str], with_value: &[&str]) -> Vec<String> {
    let (mut words, mut result) = (words.iter(), Vec::new());
    while let Some(word) = words.next() {
        result.push(match with_value.contains(word).then(|| words.next()).flatten() {
            Some(value) if word.starts_with("--") => format!("{word}={value}"),
            Some(value) => format!("{word}{value}"),
            None => (*word).to_owned(),
        });
    }
    result
}

/// One line about a failed build, from the inner cargo's error output.
pub(crate) fn explain(errors: &str, target: &str) -> String {
    // As GNU ld, lld and mold report it.
    const NO_LIBC: [&str; 3] = ["cannot find -lc", "unable to find library -lc", "library not found: c"];
    if NO_LIBC.iter().any(|message| errors.contains(message)) {
        return format!(
            "corten's container shim is linked statically, but the static C library (libc.a) for {target} is missing: \
             install libc6-dev (Debian, Ubuntu), glibc-static (Fedora, RHEL) or glibc-devel-static (openSUSE)"
        );
    }
    format!("cannot build corten's container shim for {target}: see cargo's output below")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packager_variables_are_forwarded() {
        for name in ["PATH", "CARGO_NET_OFFLINE", "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "RUSTC_WRAPPER"] {
            assert!(keeps_variable(name), "{name}");
        }
        for name in ["CARGO_TARGET_DIR", "CARGO_PROFILE_RELEASE_LTO", "CARGO_UNSTABLE_GC", "RUSTC_WORKSPACE_WRAPPER"] {
            assert!(!keeps_variable(name), "{name}");
        }
    }

    #[test]
    fn offline_and_config_options_are_kept() {
        let arguments = ["cargo", "run", "--frozen", "--config", "vendor.toml", "--config=a=1", "--", "--config", "x"];
        assert_eq!(options(&arguments), ["--config=vendor.toml", "--config=a=1", "--offline"]);
    }

    #[test]
    fn linker_flags_are_kept_and_instrumentation_is_not() {
        let outer = "-C link-arg=-Wl,-z,now -Cinstrument-coverage --remap-path-prefix /a=/b -D warnings -L /lib";
        let flags = rustflags(&outer.replace(' ', SEPARATOR), "clang").replace(SEPARATOR, " ");
        let expected =
            "-Clinker=clang -Clink-arg=-Wl,-z,now --remap-path-prefix=/a=/b -L/lib -Ctarget-feature=+crt-static";
        assert!(flags.starts_with(expected), "{flags}");
    }

    #[test]
    fn a_missing_static_libc_names_its_package() {
        assert!(explain("rust-lld: error: unable to find library -lc", "t").contains("glibc-static"));
        assert!(!explain("error[E0308]: mismatched types", "t").contains("glibc-static"));
    }
}
