//! `--chmod`: an octal mode, or the symbolic form of chmod(1).

use serde::Serialize;

use crate::{Error, Result};

#[derive(Clone, Debug, Serialize)]
pub(crate) enum Chmod {
    Octal(u32),
    Symbolic(Vec<Clause>),
}

/// One operator of a symbolic mode, such as `+x` in `u+x`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Clause {
    /// The bits of the affected classes.
    mask: u32,
    operator: char,
    permissions: String,
}

impl Chmod {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let parsed = match u32::from_str_radix(text, 8) {
            Ok(mode) => (mode <= 0o7777).then_some(Self::Octal(mode)),
            Err(_) => text.split(',').map(clauses).collect::<Option<Vec<_>>>().map(|all| Self::Symbolic(all.concat())),
        };
        let why = "it should be octal string and between 0 and 07777, or symbolic like u+x";
        parsed.ok_or_else(|| Error::invalid(format!("invalid chmod parameter: '{text}'. {why}")))
    }

    pub(crate) fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        let clauses = match self {
            Self::Octal(mode) => return *mode,
            Self::Symbolic(clauses) => clauses,
        };
        clauses.iter().fold(mode, |mode, clause| {
            let bits = clause.permissions.chars().map(|letter| match letter {
                'r' => 0o444,
                'w' => 0o222,
                'x' => 0o111,
                'X' if is_directory || mode & 0o111 != 0 => 0o111,
                's' => 0o6000,
                't' => 0o1000,
                'u' => ((mode >> 6) & 7) * 0o111,
                'g' => ((mode >> 3) & 7) * 0o111,
                'o' => (mode & 7) * 0o111,
                _ => 0,
            });
            let bits = bits.fold(0, |all, bits| all | bits) & clause.mask;
            match clause.operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => (mode & !clause.mask) | bits,
            }
        })
    }
}

fn clauses(text: &str) -> Option<Vec<Clause>> {
    let (classes, operators) = text.split_at(text.find(['+', '-', '='])?);
    let mut mask = if classes.is_empty() { 0o7777 } else { 0 };
    for class in classes.chars() {
        mask |= [0o4700, 0o2070, 0o1007, 0o7777]["ugoa".find(class)?];
    }
    let mut clauses = Vec::new();
    for letter in operators.chars() {
        match letter {
            '+' | '-' | '=' => clauses.push(Clause { mask, operator: letter, permissions: String::new() }),
            _ if "rwxXstugo".contains(letter) => clauses.last_mut()?.permissions.push(letter),
            _ => return None,
        }
    }
    Some(clauses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_applied_like_chmod() {
        for (text, before, is_directory, after) in [
            ("0640", 0o777, false, 0o640),
            ("+x", 0o644, false, 0o755),
            ("u=rwX,go=rX", 0o600, false, 0o644),
            ("u=rwX,go=rX", 0o600, true, 0o755),
            ("a-w+X", 0o744, false, 0o555),
            ("g=u,o=", 0o754, false, 0o770),
            ("u+s,+t", 0o755, false, 0o5755),
        ] {
            assert_eq!(Chmod::parse(text).unwrap().apply(before, is_directory), after, "{text}");
        }
        for text in ["888", "17777", "x", "z+x", "u+q", "u+x,"] {
            assert!(Chmod::parse(text).is_err(), "{text}");
        }
    }
}
