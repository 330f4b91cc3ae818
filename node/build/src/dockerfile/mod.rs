//! The Dockerfile parser: directives, continuation lines and here-documents.
//!
//! Spec: <https://docs.docker.com/reference/dockerfile/>

mod budget;
mod expand;
mod instruction;
mod words;

pub(crate) use budget::Budget;
pub(crate) use expand::{Expander, Variables};
pub(crate) use instruction::{Command, CommandLine, Instruction};
pub(crate) use words::Heredoc;

use crate::{Error, Location, MAX_DOCKERFILE_BYTES, Result};

const MAX_INSTRUCTIONS: usize = 5000;
/// Words and list items in all instructions, without here-documents. Each costs far more memory than its text.
const MAX_WORDS: usize = 100_000;

/// A parsed Dockerfile.
#[derive(Debug)]
pub(crate) struct Dockerfile {
    pub(crate) escape: char,
    pub(crate) instructions: Vec<Instruction>,
    pub(crate) check: CheckOptions,
    /// The last lines of the instructions that continue after an empty line.
    pub(crate) empty_continuations: Vec<usize>,
}

/// The value of the directive `check`.
#[derive(Clone, Debug, Default)]
pub(crate) struct CheckOptions {
    /// Names of rules, or `all`.
    pub(crate) skip: Vec<String>,
    /// A finding fails the build.
    pub(crate) is_error: bool,
}

impl CheckOptions {
    /// `experimental` is accepted, although none of those rules exists here.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut options = Self::default();
        for option in text.split(';').map(str::trim).filter(|option| !option.is_empty()) {
            match option.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
                Some(("skip", names)) => options.skip.extend(names.split(',').map(|name| name.trim().to_owned())),
                Some(("error", value)) => options.is_error = ["1", "t", "true"].contains(&&*value.to_ascii_lowercase()),
                Some(("experimental", _)) => {}
                _ => return Err(Error::syntax(format!("invalid check option {option:?}"))),
            }
        }
        Ok(options)
    }
}

/// Parses instructions. The first need not be `FROM`.
pub(crate) fn parse(file: &str, content: &[u8]) -> Result<Dockerfile> {
    let (text, is_lossy) = (decode(file, content)?, str::from_utf8(content).is_err());
    let locate = |line, end_line, text: &str| Location { file: file.to_owned(), line, end_line, text: text.to_owned() };
    let mut lines = (1..).zip(text.lines()).peekable();
    let mut dockerfile = Dockerfile {
        escape: '\\',
        instructions: Vec::new(),
        check: CheckOptions::default(),
        empty_continuations: Vec::new(),
    };
    let mut seen = Vec::new();
    while let Some(&(number, line)) = lines.peek()
        && let Some((name, value)) = directive(line)
    {
        let location = locate(number, number, line);
        if seen.contains(&name) {
            return Err(Error::syntax(format!("only one {name} parser directive can be used")).at(&location));
        }
        dockerfile.apply_directive(&name, value).map_err(|error| error.at(&location))?;
        seen.push(name);
        lines.next();
    }
    let mut words = 0;
    while let Some((first, line)) = lines.find(|(_, line)| !is_blank_or_comment(line)) {
        let (mut joined, mut last, mut line) = (String::new(), first, line.trim_start());
        let mut has_empty_line = false;
        while let Some(head) = continued(line, dockerfile.escape) {
            joined.push_str(head);
            let mut rest = lines.by_ref().inspect(|(_, line)| has_empty_line |= line.trim().is_empty());
            (last, line) = rest.find(|(_, line)| !is_blank_or_comment(line)).unwrap_or((last, ""));
        }
        dockerfile.empty_continuations.extend(has_empty_line.then_some(last));
        joined.push_str(line);
        let mut location = locate(first, last, joined.trim());
        if location.text.is_empty() {
            continue;
        }
        words += location.text.split_whitespace().count() + location.text.matches(',').count();
        if words > MAX_WORDS {
            let message = format!("the instructions have more than {MAX_WORDS} words; move long lists into files");
            return Err(Error::syntax(message).at(&locate(first, last, &format!("{:.100}", location.text))));
        }
        let mut heredocs = instruction::heredocs(&location.text);
        for heredoc in &mut heredocs {
            location.end_line = read_heredoc(heredoc, &mut lines).map_err(|error| error.at(&location))?;
        }
        let is_damaged = |text: &str| is_lossy && text.contains(char::REPLACEMENT_CHARACTER);
        if is_damaged(&location.text) || heredocs.iter().any(|heredoc| is_damaged(&heredoc.content)) {
            return Err(Error::syntax("the instruction is not valid UTF-8; save the file as UTF-8").at(&location));
        }
        if dockerfile.instructions.len() == MAX_INSTRUCTIONS {
            return Err(
                Error::syntax(format!("a Dockerfile has at most {MAX_INSTRUCTIONS} instructions")).at(&location)
            );
        }
        let instruction = Instruction::parse(location.clone(), heredocs, dockerfile.escape);
        dockerfile.instructions.push(instruction.map_err(|error| error.at(&location))?);
    }
    Ok(dockerfile)
}

