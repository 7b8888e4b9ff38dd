//! Custom seccomp profiles: compiles the JSON of the OCI runtime specification (config-linux, "Seccomp") to a BPF
//! program.
//!
//! A profile has many actions while pure-Rust crates support two, so the program is generated here, rule by rule,
//! strictest first. Anything that cannot be enforced as written is rejected. Unknown system call names are skipped,
//! since one profile serves many architectures. That allows nothing extra: calls newer than our list return `ENOSYS`,
//! and calls of another architecture kill the process.

mod syscalls;

use libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use syscalls::LAST_KNOWN;

/// Field offsets in `seccomp_data` (seccomp(2)).
const NUMBER: u32 = 0;
const ARCH: u32 = 4;
const ARGUMENTS: u32 = 16;

/// A compiled profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeccompProfile {
    flags: libc::c_ulong,
    program: Vec<Instruction>,
}

/// A `sock_filter`: opcode, jump if true, jump if false, constant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(C)]
struct Instruction(u16, u8, u8, u32);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    default_action: String,
    default_errno_ret: Option<u16>,
    flags: Option<Vec<String>>,
    syscalls: Option<Vec<Rule>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    names: Vec<String>,
    action: String,
    errno_ret: Option<u16>,
    args: Option<Vec<Comparison>>,
    includes: Option<serde_json::Map<String, Value>>,
    excludes: Option<serde_json::Map<String, Value>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Comparison {
    index: u32,
    op: String,
    #[serde(default)]
    value: u64,
    #[serde(default)]
    value_two: u64,
}

/// A seccomp profile that cannot be parsed or compiled.
#[derive(Debug, thiserror::Error)]
pub enum InvalidProfile {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("the system calls of this architecture are not known")]
    UnknownArchitecture,
    #[error("this runtime has no action {0:?}")]
    UnknownAction(String),
    #[error("this runtime has no flag {0:?}")]
    UnknownFlag(String),
    #[error("there is no comparison {0:?}")]
    UnknownComparison(String),
    #[error("no system call has an argument {0}")]
    UnknownArgument(u32),
    #[error(
        "includes and excludes are Docker extensions, not part of OCI profiles: remove them and list only the rules \
         that apply"
    )]
    DockerExtension,
    #[error("it has more rules than the kernel takes in one filter")]
    TooManyRules,
}

impl SeccompProfile {
    /// Parses and compiles a profile.
    ///
    /// # Errors
    /// The profile is invalid or uses an unsupported feature.
    pub fn parse(json: &[u8]) -> Result<SeccompProfile, InvalidProfile> {
        let document: Document = serde_json::from_slice(json)?;
        let mut program = known_calls_only()?;
        let calls = syscalls::numbers();

        let mut rules = Vec::new();
        for rule in document.syscalls.iter().flatten() {
            rules.push((action(&rule.action, rule.errno_ret)?, rule));
        }
        // As signed numbers, the kernel's actions are in the order of their strictness.
        rules.sort_by_key(|(action, _)| (action & libc::SECCOMP_RET_ACTION_FULL) as i32);

        for (action, rule) in rules {
            for body in rule.bodies(action)? {
                for number in rule.names.iter().filter_map(|name| calls.get(name.as_str())) {
                    program.push(jump(BPF_JEQ, *number, 0, body.len() as u8));
                    program.extend(&body);
                }
                if program.len() >= libc::BPF_MAXINSNS as usize {
                    return Err(InvalidProfile::TooManyRules);
                }
            }
        }

        program.push(verdict(action(&document.default_action, document.default_errno_ret)?));
        let flags = document.flags.iter().flatten().try_fold(0, |bits, name| flag(name).map(|bit| bits | bit))?;
        Ok(SeccompProfile { flags, program })
    }

