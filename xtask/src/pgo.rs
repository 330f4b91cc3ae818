//! Profile-guided optimization: builds an instrumented program, trains it, and builds it again with the profile.
//!
//! The profile also orders the functions. The kernel maps at least 64 KiB around each page fault, so a process whose
//! functions are scattered has nearly the whole program resident.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

use crate::run::{Cargo, find, output, root, step};
use crate::setup;

/// Value profiles are written only at a normal exit, and a profile without them is unreadable unless they are disabled.
const NO_VALUE_PROFILES: &str = "-Cllvm-args=-disable-vp";
/// With these, each function is in the section `.text.NAME`.
const ORDERABLE: [&str; 2] = ["-Cllvm-args=-profile-guided-section-prefix=false", "-Zmerge-functions=disabled"];
/// A program that only counts may be slow. The profile fits only if both builds run the same passes until the counters are
/// added, so these flags affect only later ones.
const NO_LATE_PASSES: [&str; 3] = [
    "-Cllvm-args=-inline-threshold=-10000",
    "-Cllvm-args=-inlinehint-threshold=-10000",
    "-Cllvm-args=-opt-disable=adce,aggressive-instcombine,argpromotion,bdce,constraint-elimination,\
     correlated-propagation,deadargelim,dse,gvn,indvars,jump-threading,licm,loop-deletion,loop-idiom,loop-instsimplify,\
     loop-rotate,loop-simplifycfg,loop-unroll-full,memcpyopt,mldst-motion,move-auto-init,reassociate,sccp,\
     simple-loop-unswitch,speculative-execution,tailcallelim,vector-combine",
];
/// Zig cannot link the profiling runtime, which a dependency that is also a dynamic library gets too.
const SYSTEM_LINKER: &str = "-Clinker=cc";
/// The level of the last crate is also that of the link-time optimization. That crate loses its profile.
const QUICK_LINK: &str = "-Copt-level=0";

/// A program for this machine's architecture.
pub(crate) struct Build<'a> {
    /// Returns the `cargo rustc` command.
    pub(crate) cargo: &'a dyn Fn() -> Result<Cargo>,
    pub(crate) triple: &'a str,
    /// For the optimized program.
    pub(crate) link_flags: &'a [&'a str],
    /// Where that command leaves the program.
    pub(crate) program: &'a Path,
    /// Where the profile is kept.
    pub(crate) directory: &'a Path,
}

impl Build<'_> {
    /// `train` gets the instrumented program and a directory, in whose subdirectory `live` the program counts. It must
    /// leave the counters of an idle worker and an idle server there, as `worker` and `server`.
    pub(crate) fn run(&self, train: impl FnOnce(&Path, &Path) -> Result<()>) -> Result<()> {
        let profdata = profdata()?;
        let directory = std::path::absolute(self.directory)?;
        let [raw, profile, script, stamp] =
            ["raw", "merged.profdata", "order.ld", "trained"].map(|name| directory.join(name));
        step("build the instrumented program");
        // `%c` keeps the counters in a mapped file, so that processes that are killed count too.
        let generate = format!("-Cprofile-generate={}/live/%c", raw.display());
        let flags = [&generate, "-Cllvm-args=-runtime-counter-relocation", NO_VALUE_PROFILES, SYSTEM_LINKER];
        self.with_flags(&[&flags[..], &NO_LATE_PASSES].concat())?.arg(QUICK_LINK).run()?;
        // A new profile would rebuild every crate, so that an interrupted build could not continue.
        let digest = hex::encode(Sha256::digest(fs::read(self.program)?));
        if !fs::read_to_string(&stamp).is_ok_and(|trained| trained == digest) {
            step("train it");
            let _ = fs::remove_dir_all(&directory);
            fs::create_dir_all(raw.join("live"))?;
            // Some processes run as other users.
            fs::set_permissions(raw.join("live"), fs::Permissions::from_mode(0o1777))?;
            train(&std::path::absolute(self.program)?, &raw)?;
            // Code that did not run is left out, since it would be optimized as if it never runs.
            output(Command::new(&profdata).args(["merge", "--sparse", "-o"]).arg(&profile).arg(raw.join("live")))?;
            let [worker, server, all] =
                [raw.join("worker"), raw.join("server"), profile.clone()].map(|file| covered(&profdata, &file));
            fs::write(&script, linker_script(&worker?, &server?, &all?))?;
            fs::remove_dir_all(&raw)?;
            fs::write(&stamp, digest)?;
        }
        step("build the optimized program");
        let use_profile = format!("-Cprofile-use={}", profile.display());
        let cargo = self.with_flags(&[&[&use_profile, NO_VALUE_PROFILES][..], &ORDERABLE].concat())?;
        cargo
            .args(self.link_flags)
            .arg("-Cllvm-args=-no-pgo-warn-mismatch")
            .arg(format!("-Clink-arg=-Wl,-T,{}", script.display()))
            .run()
    }

    /// Returns the command with flags for all crates. Further arguments are flags for the last one.
    fn with_flags(&self, flags: &[&str]) -> Result<Cargo> {
        let setting = format!("--config=target.{}.rustflags={}", self.triple, serde_json::to_string(flags)?);
        Ok((self.cargo)()?.env("RUSTC_BOOTSTRAP", "1").args([&setting, "--"]))
    }
}

