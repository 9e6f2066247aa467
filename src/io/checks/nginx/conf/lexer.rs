//! Splits a configuration file into directives, in the same way as nginx.

use super::lua;

/// A part of a file. The words are the name and arguments of a directive.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Statement {
    /// A directive that ends with `;`.
    Simple(Vec<String>),
    /// A directive that begins a block.
    Open(Vec<String>),
    /// The end of a block.
    Close,
    /// The end of the file.
    End,
}

pub(super) struct Lexer<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a str) -> Lexer<'a> {
        Lexer { text, at: 0 }
    }

    /// Number of bytes read.
    pub(super) fn at(&self) -> usize {
        self.at
    }

    /// Reads the next statement.
    pub(super) fn statement(&mut self) -> Result<Statement, &'static str> {
        let mut words = Vec::new();
        loop {
            self.skip_blank();
            match self.peek() {
                None if words.is_empty() => return Ok(Statement::End),
                None => return Err("the file ends within a directive"),
                Some(b';') => return Ok(self.past(Statement::Simple(words))),
                Some(b'{') => return Ok(self.past(Statement::Open(words))),
                Some(b'}') if words.is_empty() => return Ok(self.past(Statement::Close)),
                Some(b'}') => return Err("missing ; before }"),
                Some(quote @ (b'"' | b'\'')) => words.push(self.quoted(quote)?),
                Some(_) => words.push(self.unquoted()),
            }
        }
    }

    /// Skips the rest of a block that contains Lua code.
    pub(super) fn skip_lua(&mut self) -> Result<(), &'static str> {
        self.at += lua::end(&self.text[self.at..]).ok_or("a Lua block has no end")?;
        Ok(())
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Skips one byte and returns the statement that it ends.
    fn past(&mut self, statement: Statement) -> Statement {
        self.at += 1;
        statement
    }

    /// Skips spaces, line ends and comments.
    fn skip_blank(&mut self) {
        let mut comment = false;
        while let Some(byte) = self.peek() {
            comment = (comment || byte == b'#') && byte != b'\n';
            if !comment && !is_blank(byte) {
                break;
            }
            self.at += 1;
        }
    }

    fn quoted(&mut self, quote: u8) -> Result<String, &'static str> {
        let start = self.at + 1;
        self.at = start;
        while let Some(byte) = self.peek() {
            if byte == quote {
                self.at += 1;
                return Ok(unescape(&self.text[start..self.at - 1]));
            }
            self.step(byte);
        }
        Err("a quoted text has no end")
    }

    fn unquoted(&mut self) -> String {
        let start = self.at;
        let mut variable = false; // the brace in ${name} does not begin a block
        while let Some(byte) = self.peek() {
            if is_blank(byte) || byte == b';' || (byte == b'{' && !variable) {
                break;
            }
            variable = byte == b'$' || byte == b'{';
            self.step(byte);
        }
        unescape(&self.text[start..self.at])
    }

    /// Skips one byte, or two if the first is a backslash.
    fn step(&mut self, byte: u8) {
        let step = if byte == b'\\' { 2 } else { 1 };
        self.at = self.text.len().min(self.at + step);
    }
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

/// Replaces the escape sequences that nginx knows. Other backslashes stay, because regular expressions need them.
fn unescape(text: &str) -> String {
    let mut unescaped = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        let escaped = if c == '\\' { rest.clone().next() } else { None };
        let replacement = match escaped {
            Some(quoted @ ('"' | '\'' | '\\')) => Some(quoted),
            Some('t') => Some('\t'),
            Some('r') => Some('\r'),
            Some('n') => Some('\n'),
            _ => None,
        };
        unescaped.push(replacement.unwrap_or(c));
        if replacement.is_some() {
            rest.next();
        }
    }
    unescaped
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn all(text: &str) -> Result<Vec<Statement>, &'static str> {
        let mut lexer = Lexer::new(text);
        let mut found = Vec::new();
        loop {
            match lexer.statement()? {
                Statement::End => return Ok(found),
                statement => found.push(statement),
            }
        }
    }

    fn words(text: &str) -> Vec<String> {
        match all(text).unwrap().remove(0) {
            Statement::Simple(words) | Statement::Open(words) => words,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn words_quotes_and_comments_are_recognized() {
        assert_eq!(words("# a; b {\n\tlisten\r\n 80#1 ;"), ["listen", "80#1"]);
        assert_eq!(
            words(r#"a "b;{} #c" 'd"e' "f\"g" 'h\'i' "";"#),
            ["a", "b;{} #c", "d\"e", "f\"g", "h'i", ""]
        );
        assert_eq!(words(r"a b\ c \# \; d\\e f\tg \é;"), ["a", r"b\ c", r"\#", r"\;", r"d\e", "f\tg", r"\é"]);
        assert_eq!(words("é 'ü';"), ["é", "ü"]);
    }

    #[test]
    fn directives_that_begin_a_block_are_recognized() {
        assert_eq!(words(r"location ~ \.php$ {}"), ["location", "~", r"\.php$"]);
        assert_eq!(words(r#"if ($a = "b") {}"#), ["if", "($a", "=", "b", ")"]);
        assert_eq!(words("map $a ${b}c {}"), ["map", "$a", "${b}c"]);
        assert_eq!(words("server{}"), ["server"]);
    }

    #[test]
    fn blocks_begin_and_end() {
        let expected =
            [Statement::Open(vec!["a".into()]), Statement::Simple(vec!["b".into()]), Statement::Close];
        assert_eq!(all("a{b;}").unwrap(), expected);
    }

    #[test]
    fn invalid_text_is_refused() {
        for text in ["a", "a b", "a }", "a 'b", "a \"b\\"] {
            assert!(all(text).is_err(), "{text}");
        }
    }
}