    /// A filter for native and 32-bit programs that allows every known call except the denied ones.
    pub(crate) fn denying(denials: &[(&str, Denial)]) -> Result<SeccompProfile, String> {
        let (native, _) = syscalls::native().ok_or("the system calls of this architecture are not known")?;
        let mut program = vec![load(ARCH)];
        for (arch, numbers) in [(native, syscalls::numbers())].into_iter().chain(syscalls::compat()) {
            let mut section = vec![load(NUMBER)];
            if arch != native && cfg!(target_arch = "aarch64") {
                // ARM's private calls, such as set_tls and cacheflush.
                let range = [jump(BPF_JGE, 0xf_0001, 0, 2), jump(BPF_JGT, 0xf_0006, 1, 0)];
                section.extend(range.into_iter().chain([verdict(libc::SECCOMP_RET_ALLOW)]));
            }
            section.extend([jump(BPF_JGT, LAST_KNOWN, 0, 1), failure(libc::ENOSYS)]);

            let mut forbidden = Vec::new();
            for (number, denial) in denials.iter().filter_map(|(name, denial)| Some((*numbers.get(name)?, denial))) {
                if matches!(denial, Denial::Always(libc::EPERM)) {
                    forbidden.push(number);
                } else {
                    let body = denial.body();
                    section.push(jump(BPF_JEQ, number, 0, body.len() as u8));
                    section.extend(body);
                }
            }

            section.extend(allow_except(forbidden));
            program.extend([jump(BPF_JEQ, arch, 1, 0), jump(libc::BPF_JA, section.len() as u32, 0, 0)]);
            program.extend(section);
        }
        program.push(verdict(libc::SECCOMP_RET_KILL_PROCESS));
        Ok(SeccompProfile { flags: 0, program })
    }

    /// Permanently installs the filter in the calling thread. Needs no_new_privs or CAP_SYS_ADMIN.
    pub(crate) fn install(&self) -> std::io::Result<()> {
        let program =
            libc::sock_fprog { len: self.program.len() as u16, filter: self.program.as_ptr().cast_mut().cast() };
        // SAFETY: an instruction has the layout of sock_filter, and the kernel only copies the program during the call.
        let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, self.flags, &program) };
        crate::sys::check(result).map(drop)
    }
}

/// Returns `EPERM` for these calls, of which there are fewer than 255, and allows all others. The kernel spends
/// microseconds on each instruction at every start, so the calls share one verdict, and consecutive ones a range test.
fn allow_except(mut numbers: Vec<u32>) -> Vec<Instruction> {
    numbers.sort_unstable();

    // Built backwards, so that each test knows its distance to the last instruction.
    let mut reversed = vec![failure(libc::EPERM), verdict(libc::SECCOMP_RET_ALLOW)];
    for run in numbers.chunk_by(|number, next| number + 1 == *next).rev() {
        let to_denial = reversed.len() as u8 - 1;
        match *run {
            [first, .., last] => reversed.extend([jump(BPF_JGT, last, 0, to_denial), jump(BPF_JGE, first, 0, 1)]),
            _ => reversed.push(jump(BPF_JEQ, run[0], to_denial, 0)),
        }
    }

    reversed.reverse();
    reversed
}

