//! Custom seccomp profiles: the seccomp section of the OCI runtime specification as a separate file.
//!
//! The semantics match runc. Call names unknown on this architecture are ignored. Several conditions on one argument
//! are alternatives. Calls newer than any in the profile get ENOSYS, unless the default action is permissive. For each
//! call, an unconditional rule wins, otherwise the first matching rule. 32-bit programs run if `architectures` lists
//! their ABI. Any other ABI, and x32, gets ENOSYS for every call.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::abi::{self, Abi, COMPAT, NATIVE};
use super::{
    ALLOW, AND, ARCH, FIRST_ARGUMENT, Filter, JEQ, JGE, LOAD, LOAD_CONSTANT, NUMBER, RETURN, UNKNOWN, X32_SYSCALL_BIT,
    by_number, instruction,
};

// Classic BPF opcodes.
const JGT: u16 = 0x25;
const JUMP: u16 = 0x05;

const KILL_THREAD: u32 = 0;
const KILL_PROCESS: u32 = 0x8000_0000;
const TRAP: u32 = 0x0003_0000;
const ERROR: u32 = 0x0005_0000;
const TRACE: u32 = 0x7ff0_0000;
const LOG: u32 = 0x7ffc_0000;
const EPERM: u32 = 1;

/// The kernel's limit on filter length.
const MAX_INSTRUCTIONS: usize = 4096;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    default_errno_ret: Option<u32>,
    flags: Option<Vec<String>>,
    syscalls: Option<Vec<Entry>>,
    architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    names: Vec<String>,
    action: String,
    errno_ret: Option<u32>,
    args: Option<Vec<Condition>>,
}

/// A condition on a system call argument.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Condition {
    index: u32,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

impl Condition {
    /// Holds if the masked first argument equals `value`.
    pub(super) fn first_argument(mask: u32, value: u32) -> Self {
        Self { index: 0, value: mask.into(), value_two: value.into(), op: "SCMP_CMP_MASKED_EQ".to_owned() }
    }
}

/// A parsed profile, independent of any ABI.
pub(super) struct Policy<'a> {
    pub(super) rules: Vec<Rule<'a>>,
    /// Action for calls that no rule matches.
    pub(super) otherwise: u32,
    pub(super) allows_32_bit: bool,
}

/// The action for one call when all conditions hold.
pub(super) struct Rule<'a> {
    pub(super) name: &'a str,
    pub(super) conditions: Vec<Condition>,
    pub(super) action: u32,
}

/// Compiles a JSON profile to a filter.
pub(super) fn compile(text: &str) -> Result<Filter, String> {
    let profile: Profile = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let otherwise = parse_action(&profile.default_action, profile.default_errno_ret)?;
    let mut rules = Vec::new();
    for entry in profile.syscalls.iter().flatten() {
        let action = parse_action(&entry.action, entry.errno_ret)?;
        for name in &entry.names {
            let alternatives = alternatives(entry.args.as_deref().unwrap_or_default());
            rules.extend(alternatives.into_iter().map(|conditions| Rule { name, conditions, action }));
            // A filter cannot read a multiplexed call's arguments, so the rule covers all of them.
            if let Some((name, call)) = abi::multiplexer(name) {
                rules.push(Rule { name, conditions: vec![Condition::first_argument(0xffff, call)], action });
            }
        }
    }
    let allows_32_bit = profile.architectures.iter().flatten().any(|name| name == COMPAT.name);
    let flags = profile.flags.iter().flatten().try_fold(0, |all, name| flag(name).map(|flag| all | flag))?;
    Ok(Filter { instructions: Policy { rules, otherwise, allows_32_bit }.compile()?, flags })
}

