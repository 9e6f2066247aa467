//! Finds the end of a block of Lua code, whose strings and comments can contain braces.

/// Returns the length of the rest of a block, including its closing brace. `None`: it has no end.
pub(super) fn end(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut depth = 1;
    let mut at = 0;
    loop {
        match *bytes.get(at)? {
            b'{' => depth += 1,
            b'}' if depth == 1 => return Some(at + 1),
            b'}' => depth -= 1,
            quote @ (b'"' | b'\'') => at += string(&bytes[at + 1..], quote)?,
            b'-' if bytes.get(at + 1) == Some(&b'-') => at += comment(&text[at + 2..])? + 1,
            b'[' => {
                if let Some(level) = opening(&text[at..]) {
                    at += long_bracket(&text[at..], level)? - 1;
                }
            }
            _ => {}
        }
        at += 1;
    }
}

/// Returns the length of the rest of a string, including the closing quote.
fn string(bytes: &[u8], quote: u8) -> Option<usize> {
    let mut escaped = false;
    let last = bytes.iter().position(|&byte| {
        let ends = byte == quote && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    });
    last.map(|last| last + 1)
}

/// Returns the length of a comment after the two dashes: a long bracket, or the rest of the line.
fn comment(text: &str) -> Option<usize> {
    match opening(text) {
        Some(level) => long_bracket(text, level),
        None => Some(text.find('\n').unwrap_or(text.len())),
    }
}

/// Returns the level of an opening long bracket: 0 for `[[`, 1 for `[=[` and so on. `None`: the text does not start with one.
fn opening(text: &str) -> Option<usize> {
    let inner = text.strip_prefix('[')?;
    let level = inner.bytes().take_while(|&byte| byte == b'=').count();
    inner[level..].starts_with('[').then_some(level)
}

/// Returns the length of a text in long brackets, including the brackets.
fn long_bracket(text: &str, level: usize) -> Option<usize> {
    let close = format!("]{}]", "=".repeat(level));
    let start = close.len();
    Some(text[start..].find(&close)? + 2 * start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_in_strings_and_comments_are_ignored() {
        for block in [
            "}",
            " local t = { a = { 1 }, }; }",
            r#" ngx.say("}\"}\\", '{"') }"#,
            " -- don't } \n }",
            " --[[ } \n ' ]] }",
            " --[==[ } ]] ]==] x = [[ } ' ]] .. t[1] .. t[ [=[}]=] ] }",
            " x = 1 - -1 }",
            " é = 'é' }",
        ] {
            let text = format!("{block} more }}");
            assert_eq!(end(&text), Some(block.len()), "{block}");
        }
    }

    #[test]
    fn block_without_an_end_is_recognized() {
        for block in ["", "{ }", "'}", "--", "-- }", "[[ }", "--[[ }", "\\", "x[["] {
            assert_eq!(end(block), None, "{block}");
        }
    }
}