/// Returns the `llvm-profdata` of rustc's version of LLVM: the toolchain's own, or the distribution's.
fn profdata() -> Result<PathBuf> {
    let rustc = |option: &str| output(Command::new("rustc").arg(option).current_dir(root()));
    let own = Path::new(rustc("--print=target-libdir")?.trim()).with_file_name("bin/llvm-profdata");
    if own.exists() {
        return Ok(own);
    }
    let version = rustc("-vV")?;
    let major = version.lines().find_map(|line| line.strip_prefix("LLVM version: ")?.split('.').next());
    let major = major.context("rustc printed no version of LLVM")?;
    let name = format!("llvm-profdata-{major}");
    setup::programs(&[(&name, &format!("llvm-{major}"))])
        .with_context(|| format!("{name} is needed: run `rustup component add llvm-tools`"))?;
    find(&name).with_context(|| format!("{name} is not on the PATH"))
}

/// Returns the symbols of the functions that ran.
fn covered(profdata: &Path, profile: &Path) -> Result<BTreeSet<String>> {
    let names = output(Command::new(profdata).args(["show", "--covered"]).arg(profile))?;
    // The name of a local function starts with that of its module.
    let symbols = names.lines().filter_map(|name| name.rsplit(';').next());
    let is_plain = |symbol: &&str| symbol.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.$".contains(&byte));
    let symbols: BTreeSet<String> = symbols.filter(is_plain).map(str::to_owned).collect();
    ensure!(!symbols.is_empty(), "no function ran according to {}", profile.display());
    Ok(symbols)
}

/// Returns a script that places the functions of an idle worker next to each other, and those of an idle server too.
fn linker_script(worker: &BTreeSet<String>, server: &BTreeSet<String>, all: &BTreeSet<String>) -> String {
    let mut groups: [String; 4] = Default::default();
    for symbol in all {
        let group = match (worker.contains(symbol), server.contains(symbol)) {
            (true, false) => 0,
            (true, true) => 1,
            (false, true) => 2,
            (false, false) => 3,
        };
        // Link-time optimization adds a suffix to a local function that another module calls.
        groups[group] += &format!(".text.{symbol}*\n");
    }
    // The linker reads all sections once per statement.
    let patterns: String =
        groups.iter().filter(|group| !group.is_empty()).map(|group| format!("*({group})\n")).collect();
    format!("SECTIONS {{ .text.trained : {{\n{patterns}}} }} INSERT BEFORE .text;\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::architecture::Architecture;
    use crate::run::write;

    const MANIFEST: &str = "package = { name = 'probe', edition = '2024' }
        workspace = {}
        lib.crate-type = ['rlib', 'cdylib']
        profile.release = { lto = 'thin', codegen-units = 1, strip = false }";
    const LIBRARY: &str = r#"
        macro_rules! functions {
            ($($name:ident)*) => {
                $(#[inline(never)] fn $name() { println!(stringify!($name)) })*
                pub fn call(name: &str) { match name { $(stringify!($name) => $name(),)* _ => {} } }
            };
        }
        functions!(a_never b_load c_server d_both e_worker);"#;
    const PROGRAM: &str = "fn main() {
            std::env::args().for_each(|name| probe::call(&name));
            std::process::abort()
        }";

    #[test]
    fn the_system_linker_orders_functions_by_the_processes_that_ran_them() {
        assert_ordered(|| Ok(Cargo::new("rustc")));
    }

    #[test]
    fn zig_orders_functions_by_the_processes_that_ran_them() {
        assert_ordered(|| crate::cross::zigbuild("rustc"));
    }

    fn assert_ordered(rustc: fn() -> Result<Cargo>) {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        for (name, text) in [("Cargo.toml", MANIFEST), ("src/lib.rs", LIBRARY), ("src/main.rs", PROGRAM)] {
            write(&root.join(name), text, 0o644).unwrap();
        }
        let triple = &Architecture::host().unwrap().triple("gnu");
        let cargo = || {
            let cargo = rustc()?.args(["--release", "--bin=probe", "--target", triple, "--manifest-path"]);
            Ok(cargo.arg(root.join("Cargo.toml")).arg("--target-dir").arg(root))
        };
        let (program, directory) = (&root.join(triple).join("release/probe"), &root.join("pgo"));
        let build = Build { cargo: &cargo, triple, link_flags: &[], program, directory };
        let train = |program: &Path, raw: &Path| {
            for (role, calls) in
                [("worker", ["e_worker", "d_both"]), ("server", ["c_server", "d_both"]), ("load", ["b_load"; 2])]
            {
                Command::new(program).args(calls).current_dir(root).output()?;
                let mut files = fs::read_dir(raw.join("live"))?.flatten().map(|entry| entry.path());
                let counters = files.find(|file| file.extension().is_some()).context("no counters")?;
                fs::copy(&counters, raw.join(role))?;
                fs::rename(&counters, raw.join("live").join(role))?;
            }
            Ok(())
        };
        build.run(train).unwrap();
        build.run(|_, _| panic!("an unchanged program is trained once")).unwrap();

        let symbols = output(Command::new("nm").args(["--numeric-sort", "--demangle"]).arg(program)).unwrap();
        let order = symbols.lines().filter_map(|line| line.split_once(" probe::")?.1.split([':', '.', ' ']).next());
        let order: Vec<&str> = order.filter(|name| name.contains('_')).collect();
        assert_eq!(order, ["e_worker", "d_both", "c_server", "b_load", "a_never"]);
    }
}