impl Policy<'_> {
    /// Compiles to classic BPF, one section for each ABI.
    pub(super) fn compile(&self) -> Result<Vec<libc::sock_filter>, String> {
        let mut instructions = vec![instruction(LOAD, ARCH, 0, 0)];
        for abi in [NATIVE, COMPAT].iter().filter(|abi| !abi.is_32_bit || self.allows_32_bit) {
            instructions.extend(if_equal(abi.arch, self.section(abi)?));
        }
        instructions.push(instruction(RETURN, UNKNOWN, 0, 0));
        if instructions.len() > MAX_INSTRUCTIONS {
            return Err(format!(
                "the filter has {} instructions; the kernel allows {MAX_INSTRUCTIONS}",
                instructions.len()
            ));
        }
        Ok(instructions)
    }

    fn section(&self, abi: &Abi) -> Result<Vec<libc::sock_filter>, String> {
        let mut by_call: BTreeMap<u32, Vec<&Rule<'_>>> = BTreeMap::new();
        for (number, rule) in self.rules.iter().filter_map(|rule| Some(((abi.number)(rule.name)?, rule))) {
            by_call.entry(number).or_default().push(rule);
        }
        let (unknown, otherwise) = (instruction(RETURN, UNKNOWN, 0, 0), instruction(RETURN, self.otherwise, 0, 0));
        let mut instructions = vec![instruction(LOAD, NUMBER, 0, 0), instruction(JGE, X32_SYSCALL_BIT, 0, 1), unknown];
        let is_permissive = [ALLOW, LOG].contains(&self.otherwise) || is_trace(self.otherwise);
        if let Some((newest, _)) = by_call.range(..abi::ARM_PRIVATE).next_back().filter(|_| !is_permissive) {
            instructions.extend([
                instruction(JGE, abi::ARM_PRIVATE, 2, 0),
                instruction(JGE, newest + 1, 0, 1),
                unknown,
            ]);
        }
        let mut unconditional = Vec::new();
        for (number, rules) in by_call {
            if let Some(rule) = rules.iter().find(|rule| rule.conditions.is_empty()) {
                unconditional.push((number, rule.action));
                continue;
            }
            let mut block = Vec::new();
            for rule in rules {
                block.extend(conditional(abi, &rule.conditions, rule.action)?);
            }
            block.push(otherwise);
            instructions.extend(if_equal(number, block));
        }
        instructions.extend(by_number(unconditional, self.otherwise));
        instructions.push(otherwise);
        Ok(instructions)
    }
}

/// Runs `block` if the loaded word equals `value`, and skips it otherwise.
fn if_equal(value: u32, block: Vec<libc::sock_filter>) -> impl Iterator<Item = libc::sock_filter> {
    let length = u32::try_from(block.len()).unwrap_or(u32::MAX);
    [instruction(JEQ, value, 1, 0), instruction(JUMP, length, 0, 0)].into_iter().chain(block)
}

fn is_trace(action: u32) -> bool {
    action & 0xffff_0000 == TRACE
}

/// Converts an action name to the filter's return value.
fn parse_action(action: &str, errno: Option<u32>) -> Result<u32, String> {
    let errno = errno.unwrap_or(EPERM) & 0xffff;
    Ok(match action {
        "SCMP_ACT_ALLOW" => ALLOW,
        "SCMP_ACT_ERRNO" => ERROR | errno,
        "SCMP_ACT_LOG" => LOG,
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => KILL_THREAD,
        "SCMP_ACT_KILL_PROCESS" => KILL_PROCESS,
        "SCMP_ACT_TRAP" => TRAP,
        "SCMP_ACT_TRACE" => TRACE | errno,
        "SCMP_ACT_NOTIFY" => {
            return Err("SCMP_ACT_NOTIFY is not supported: there is no notification listener".to_owned());
        }
        other => return Err(format!("unknown action {other:?}")),
    })
}

fn flag(name: &str) -> Result<libc::c_ulong, String> {
    match name {
        // A container starts with one thread.
        "SECCOMP_FILTER_FLAG_TSYNC" => Ok(0),
        "SECCOMP_FILTER_FLAG_LOG" => Ok(libc::SECCOMP_FILTER_FLAG_LOG),
        "SECCOMP_FILTER_FLAG_SPEC_ALLOW" => Ok(libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW),
        other => Err(format!("the flag {other:?} is not supported")),
    }
}

fn alternatives(conditions: &[Condition]) -> Vec<Vec<Condition>> {
    let repeats = |condition: &Condition| conditions.iter().filter(|other| other.index == condition.index).count() > 1;
    if conditions.iter().any(repeats) {
        return conditions.iter().map(|condition| vec![condition.clone()]).collect();
    }
    vec![conditions.to_vec()]
}

/// Returns instructions that return `action` if all conditions hold, and fall through otherwise.
fn conditional(abi: &Abi, conditions: &[Condition], action: u32) -> Result<Vec<libc::sock_filter>, String> {
    let mut instructions = vec![instruction(RETURN, action, 0, 0)];
    for condition in conditions.iter().rev() {
        // At most six arguments, of six instructions each.
        let rest = u8::try_from(instructions.len()).map_err(|_| "a rule has too many conditions".to_owned())?;
        instructions.splice(0..0, test(abi, condition, rest)?);
    }
    Ok(instructions)
}

