//! Plans `COPY` and `ADD`.

use corten_build_api::glob::{Glob, clean, has_wildcards};
use serde::{Serialize, Serializer};

use super::stage::Scope;
use super::{Planner, Source};
use crate::dockerfile::{Heredoc, Instruction};
use crate::files::Chmod;
use crate::remote::{Repository, file_name, is_http, without_credentials};
use crate::{Error, Location, MAIN_CONTEXT, Patterns, Result};

/// A `COPY` or `ADD` step. Its serialized form is part of the cache key.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Copy {
    #[serde(skip)]
    pub(crate) from: Source,
    pub(crate) sources: Vec<CopySource>,
    /// An absolute path.
    pub(crate) destination: String,
    /// The destination is a directory even if it does not exist.
    pub(crate) is_into_directory: bool,
    pub(crate) chown: Option<String>,
    pub(crate) chmod: Option<Chmod>,
    pub(crate) link: bool,
    pub(crate) excludes: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) enum CopySource {
    /// A relative path, which may have wildcards. The key has the digest of its files instead.
    Path {
        #[serde(skip)]
        path: String,
        unpack: bool,
    },
    /// The files below `root` that match a pattern, with their parent directories.
    Parents {
        root: String,
        pattern: String,
    },
    Inline {
        name: String,
        content: String,
    },
    Url {
        /// Only the file's name is in the key, so that a signed URL may change.
        #[serde(serialize_with = "serialize_file_name")]
        url: String,
        checksum: Option<String>,
        unpack: bool,
    },
    Git {
        repository: Repository,
        /// The start of the commit ID.
        checksum: Option<String>,
    },
}

fn serialize_file_name<S: Serializer>(url: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&file_name(url))
}

impl Copy {
    /// A step that copies all of a source to the root.
    pub(crate) fn everything(from: Source) -> Self {
        Self {
            from,
            sources: vec![CopySource::Path { path: String::new(), unpack: false }],
            destination: "/".to_owned(),
            is_into_directory: true,
            chown: None,
            chmod: None,
            link: false,
            excludes: Vec::new(),
        }
    }
}

/// Returns the step and its history entry.
pub(super) fn plan(
    planner: &mut Planner<'_>,
    scope: &Scope<'_>,
    instruction: &Instruction,
    words: &[String],
    destination: &str,
) -> Result<(Copy, String)> {
    let flag = |name| {
        let value = instruction.flag(name).map(|value| scope.expander.word(value)).transpose()?;
        Ok::<_, Error>(value.filter(|value| !value.is_empty()))
    };
    let (chown, chmod, checksum) = (flag("chown")?, flag("chmod")?, flag("checksum")?);
    let from = from(planner, instruction.flag("from"), &instruction.location)?;
    let (parents, unpack) = (instruction.boolean_flag("parents") == Some(true), instruction.boolean_flag("unpack"));
    let is_add = instruction.keyword == "ADD";
    let mut history = vec![instruction.keyword.to_owned()];
    history.extend(parents.then(|| "--parents".to_owned()));
    history.extend(chown.iter().map(|chown| format!("--chown={chown}")));
    history.extend(chmod.iter().map(|chmod| format!("--chmod={chmod}")));
    let (mut sources, mut heredocs) = (Vec::new(), instruction.heredocs.iter());
    for word in words {
        if let Some(heredoc) = Heredoc::start(word).and_then(|_| heredocs.next()) {
            let content = if heredoc.expands { scope.expander.document(&heredoc.text())? } else { heredoc.text() };
            let name = clean(&heredoc.name).rsplit('/').next().unwrap_or_default().to_owned();
            history.push(format!("<<{}", heredoc.name));
            sources.push(CopySource::Inline { name, content });
            continue;
        }
        let path = scope.expander.word(word)?;
        if !is_add && is_http(&path) {
            return Err(Error::invalid("source can't be a URL for COPY: use ADD"));
        }
        sources.push(if is_add && let Some(mut repository) = Repository::parse(&path)? {
            repository.keeps_git_dir = instruction.boolean_flag("keep-git-dir") == Some(true);
            CopySource::Git { repository, checksum: checksum.clone() }
        } else if is_http(&path) {
            CopySource::Url { url: path.clone(), checksum: checksum.clone(), unpack: unpack.unwrap_or(false) }
        } else if parents {
            let (root, pattern) = path.split_once("/./").unwrap_or(("", &path));
            let (root, pattern) = (clean(root), clean(pattern));
            Glob::path(&pattern)?;
            let fixed: Vec<&str> = pattern.split('/').take_while(|name| !has_wildcards(name)).collect();
            planner.need(&from, clean(&format!("{root}/{}", fixed.join("/"))));
            CopySource::Parents { root, pattern }
        } else {
            planner.need(&from, clean(&path));
            CopySource::Path { path: clean(&path), unpack: unpack.unwrap_or(is_add) }
        });
        history.push(without_credentials(&path));
    }
    checksum.as_deref().map(|checksum| check_checksum(checksum, &sources)).transpose()?;
    let destination = scope.expander.word(destination)?;
    history.extend([destination.clone(), "# buildkit".to_owned()]);
    let excludes: Vec<String> =
        instruction.flags("exclude").map(|pattern| scope.expander.word(pattern)).collect::<Result<_>>()?;
    Patterns::from_list(&excludes)?;
    let copy = Copy {
        from,
        sources,
        is_into_directory: matches!(destination.rsplit('/').next(), Some("" | "." | "..")),
        destination: scope.absolute(&destination),
        chown,
        chmod: chmod.as_deref().map(Chmod::parse).transpose()?,
        link: instruction.boolean_flag("link") == Some(true),
        excludes,
    };
    Ok((copy, history.join(" ")))
}

/// Resolves `--from`, or `from=` in a mount. The default is the main context.
pub(super) fn from(planner: &mut Planner<'_>, name: Option<&str>, location: &Location) -> Result<Source> {
    match name {
        None | Some("") => Ok(Source::Context(MAIN_CONTEXT.to_owned())),
        Some(name) => planner.source(name, location),
    }
}

fn check_checksum(checksum: &str, sources: &[CopySource]) -> Result<()> {
    let is_hex = |hex: &str| hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    match sources {
        [CopySource::Url { .. }]
            if checksum.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && is_hex(hex)) =>
        {
            Ok(())
        }
        [CopySource::Git { .. }] if is_hex(checksum) => Ok(()),
        [CopySource::Git { .. }] => Err(Error::invalid(format!("invalid checksum {checksum:?}: expected a commit ID"))),
        [CopySource::Url { .. }] => {
            Err(Error::invalid(format!("invalid checksum {checksum:?}: expected sha256: and 64 hexadecimal digits")))
        }
        [_] => Err(Error::invalid("checksum requires HTTP(S) or Git sources")),
        _ => Err(Error::invalid("checksum can't be specified for multiple sources")),
    }
}
