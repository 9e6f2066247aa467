//! Splits a command line into words as keepalived does: with single and double quotes and escapes, but without a shell.

/// Returns the program and its arguments. Empty if the text has no words. `None`: a quotation mark or the character after a backslash is
/// missing.
pub(crate) fn split(text: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' => {
                word.get_or_insert_default().push(escape(&mut chars)?);
                // At the very end, this also ends the quotes.
                quote = quote.filter(|_| chars.peek().is_some());
            }
            _ if quote == Some(c) => quote = None,
            '"' | '\'' if quote.is_none() => {
                // At the very end, a single one is enough for an empty text.
                quote = chars.peek().map(|_| c);
                word.get_or_insert_default();
            }
            _ if c.is_whitespace() && quote.is_none() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

pub(crate) type Chars<'t> = std::iter::Peekable<std::str::Chars<'t>>;

/// The character after a backslash, as in `\n`, `\101`, `\x41` and `\cA`. Other characters mean themselves.
pub(crate) fn escape(chars: &mut Chars<'_>) -> Option<char> {
    let c = chars.next()?;
    let value = match c {
        'a' => '\x07',
        'b' => '\x08',
        'E' => '\x1b',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        'c' => char::from(u8::try_from(chars.next()?).ok()? & 0x1f),
        'x' => digits(chars, 16, 2, 0),
        '0'..='7' => digits(chars, 8, 2, c.to_digit(8).unwrap_or(0)),
        other => other,
    };
    Some(value)
}

/// The character with the number that begins with `first` and has up to `max` more digits.
fn digits(chars: &mut Chars<'_>, radix: u32, max: usize, first: u32) -> char {
    let mut value = first;
    for _ in 0..max {
        let Some(digit) = chars.peek().and_then(|c| c.to_digit(radix)) else { break };
        value = value * radix + digit;
        chars.next();
    }
    char::from(u8::try_from(value & 0xff).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_split_as_in_keepalived() {
        for (text, words) in [
            ("/bin/x a  b", vec!["/bin/x", "a", "b"]),
            ("/bin/x 'a b' \"c d\"e", vec!["/bin/x", "a b", "c de"]),
            (r#"x \"a\" \x41\102\cA \'"#, vec!["x", "\"a\"", "AB\x01", "'"]),
            ("x ''", vec!["x", ""]),
            ("x 'a 'b c'", vec!["x", "a b", "c"]),
            ("x '", vec!["x", ""]),
            (r"x 'a b\x41", vec!["x", "a bA"]),
        ] {
            assert_eq!(split(text).unwrap(), words, "{text}");
        }
        assert!(split(" ").unwrap().is_empty() && split("x 'a b").is_none() && split("x \\").is_none());
    }
}