/// Returns instructions that fall through if the condition holds, and otherwise skip the next `rest`. BPF compares 32
/// bits at a time.
fn test(abi: &Abi, condition: &Condition, rest: u8) -> Result<Vec<libc::sock_filter>, String> {
    let Condition { index, value, value_two, op } = condition;
    if *index > 5 {
        return Err(format!("invalid argument index {index}: must be 0 to 5"));
    }
    let low = instruction(LOAD, FIRST_ARGUMENT + 8 * index, 0, 0);
    // A 32-bit call ignores the upper half of a register, so the filter must too.
    let high = if abi.is_32_bit {
        instruction(LOAD_CONSTANT, 0, 0, 0)
    } else {
        instruction(LOAD, FIRST_ARGUMENT + 8 * index + 4, 0, 0)
    };
    let halves = |value: u64| (if abi.is_32_bit { 0 } else { (value >> 32) as u32 }, (value & 0xffff_ffff) as u32);
    let (upper, lower) = halves(*value);
    let at_least = |code| {
        [
            high,
            instruction(JGT, upper, 3, 0),
            instruction(JEQ, upper, 0, rest + 2),
            low,
            instruction(code, lower, 0, rest),
        ]
    };
    let less = |code| {
        [
            high,
            instruction(JGT, upper, rest + 3, 0),
            instruction(JEQ, upper, 0, 2),
            low,
            instruction(code, lower, rest, 0),
        ]
    };
    Ok(match op.as_str() {
        "SCMP_CMP_EQ" => vec![high, instruction(JEQ, upper, 0, rest + 2), low, instruction(JEQ, lower, 0, rest)],
        "SCMP_CMP_NE" => vec![high, instruction(JEQ, upper, 0, 2), low, instruction(JEQ, lower, rest, 0)],
        "SCMP_CMP_GE" => at_least(JGE).into(),
        "SCMP_CMP_GT" => at_least(JGT).into(),
        "SCMP_CMP_LT" => less(JGE).into(),
        "SCMP_CMP_LE" => less(JGT).into(),
        "SCMP_CMP_MASKED_EQ" => {
            let expected = halves(*value_two);
            vec![
                high,
                instruction(AND, upper, 0, 0),
                instruction(JEQ, expected.0, 0, rest + 3),
                low,
                instruction(AND, lower, 0, 0),
                instruction(JEQ, expected.1, 0, rest),
            ]
        }
        other => return Err(format!("unknown comparison operator {other:?}")),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::tests::run;
    use super::*;

    const REFUSED: u32 = ERROR | EPERM;

    fn check(profile: &Value, rows: &[(&str, [u64; 2], u32)]) {
        let filter = compile(&profile.to_string()).expect("a profile");
        for (name, arguments, expected) in rows {
            let number = (NATIVE.number)(name).expect("a call");
            assert_eq!(run(&filter.instructions, NATIVE.arch, number, arguments), *expected, "{name} {arguments:x?}");
        }
    }

    #[test]
    fn calls_get_the_action_of_their_rule() {
        let profile = json!({
            "defaultAction": "SCMP_ACT_ERRNO", "architectures": [NATIVE.name],
            "syscalls": [
                {"names": ["read", "write", "not_a_call", "futex_wait"], "action": "SCMP_ACT_ALLOW", "args": null},
                {"names": ["mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 13},
                {"names": ["kill"], "action": "SCMP_ACT_KILL_PROCESS"},
                {"names": ["prctl"], "action": "SCMP_ACT_LOG", "args": [{"index": 0, "value": 5, "op": "SCMP_CMP_EQ"}]},
                {"names": ["prctl"], "action": "SCMP_ACT_TRAP"},
            ],
        });
        let none = [0, 0];
        check(
            &profile,
            &[
                ("read", none, ALLOW),
                ("write", none, ALLOW),
                ("futex_wait", none, ALLOW),
                ("mkdirat", none, ERROR | 13),
                ("kill", none, KILL_PROCESS),
                ("openat", none, REFUSED),
                ("futex_requeue", none, UNKNOWN),
                ("prctl", [5, 0], TRAP),
            ],
        );
        let filter = compile(&profile.to_string()).expect("a profile");
        assert_eq!(run(&filter.instructions, COMPAT.arch, 3, &none), UNKNOWN, "the 32-bit ABI is not listed");
        assert_eq!(run(&filter.instructions, NATIVE.arch, X32_SYSCALL_BIT, &none), UNKNOWN);
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn rules_cover_multiplexed_and_truncated_32_bit_calls() {
        let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "architectures": ["SCMP_ARCH_X86"], "syscalls": [
            {"names": ["connect", "shmget"], "action": "SCMP_ACT_ERRNO"},
            {"names": ["kill"], "action": "SCMP_ACT_ERRNO", "args": [{"index": 0, "value": 1, "op": "SCMP_CMP_EQ"}]}]});
        let filter = compile(&profile.to_string()).expect("a profile");
        for (name, argument, action) in [
            ("connect", 0, REFUSED),
            ("socketcall", 3, REFUSED),
            ("socketcall", 1, ALLOW),
            ("ipc", 0x1_0017, REFUSED),
            ("kill", 0x5_0000_0001, REFUSED),
            ("kill", 2, ALLOW),
        ] {
            let number = (COMPAT.number)(name).expect("a call");
            assert_eq!(run(&filter.instructions, COMPAT.arch, number, &[argument]), action, "{name} {argument:#x}");
        }
    }

    #[test]
    fn unlisted_calls_get_a_permissive_default_action() {
        let profile = json!({"defaultAction": "SCMP_ACT_LOG", "flags": ["SECCOMP_FILTER_FLAG_LOG"],
            "syscalls": [{"names": ["chdir"], "action": "SCMP_ACT_ERRNO"}]});
        check(&profile, &[("chdir", [0, 0], REFUSED), ("read", [0, 0], LOG), ("file_setattr", [0, 0], LOG)]);
        assert_eq!(compile(&profile.to_string()).expect("a profile").flags, libc::SECCOMP_FILTER_FLAG_LOG);
    }

    #[test]
    fn conditions_compare_all_64_bits() {
        const BIG: u64 = 0x7_0000_0005;
        let with = |op: &str, value: u64| {
            let args = json!([{"index": 1, "value": value, "valueTwo": 5, "op": op}]);
            json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [{"names": ["ioctl"], "action": "SCMP_ACT_ALLOW", "args": args}]})
        };
        // Values: smaller in the upper half, smaller, equal, greater, greater in the upper half.
        let values = [5, BIG - 1, BIG, BIG + 1, 0x8_0000_0000];
        for (op, expected) in [
            ("SCMP_CMP_LT", [true, true, false, false, false]),
            ("SCMP_CMP_LE", [true, true, true, false, false]),
            ("SCMP_CMP_EQ", [false, false, true, false, false]),
            ("SCMP_CMP_NE", [true, true, false, true, true]),
            ("SCMP_CMP_GE", [false, false, true, true, true]),
            ("SCMP_CMP_GT", [false, false, false, true, true]),
        ] {
            for (value, holds) in values.iter().zip(expected) {
                check(&with(op, BIG), &[("ioctl", [0, *value], if holds { ALLOW } else { REFUSED })]);
            }
        }
        let masked = with("SCMP_CMP_MASKED_EQ", 0xf_0000_000f);
        check(
            &masked,
            &[("ioctl", [0, 0x10_0000_00f5], ALLOW), ("ioctl", [0, BIG], REFUSED), ("ioctl", [0, 4], REFUSED)],
        );
    }

    #[test]
    fn conditions_are_anded_unless_they_share_an_argument() {
        let with = |second: u32| {
            let args = json!([{"index": 0, "value": 1, "op": "SCMP_CMP_EQ"}, {"index": second, "value": 2, "op": "SCMP_CMP_EQ"}]);
            json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [{"names": ["socket"], "action": "SCMP_ACT_ALLOW", "args": args}]})
        };
        check(&with(1), &[("socket", [1, 2], ALLOW), ("socket", [1, 1], REFUSED), ("socket", [2, 2], REFUSED)]);
        check(&with(0), &[("socket", [1, 0], ALLOW), ("socket", [2, 0], ALLOW), ("socket", [3, 0], REFUSED)]);
    }

    #[test]
    fn invalid_profiles_are_rejected() {
        let rule = |rule: Value| json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]});
        let test = |condition| rule(json!({"names": ["read"], "action": "SCMP_ACT_LOG", "args": [condition]}));
        for (profile, expected) in [
            (
                json!({"defaultAction": "SCMP_ACT_NOTIFY"}),
                "SCMP_ACT_NOTIFY is not supported: there is no notification listener",
            ),
            (json!({"defaultAction": "allow"}), "unknown action \"allow\""),
            (json!({"syscalls": []}), "missing field `defaultAction`"),
            (json!({"defaultAction": "SCMP_ACT_ALLOW", "flags": ["X"]}), "the flag \"X\" is not supported"),
            (rule(json!({"action": "SCMP_ACT_LOG"})), "missing field `names`"),
            (test(json!({"index": 6, "value": 1, "op": "SCMP_CMP_EQ"})), "invalid argument index 6"),
            (test(json!({"index": 0, "value": 1, "op": "="})), "unknown comparison operator \"=\""),
        ] {
            let why = compile(&profile.to_string()).err().expect("refused");
            assert!(why.starts_with(expected), "{why}");
        }
    }
}