/// When the default filter denies a call. Conditions are on the low 32 bits of the first argument, and deny with
/// `EPERM`.
#[derive(Clone, Copy)]
pub(crate) enum Denial {
    /// With this error number.
    Always(i32),
    AnyBitOf(u32),
    OneOf(&'static [u32]),
    NoneOf(&'static [u32]),
}

impl Denial {
    /// Instructions that always end with a verdict.
    fn body(self) -> Vec<Instruction> {
        let deny = failure(libc::EPERM);
        let allow = verdict(libc::SECCOMP_RET_ALLOW);
        let (test, values, matched, otherwise) = match &self {
            Denial::Always(errno) => return vec![failure(*errno)],
            Denial::AnyBitOf(bits) => (BPF_JSET, std::slice::from_ref(bits), deny, allow),
            Denial::OneOf(values) => (BPF_JEQ, *values, deny, allow),
            Denial::NoneOf(values) => (BPF_JEQ, *values, allow, deny),
        };
        let tests = values.iter().flat_map(|value| [jump(test, *value, 0, 1), matched]);
        [load(ARGUMENTS)].into_iter().chain(tests).chain([otherwise]).collect()
    }
}

impl Rule {
    /// The instructions to run for each of the rule's calls. All comparisons must hold, unless two test the same
    /// argument, in which case any may.
    fn bodies(&self, action: u32) -> Result<Vec<Vec<Instruction>>, InvalidProfile> {
        if self.includes.iter().chain(&self.excludes).any(|conditions| !conditions.is_empty()) {
            return Err(InvalidProfile::DockerExtension);
        }

        let arguments = self.args.as_deref().unwrap_or_default();
        if arguments.is_empty() {
            return Ok(vec![vec![verdict(action)]]);
        }

        let has_repeated_argument = arguments
            .iter()
            .enumerate()
            .any(|(position, comparison)| arguments[..position].iter().any(|other| other.index == comparison.index));
        let body = |comparisons: &[Comparison]| {
            // Built backwards, so that each comparison knows its distance to the last instruction, which starts the
            // next rule.
            comparisons.iter().try_fold(vec![verdict(action), load(NUMBER)], |rest, comparison| {
                Ok([comparison.or_skip(rest.len() as u8 - 1)?, rest].concat())
            })
        };
        arguments.chunks(if has_repeated_argument { 1 } else { arguments.len() }).map(body).collect()
    }
}

impl Comparison {
    /// Falls through if the comparison holds, and otherwise skips `skip` more instructions. BPF compares 64 bits as two
    /// halves.
    fn or_skip(&self, skip: u8) -> Result<Vec<Instruction>, InvalidProfile> {
        if self.index > 5 {
            return Err(InvalidProfile::UnknownArgument(self.index));
        }

        let halves = |value: u64| ((value >> 32) as u32, value as u32);
        let load_high = load(ARGUMENTS + 8 * self.index + 4);
        let load_low = load(ARGUMENTS + 8 * self.index);
        let (high, low) = halves(self.value);
        let (test, if_true, if_false) = match self.op.as_str() {
            "SCMP_CMP_EQ" => (BPF_JEQ, 0, skip),
            "SCMP_CMP_NE" => (BPF_JEQ, skip, 0),
            "SCMP_CMP_GT" => (BPF_JGT, 0, skip),
            "SCMP_CMP_LE" => (BPF_JGT, skip, 0),
            "SCMP_CMP_GE" => (BPF_JGE, 0, skip),
            "SCMP_CMP_LT" => (BPF_JGE, skip, 0),
            "SCMP_CMP_MASKED_EQ" => {
                let and = |mask| Instruction((BPF_ALU | BPF_AND) as u16, 0, 0, mask);
                let (expected_high, expected_low) = halves(self.value_two & self.value);
                let upper = [load_high, and(high), jump(BPF_JEQ, expected_high, 0, skip + 3)];
                return Ok([upper, [load_low, and(low), jump(BPF_JEQ, expected_low, 0, skip)]].concat());
            }
            other => return Err(InvalidProfile::UnknownComparison(other.into())),
        };

        let if_greater = if test == BPF_JEQ { if_false } else { if_true };
        Ok(vec![
            load_high,
            jump(BPF_JGT, high, if_greater + 3, 0),
            jump(BPF_JEQ, high, 0, if_false + 2),
            load_low,
            jump(test, low, if_true, if_false),
        ])
    }
}

fn action(name: &str, errno: Option<u16>) -> Result<u32, InvalidProfile> {
    let errno = errno.map_or(libc::EPERM as u32, u32::from);
    match name {
        "SCMP_ACT_KILL_PROCESS" => Ok(libc::SECCOMP_RET_KILL_PROCESS),
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => Ok(libc::SECCOMP_RET_KILL_THREAD),
        "SCMP_ACT_TRAP" => Ok(libc::SECCOMP_RET_TRAP),
        "SCMP_ACT_ERRNO" => Ok(libc::SECCOMP_RET_ERRNO | errno),
        "SCMP_ACT_TRACE" => Ok(libc::SECCOMP_RET_TRACE | errno),
        "SCMP_ACT_LOG" => Ok(libc::SECCOMP_RET_LOG),
        "SCMP_ACT_ALLOW" => Ok(libc::SECCOMP_RET_ALLOW),
        other => Err(InvalidProfile::UnknownAction(other.into())),
    }
}

fn flag(name: &str) -> Result<libc::c_ulong, InvalidProfile> {
    match name {
        // The process is single-threaded when the filter is installed.
        "SECCOMP_FILTER_FLAG_TSYNC" => Ok(0),
        "SECCOMP_FILTER_FLAG_LOG" => Ok(libc::SECCOMP_FILTER_FLAG_LOG),
        "SECCOMP_FILTER_FLAG_SPEC_ALLOW" => Ok(libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW),
        other => Err(InvalidProfile::UnknownFlag(other.into())),
    }
}

/// The prologue of every filter, which leaves the call's number loaded.
fn known_calls_only() -> Result<Vec<Instruction>, InvalidProfile> {
    let (arch, _) = syscalls::native().ok_or(InvalidProfile::UnknownArchitecture)?;
    let architecture_check = [load(ARCH), jump(BPF_JEQ, arch, 1, 0), verdict(libc::SECCOMP_RET_KILL_PROCESS)];
    Ok([architecture_check, [load(NUMBER), jump(BPF_JGT, LAST_KNOWN, 0, 1), failure(libc::ENOSYS)]].concat())
}

fn failure(errno: i32) -> Instruction {
    verdict(libc::SECCOMP_RET_ERRNO | errno as u32)
}

fn load(offset: u32) -> Instruction {
    Instruction((BPF_LD | BPF_ABS) as u16, 0, 0, offset)
}

fn jump(test: u32, value: u32, if_true: u8, if_false: u8) -> Instruction {
    Instruction((BPF_JMP | test) as u16, if_true, if_false, value)
}

fn verdict(action: u32) -> Instruction {
    Instruction(BPF_RET as u16, 0, 0, action)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(rules: &[Value]) -> Result<SeccompProfile, String> {
        let document = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": rules}).to_string();
        SeccompProfile::parse(document.as_bytes()).map_err(|error| error.to_string())
    }

    fn deny(errno: i32, args: Value) -> Value {
        json!({"names": ["of_another_machine", "getppid"], "action": "SCMP_ACT_ERRNO", "errnoRet": errno, "args": args})
    }

    /// The errno that a thread with these rules gets; 0 if the call is allowed.
    fn errno(rules: &[Value], first: u64, second: u64) -> i32 {
        let profile = parse(rules).unwrap();
        let call = move || {
            nix::sys::prctl::set_no_new_privs().unwrap();
            profile.install().unwrap();
            // SAFETY: getppid looks at no argument.
            crate::sys::check(unsafe { libc::syscall(libc::SYS_getppid, first, second) })
        };

        std::thread::spawn(call).join().unwrap().err().and_then(|error| error.raw_os_error()).unwrap_or(0)
    }

    #[test]
    fn comparisons_are_of_all_64_bits() {
        const VALUE: u64 = 5 << 32 | 5;
        let check = |op: &str, holds: fn(u64) -> bool| {
            let comparison =
                json!({"index": 1, "op": format!("SCMP_CMP_{op}"), "value": VALUE, "valueTwo": 4u64 << 32 | 5});
            let rules = [deny(7, json!([comparison])), deny(8, Value::Null)];
            for argument in (4..8).flat_map(|high| (4..8).map(move |low| high << 32 | low)) {
                assert_eq!(errno(&rules, 0, argument), if holds(argument) { 7 } else { 8 }, "{op} {argument:x}");
            }
        };

        check("EQ", |argument| argument == VALUE);
        check("NE", |argument| argument != VALUE);
        check("GT", |argument| argument > VALUE);
        check("GE", |argument| argument >= VALUE);
        check("LT", |argument| argument < VALUE);
        check("LE", |argument| argument <= VALUE);
        check("MASKED_EQ", |argument| argument & VALUE == 4 << 32 | 5);
    }

    #[test]
    fn range_tests_deny_exactly_the_listed_calls() {
        let denied = [9, 0, 2, 3, 5, 6, 7, 12];
        let program = allow_except(denied.to_vec());
        for number in 0..15 {
            let mut counter = 0;
            while let Instruction(code, jump_true, jump_false, value) = program[counter]
                && code != BPF_RET as u16
            {
                let holds = match u32::from(code) & !BPF_JMP {
                    BPF_JEQ => number == value,
                    BPF_JGE => number >= value,
                    _ => number > value,
                };
                counter += 1 + usize::from(if holds { jump_true } else { jump_false });
            }
            assert_eq!(program[counter] == failure(libc::EPERM), denied.contains(&number), "{number}");
        }
    }

    #[test]
    fn combines_rules() {
        let argument_equals = |index: u32, value: u64| json!({"index": index, "op": "SCMP_CMP_EQ", "value": value});
        let check = |rules: &[Value], expected: [i32; 4]| {
            assert_eq!([(1, 1), (1, 2), (2, 2), (3, 3)].map(|(a, b)| errno(rules, a, b)), expected, "{rules:?}");
        };

        check(&[deny(7, json!([argument_equals(0, 1), argument_equals(1, 2)]))], [0, 7, 0, 0]);
        check(&[deny(7, json!([argument_equals(0, 1), argument_equals(0, 3)]))], [7, 7, 0, 7]);
        check(
            &[json!({"names": ["getppid"], "action": "SCMP_ACT_ALLOW"}), deny(7, json!([argument_equals(0, 2)]))],
            [0, 0, 7, 0],
        );
    }

    #[test]
    fn rejects_unsupported_profiles() {
        let check = |rules: &[Value], part: &str| assert!(parse(rules).unwrap_err().contains(part), "{part}");
        check(&[json!({"name": "read", "action": "SCMP_ACT_LOG"})], "names");
        check(&[json!({"names": [], "action": "SCMP_ACT_NOTIFY"})], "SCMP_ACT_NOTIFY");
        check(&[json!({"names": [], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_BPF"]}})], "includes");
        check(&[deny(1, json!([{"index": 6, "op": "SCMP_CMP_EQ"}]))], "argument 6");
        check(&[deny(1, json!([{"index": 0, "op": "ODD"}]))], "ODD");
        check(&vec![deny(1, Value::Null); 2100], "more rules");
    }
}
