//! Turns text into codes. No other module matches the wording of a message or a log.
//!
//! Text is all that foreign programs and Kubernetes' own messages offer. Corten's components send an
//! [`EventCode`](corten_client::EventCode) where an event can carry one, and their text is read only if it is absent.

/// Declares an enum of codes, each with the phrases that show it. In a phrase, `…` joins parts that must all occur,
/// and a final `$` stands for the end of the text.
macro_rules! codes {
    ($(#[$doc:meta])* $name:ident { $($(#[$meaning:meta])* $code:ident: $phrases:expr,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub(crate) enum $name {
            $($(#[$meaning])* $code,)*
        }

        impl super::Code for $name {
            const PHRASES: &[(Self, &[&str])] = &[$((Self::$code, &$phrases),)*];
        }
    };
}

pub(crate) mod connections;
pub(crate) mod control_plane;
pub(crate) mod ingress;
pub(crate) mod logs;
pub(crate) mod nodes;

/// An enum that `codes!` declares.
pub(crate) trait Code: Copy + PartialEq + 'static {
    const PHRASES: &[(Self, &[&str])];

    fn is_in(self, text: &str) -> bool {
        Self::PHRASES.iter().any(|(code, phrases)| *code == self && has_phrase(text, phrases))
    }

    /// Returns the first of the declared codes that the text shows.
    fn find(text: &str) -> Option<Self> {
        Self::PHRASES.iter().find(|(_, phrases)| has_phrase(text, phrases)).map(|(code, _)| *code)
    }
}

fn has_phrase(text: &str, phrases: &[&str]) -> bool {
    let has_part = |part: &str| part.strip_suffix('$').map_or_else(|| text.contains(part), |end| text.ends_with(end));
    phrases.iter().any(|phrase| phrase.split('…').all(has_part))
}

/// Returns the text between `before` and the next `after`, or the end.
fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    text.split_once(before)?.1.split(after).next()
}
