//! Reads the text format of Protocol Buffers without a schema.

/// A scalar, or a message with its fields in order.
#[derive(Debug, Default)]
pub(crate) struct Message {
    pub(crate) scalar: Vec<u8>,
    pub(crate) fields: Vec<(String, Message)>,
}

impl Message {
    pub(crate) fn parse(text: &str) -> Self {
        Reader(text.as_bytes()).message()
    }

    pub(crate) fn all<'m>(&'m self, name: &str) -> impl Iterator<Item = &'m Self> {
        self.fields.iter().filter(move |(field, _)| field == name).map(|(_, value)| value)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        self.all(name).next()
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.scalar).into_owned()
    }

    pub(crate) fn text_of(&self, name: &str) -> String {
        self.get(name).map(Self::text).unwrap_or_default()
    }
}

struct Reader<'t>(&'t [u8]);

impl<'t> Reader<'t> {
    fn message(&mut self) -> Message {
        let mut message = Message::default();
        while !matches!(self.peek(), None | Some(b'}' | b'>')) {
            let name = String::from_utf8_lossy(self.word()).into_owned();
            message.fields.push((name, self.value()));
        }
        self.0 = self.0.get(1..).unwrap_or_default();
        message
    }

    fn value(&mut self) -> Message {
        let mut scalar = Vec::new();
        match self.peek() {
            Some(b'{' | b'<') => {
                self.take(1);
                return self.message();
            }
            Some(b'"' | b'\'') => {
                while let Some(quote @ (b'"' | b'\'')) = self.peek() {
                    self.string(quote, &mut scalar);
                }
            }
            _ => scalar.extend(self.word()),
        }
        Message { scalar, fields: Vec::new() }
    }

    fn string(&mut self, quote: u8, bytes: &mut Vec<u8>) {
        self.take(1);
        loop {
            match self.take(1)[0] {
                b'\\' => self.escape(bytes),
                byte if byte == quote => return,
                byte => bytes.push(byte),
            }
        }
    }

    fn escape(&mut self, bytes: &mut Vec<u8>) {
        if self.0[0].is_ascii_digit() {
            return bytes.push(self.number(3, 8) as u8);
        }
        match self.take(1)[0] {
            b'x' | b'X' => bytes.push(self.number(2, 16) as u8),
            kind @ (b'u' | b'U') => {
                let character = char::from_u32(self.number(if kind == b'u' { 4 } else { 8 }, 16)).expect("a character");
                bytes.extend(character.to_string().bytes());
            }
            other => bytes.push(b"abtnvfr".iter().position(|&letter| letter == other).map_or(other, |i| 7 + i as u8)),
        }
    }

    fn number(&mut self, max_digits: usize, radix: u32) -> u32 {
        let digits: Vec<u32> =
            self.0.iter().take(max_digits).map_while(|&byte| char::from(byte).to_digit(radix)).collect();
        self.take(digits.len());
        digits.into_iter().fold(0, |number, digit| number * radix + digit)
    }

    /// Reads a name, a number, or anything in brackets.
    fn word(&mut self) -> &'t [u8] {
        let end = if self.0[0] == b'[' {
            self.0.iter().position(|&byte| byte == b']').map(|index| index + 1)
        } else {
            self.0.iter().position(|byte| !byte.is_ascii_alphanumeric() && !b"_.+-".contains(byte))
        };
        self.take(end.filter(|&end| end > 0).expect("a word"))
    }

    /// Skips comments and separators, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.0.first()? {
                b'#' => self.take(self.0.iter().position(|&byte| byte == b'\n').unwrap_or(self.0.len())),
                byte if byte.is_ascii_whitespace() || b":,;".contains(&byte) => self.take(1),
                byte => return Some(byte),
            };
        }
    }

    fn take(&mut self, count: usize) -> &'t [u8] {
        let (taken, rest) = self.0.split_at(count);
        self.0 = rest;
        taken
    }
}
