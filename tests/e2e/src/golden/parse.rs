//! Parser for session files.

use anyhow::{Context, Result, bail};

/// A file of commands.
#[derive(Debug)]
pub struct Session {
    /// Name of the file.
    pub name: String,
    /// Its commands in order.
    pub steps: Vec<Step>,
}

/// A command and its expected output.
#[derive(Debug, Default)]
pub struct Step {
    /// Line number in the file.
    pub line: usize,
    /// Shell command line.
    pub command: String,
    /// Standard input.
    pub input: Option<String>,
    clients: Vec<String>,
    pending: Vec<Pending>,
    /// Expected output by client. An empty client list matches all clients.
    expected: Vec<(Vec<String>, String)>,
}

#[derive(Clone, Debug)]
struct Pending {
    clients: Vec<String>,
    reason: String,
}

fn matches_client(clients: &[String], client: &str) -> bool {
    clients.is_empty() || clients.iter().any(|one| one == client || one == "*")
}

impl Step {
    /// Whether this client runs it.
    #[must_use]
    pub fn runs_with(&self, client: &str) -> bool {
        matches_client(&self.clients, client)
    }

    /// Returns the reason why the command is marked pending for this client.
    #[must_use]
    pub fn pending(&self, client: &str) -> Option<&str> {
        self.pending
            .iter()
            .find(|pending| matches_client(&pending.clients, client))
            .map(|pending| pending.reason.as_str())
    }

    /// Returns the expected output for this client.
    #[must_use]
    pub fn expected(&self, client: &str) -> &str {
        self.expected.iter().find(|(clients, _)| matches_client(clients, client)).map_or("", |(_, text)| text.as_str())
    }
}

impl Session {
    /// Parses a session. Errors include the line number.
    pub fn parse(name: &str, text: &str) -> Result<Self> {
        let mut reader = Reader::default();
        for (number, line) in text.lines().enumerate() {
            reader.line(number + 1, line).with_context(|| format!("{name}:{}: {line}", number + 1))?;
        }
        if reader.next.is_some() {
            bail!("{name}: directive at end of file without a command");
        }
        Ok(Self { name: name.to_owned(), steps: reader.steps })
    }
}

#[derive(Default)]
struct Reader {
    steps: Vec<Step>,
    /// The next command, holding the directives read so far.
    next: Option<Step>,
}

impl Reader {
    fn line(&mut self, number: usize, line: &str) -> Result<()> {
        if let Some(directive) = line.strip_prefix('@') {
            return self.directive(directive);
        }
        if let Some(command) = line.strip_prefix("$ ") {
            let mut step = self.next.take().unwrap_or_default();
            (step.line, step.command) = (number, command.to_owned());
            self.steps.push(step);
            return Ok(());
        }
        if line.starts_with("# ") {
            return Ok(());
        }
        let Some(step) = self.steps.last_mut() else {
            if line.is_empty() { return Ok(()) } else { bail!("output before the first command") }
        };
        if let Some(words) =
            line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).filter(|words| is_client_list(words))
        {
            step.expected.push((names(words), String::new()));
        } else if let (Some(input), true) = (line.strip_prefix('>'), step.expected.is_empty()) {
            let all = step.input.get_or_insert_default();
            all.push_str(input.strip_prefix(' ').unwrap_or(input));
            all.push('\n');
        } else {
            if step.expected.is_empty() {
                step.expected.push((Vec::new(), String::new()));
            }
            if let Some((_, text)) = step.expected.last_mut() {
                text.push_str(line);
                text.push('\n');
            }
        }
        Ok(())
    }

    fn directive(&mut self, mark: &str) -> Result<()> {
        let step = self.next.get_or_insert_default();
        match mark.strip_prefix("pending") {
            Some(rest) => {
                let (clients, why) =
                    rest.split_once(": ").context("a pending command needs a reason: @pending: why")?;
                step.pending.push(Pending { clients: names(clients), reason: why.trim().to_owned() });
            }
            None => step.clients = names(mark),
        }
        Ok(())
    }
}

/// Returns whether bracketed text is a list of clients rather than command output.
fn is_client_list(words: &str) -> bool {
    let letter = |letter: char| letter.is_ascii_alphanumeric() || "*. ".contains(letter);
    !words.is_empty() && words.chars().all(letter)
}

fn names(words: &str) -> Vec<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn parses_commands_input_and_expected_output() {
    let text = "# About.\n@old new\n@pending new: not yet\n$ cat\n> a\n>\n> b\n[old]\nx\nexit 1\n[*]\ny\n\n$ true\n";
    let session = Session::parse("s", text).expect("a session");
    let [cat, last] = session.steps.as_slice() else { panic!("{session:?}") };
    assert_eq!((cat.command.as_str(), cat.input.as_deref(), cat.line), ("cat", Some("a\n\nb\n"), 4));
    assert_eq!((cat.expected("old"), cat.expected("new")), ("x\nexit 1\n", "y\n\n"));
    assert_eq!((cat.pending("old"), cat.pending("new")), (None, Some("not yet")));
    assert!(cat.runs_with("old") && !cat.runs_with("other") && last.runs_with("other"));
    assert_eq!(last.expected("old"), "");
    for bad in ["output\n", "@pending\n$ x\n", "@old\n"] {
        assert!(Session::parse("s", bad).is_err(), "{bad}");
    }
}