/// Parses the content of a `.dockerignore` file.
pub fn parse_ignore_file(content: &[u8]) -> Result<crate::Patterns> {
    Ok(crate::Patterns::parse(&decode(".dockerignore", content)?)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and converts line endings to LF.
fn decode(file: &str, content: &[u8]) -> Result<String> {
    if content.len() > MAX_DOCKERFILE_BYTES {
        return Err(Error::invalid(format!("{file} is larger than {MAX_DOCKERFILE_BYTES} bytes")));
    }
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().map(|pair| unit(*pair)).collect::<Vec<_>>())
    };
    let text = match content {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8_lossy(content).into_owned(),
    };
    let text = text.trim_start_matches('\u{feff}');
    if !text.contains('\n') {
        return Ok(text.replace('\r', "\n"));
    }
    Ok(text.split('\n').flat_map(|line| ["\n", line.trim_end_matches('\r')]).skip(1).collect())
}

impl Dockerfile {
    fn apply_directive(&mut self, name: &str, value: &str) -> Result<()> {
        match (name, value) {
            ("escape", "`") => self.escape = '`',
            ("escape", "\\") => {}
            ("escape", _) => {
                return Err(Error::syntax(format!("invalid escape token '{value}' does not match ` or \\")));
            }
            ("syntax", _) => {
                let image = value.split('@').next().unwrap_or_default();
                let name = image.rsplit('/').next().and_then(|name| name.split(':').next());
                if !matches!(name, Some("dockerfile" | "dockerfile-upstream")) {
                    let message = format!("the front end {value} is not supported: only docker/dockerfile is built in");
                    return Err(Error::invalid(message));
                }
            }
            _ => self.check = CheckOptions::parse(value)?,
        }
        Ok(())
    }
}

fn directive(line: &str) -> Option<(String, &str)> {
    let (name, value) = line.trim_start().strip_prefix('#')?.split_once('=')?;
    let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
    (["syntax", "escape", "check"].contains(&name.as_str()) && !value.is_empty()).then_some((name, value))
}

fn is_blank_or_comment(line: &str) -> bool {
    line.trim_start().chars().next().is_none_or(|first| first == '#')
}

/// Returns a line without its final escape character, if the instruction continues on the next line.
fn continued(line: &str, escape: char) -> Option<&str> {
    line.trim_end_matches([' ', '\t']).strip_suffix(escape).filter(|head| !head.ends_with(escape))
}

/// Reads the content of a here-document. Returns the number of its last line.
fn read_heredoc<'a>(heredoc: &mut Heredoc, lines: &mut impl Iterator<Item = (usize, &'a str)>) -> Result<usize> {
    for (number, line) in lines {
        if heredoc.name == if heredoc.strips_tabs { line.trim_start_matches('\t') } else { line } {
            return Ok(number);
        }
        heredoc.content.extend([line, "\n"]);
    }
    Err(Error::syntax(format!("unterminated heredoc: no line is exactly {:?}", heredoc.name)))
}
