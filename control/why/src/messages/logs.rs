//! The errors that common programs log. The text is lowercase unless a function says otherwise.

use super::{Code, between};

codes! {
    /// A mistake in a program or its image, which no field of the pod explains.
    ProgramError {
        Crlf: ["\r:", "\r'", "\\r'", "\\r\u{2019}", "^m:", "illegal option -$"],
        NoFileForRequest: ["open() …no such file…request: "],
        WriteToReplica: ["read only replica", "read-only transaction", "notwritableprimary", "--read-only option"],
        WrongPlatform: ["exec format error"],
        SharedLibrary: ["loading shared librar", "cannot open shared object", "version `glibc", "error relocating"],
        HeapFull: ["heap out of memory", "outofmemoryerror"],
    }
}

codes! {
    /// A cause found in a log. The rules compare it with the pod's spec.
    Symptom {
        Denial: ["is forbidden", "permission denied", "read-only file system"],
        ApiDenial: ["system:serviceaccount:…forbidden"],
        ClusterScope: ["at the cluster scope"],
        TokenFile: ["kubernetes.io/serviceaccount"],
        Listening: ["listen", "running on"],
        PortInUse: ["address already in use", "address in use", "eaddrinuse"],
        BindFailed: ["bind(", "bind:", "bind to", "listen eacces"],
        UnixSocket: ["unix", ".sock"],
        PermissionDenied: ["permission denied"],
        FileDenied: ["permission denied", "eacces", "operation not permitted", "wrong ownership"],
        Chown: ["chown"],
        ReadOnly: ["read-only file system", "erofs"],
        ModeTooOpen: ["invalid permissions", "group or world access", "too open", "by owner only"],
        IsDirectory: ["is a directory", "eisdir"],
        NoSpace: ["no space left"],
        SharedMemory: ["/dev/shm", "shared memory"],
        MissingFile: [
            "directory index of", "no such file", "cannot find module", "enoent", ": not found", "can't open",
            "unable to access jarfile", "does not exist", "no module named", "could not open input file",
        ],
        /// Something with a quoted name, which is rarely a file.
        MissingObject: ["\" does not exist"],
        MissingTable: [
            "relation \"…does not exist", "relation \"…doesn't exist", "table …does not exist", "table …doesn't exist",
        ],
        Lock: [" lock", "flock", ".lock", "/lock"],
        LoginFailed: ["authentication failed", "access denied for", "wrongpass", "invalid password", "invalid header"],
        TrailingNewline: ["\\n'", "\\n\"", "%0a"],
        UnsetVariable: ["not set", "unbound variable", "environment variable", "os.environ", "resolve placeholder"],
        InvalidValue: ["invalid port", "must be", "should be", "parse", "out of range"],
        UnknownSession: ["session id unknown", "unknown session", "session not found"],
        NginxResolver: ["could not be resolved"],
    }
}

pub(crate) fn is_bad_port(line: &str) -> bool {
    line.split(|c: char| !c.is_alphabetic()).any(|word| word == "port") && Symptom::InvalidValue.is_in(line)
}

/// Returns the address in a value that the variables of Services have.
pub(crate) fn service_link_address(line: &str) -> Option<&str> {
    between(line, "tcp://", ":")
}

/// A request that the API server has denied.
pub(crate) struct DeniedRequest<'a> {
    pub(crate) verb: &'a str,
    pub(crate) resource: &'a str,
    pub(crate) group: &'a str,
    pub(crate) namespace: Option<&'a str>,
}

impl<'a> DeniedRequest<'a> {
    pub(crate) fn parse(line: &'a str) -> Option<Self> {
        Some(Self {
            verb: between(line, "\" cannot ", " ")?,
            resource: between(line, " resource \"", "\"")?,
            group: between(line, " api group \"", "\"")?,
            namespace: between(line, "in the namespace \"", "\""),
        })
    }
}

/// Whether a line, in its own case, shows that more than a host name was looked up.
pub(crate) fn has_scheme_or_port(line: &str, host: &str) -> bool {
    line.contains(&format!("{host}://")) || line.contains(&format!("ENOTFOUND {host}:"))
}

/// Returns the path that a line, in its own case, is about. The program's name and positions in source files are not.
pub(crate) fn path_in(line: &str) -> Option<&str> {
    let message = line.split_once(": ").filter(|(name, rest)| !name.contains(' ') && rest.contains(": "));
    let words = message.map_or(line, |(_, rest)| rest).split(|c: char| !c.is_alphanumeric() && !"/._-+@:".contains(c));
    words
        .map(|word| word.trim_end_matches([':', '.']))
        .find(|word| (word.starts_with('/') || word.starts_with("./")) && !word.contains(':'))
}
