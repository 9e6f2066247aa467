//! Groups the words of all lines into statements and blocks. A statement ends with its line, or with a brace inside it.

use crate::command::escape;
use crate::finding::{At, Findings, Kind};
use crate::grammar::{ROOT, is_list};
use crate::lines::{Line, is_space};

/// Maximum depth of nested blocks. keepalived uses four: virtual server, real server, check, URL.
const MAX_DEPTH: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Word {
    pub text: String,
    pub quoted: bool,
}

/// A keyword, the words after it, and the block in braces that may follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Statement {
    pub at: At,
    pub key: String,
    pub args: Vec<Word>,
    /// `None`: the statement has no block.
    pub body: Option<Vec<Statement>>,
    /// Comments between the previous statement and this one, and at the end of its block.
    pub comments: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Word(Word),
    Open,
    Close,
}

struct Builder<'f> {
    findings: &'f mut Findings,
    /// The statements read so far, for each open block. The last statement of a level owns the next level.
    levels: Vec<Vec<Statement>>,
    comments: Vec<String>,
    /// True after a statement without a block: its opening brace may still follow, even on the next line.
    may_open: bool,
}

/// Builds the tree. An unmatched brace is only fatal if it is unclear to which block the lines after it belong.
pub(crate) fn build(lines: Vec<Line>, findings: &mut Findings) -> Vec<Statement> {
    let mut builder = Builder { findings, levels: vec![Vec::new()], comments: Vec::new(), may_open: false };
    let mut last = None;
    for line in lines {
        match line {
            Line::Comment(text) => builder.comments.push(text),
            Line::Code { at, text } => {
                builder.line(&at, &text);
                last = Some(at);
            }
        }
        if builder.findings.is_fatal() {
            break;
        }
    }
    if let (2.., Some(at)) = (builder.levels.len(), last) {
        let owner = builder.levels.iter().rev().nth(1).and_then(|level| level.last());
        let owner =
            owner.map_or(String::new(), |one| format!(" to close {} in line {}", one.key, one.at.line));
        // A keyword inside a block that is only valid outside all blocks shows where the brace is missing.
        let (kind, remedy) = match builder.levels[1..].iter().flatten().find(|inner| is_top_level(&inner.key))
        {
            Some(first) => (Kind::Fatal, format!("add }} above {} in line {}", first.words(), first.at.line)),
            None => (Kind::Invalid, "add it".to_owned()),
        };
        builder.findings.add(kind, &at, format!("missing }}{owner}"), remedy);
        while builder.levels.len() > 1 {
            builder.close(&at);
        }
    }
    builder.levels.swap_remove(0)
}

impl Builder<'_> {
    fn line(&mut self, at: &At, text: &str) {
        let mut words = Vec::new();
        for token in self.tokens(at, text) {
            match token {
                Token::Word(word) => words.push(word),
                Token::Open => {
                    self.end(at, std::mem::take(&mut words));
                    self.open(at);
                }
                Token::Close => {
                    self.end(at, std::mem::take(&mut words));
                    self.close(at);
                }
            }
        }
        self.end(at, words);
    }

    /// Ends a statement, if there are any words.
    fn end(&mut self, at: &At, words: Vec<Word>) {
        if !words.is_empty() {
            self.open_list();
        }
        let mut words = words.into_iter();
        let (Some(key), Some(level)) = (words.next(), self.levels.last_mut()) else { return };
        let comments = std::mem::take(&mut self.comments);
        level.push(Statement { at: at.clone(), key: key.text, args: words.collect(), body: None, comments });
        self.may_open = true;
    }

    /// Opens the block of a list that lacks its brace. keepalived takes all lines up to the next `}` for the list.
    fn open_list(&mut self) {
        let mut owners = self.levels.iter().rev().filter_map(|level| level.last());
        let (last, in_list) = (owners.next(), owners.next().is_some_and(|outer| is_list(&outer.key)));
        let Some(list) =
            last.filter(|last| self.may_open && !in_list && is_list(&last.key) && last.args.is_empty())
        else {
            return;
        };
        let at = list.at.clone();
        self.findings.add(Kind::Invalid, &at, format!("missing {{ after {}", list.key), "add it");
        self.open(&at);
    }

    fn open(&mut self, at: &At) {
        if !std::mem::take(&mut self.may_open) {
            let remedy = "remove it, or write a keyword before it";
            return self.findings.add(Kind::Fatal, at, "{ without a keyword", remedy);
        }
        if self.levels.len() > MAX_DEPTH {
            let what = format!("blocks are nested more than {MAX_DEPTH} deep");
            return self.findings.add(Kind::Fatal, at, what, "add the missing }");
        }
        self.levels.push(Vec::new());
    }

    fn close(&mut self, at: &At) {
        self.may_open = false;
        if self.levels.len() < 2 {
            return self.findings.add(
                Kind::Invalid,
                at,
                "} without {",
                "remove it; keepalived ignores it too",
            );
        }

        // A large file has many blocks with a single statement, and each has room for four.
        let mut body = self.levels.pop();
        body.iter_mut().for_each(Vec::shrink_to_fit);

        if let Some(owner) = self.levels.last_mut().and_then(|level| level.last_mut()) {
            // Comments at the end of a block belong to its owner.
            owner.comments.append(&mut self.comments);
            owner.body = body;
        }
    }

    /// Splits a line into words and braces.
    fn tokens(&mut self, at: &At, text: &str) -> Vec<Token> {
        let command = text.split([' ', '\t', '{']).next().is_some_and(has_command);
        let mut lexer = Lexer { tokens: Vec::new(), word: None };
        let mut chars = text.chars().peekable();
        let mut quote = None;
        while let Some(c) = chars.next() {
            match c {
                '\\' if command => escape(&mut chars).into_iter().for_each(|meant| lexer.push(meant)),
                _ if quote == Some(c) => {
                    quote = None;
                    if !command {
                        lexer.end();
                    }
                }
                '"' | '\'' if quote.is_none() && (c == '"' || command) => {
                    quote = Some(c);
                    if !command {
                        lexer.end();
                    }
                    lexer.word.get_or_insert_with(Word::default).quoted = true;
                }
                _ if quote.is_some() => lexer.push(c),
                '$' if chars.peek() == Some(&'{') => {
                    let name: String = chars.by_ref().skip(1).take_while(|next| *next != '}').collect();
                    let remedy = "define it above this line; keepalived reads these braces as a block";
                    self.findings.add(Kind::Invalid, at, format!("${{{name}}} is not defined"), remedy);
                    lexer.push(c);
                    format!("{{{name}}}").chars().for_each(|next| lexer.push(next));
                }
                '{' => lexer.token(Token::Open),
                '}' => lexer.token(Token::Close),
                _ if is_space(c) => lexer.end(),
                _ => lexer.push(c),
            }
        }
        if quote.is_some() {
            lexer.word = None;
            let remedy = "the rest of the line is ignored; add the closing quotation mark";
            self.findings.add(Kind::Invalid, at, "missing quotation mark", remedy);
        }
        lexer.end();
        lexer.tokens
    }
}

/// Whether the keyword is only valid outside all blocks.
fn is_top_level(key: &str) -> bool {
    ROOT.keywords.contains(&key) && key != "track_file"
}

/// Whether the value of this keyword is a command line. keepalived removes quotes and escapes twice: first here, where single quotes are
/// also allowed, and again when it splits the value into words.
pub(crate) fn has_command(key: &str) -> bool {
    matches!(
        key,
        "script"
            | "misc_path"
            | "quorum_up"
            | "quorum_down"
            | "startup_script"
            | "shutdown_script"
            | "process"
    ) || key.starts_with("notify") && key != "notify_fifo" && key != "notification_email"
        || key.ends_with("_fifo_script")
}

struct Lexer {
    tokens: Vec<Token>,
    /// The word that is being read.
    word: Option<Word>,
}

impl Lexer {
    fn push(&mut self, c: char) {
        self.word.get_or_insert_default().text.push(c);
    }

    fn end(&mut self) {
        self.tokens.extend(self.word.take().map(Token::Word));
    }

    fn token(&mut self, token: Token) {
        self.end();
        self.tokens.push(token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lines::expand;
    use crate::source::Reader;
    use std::path::Path;

    fn built(text: &str) -> (Vec<Statement>, Findings) {
        let mut findings = Findings::default();
        let lines = expand(Reader::for_text(text, Path::new("k.conf")), "", &mut findings);
        (build(lines, &mut findings), findings)
    }

    /// `key arg[inner;inner]`
    fn show(statements: &[Statement]) -> String {
        let one = |statement: &Statement| {
            let args: String = statement.args.iter().map(|word| format!(" {}", word.text)).collect();
            let body = statement.body.as_ref().map(|body| format!("[{}]", show(body))).unwrap_or_default();
            format!("{}{args}{body}", statement.key)
        };
        statements.iter().map(one).collect::<Vec<_>>().join(";")
    }

    #[test]
    fn braces_can_be_on_any_line() {
        for (text, shown) in [
            ("a b {\n c d\n}", "a b[c d]"),
            ("a b\n{\n c {\n }\n}", "a b[c[]]"),
            ("a{ b }\nc", "a[b];c"),
            ("a {\n b\n} c d { e }", "a[b];c d[e]"),
            ("a {\n b }", "a[b]"),
            ("a \"b { c\"", "a b { c"),
        ] {
            let (statements, findings) = built(text);
            assert_eq!((show(&statements).as_str(), findings.all.len()), (shown, 0), "{text}");
        }
    }

    #[test]
    fn undefined_name_is_reported_and_stays_a_word() {
        for (text, shown) in [("a ${X} { b }", "a ${X}[b]"), ("a b${X", "a b${X}")] {
            let (statements, findings) = built(text);
            assert_eq!(show(&statements), shown);
            assert!(findings.all[0].what.contains("${X} is not defined"), "{:?}", findings.all);
        }
    }

    #[test]
    fn quotes_in_commands_are_kept() {
        let (statements, _) = built("notify_master \"/x 'a b' \\\"c\" user\nnotify '/a b' \nname 'a b'");
        assert_eq!(statements[0].args[0].text, "/x 'a b' \"c");
        assert_eq!(statements[1].args[0].text, "/a b");
        assert_eq!(statements[2].args.len(), 2);
    }

    #[test]
    fn unmatched_braces_are_reported_with_their_line() {
        for (text, message, kept) in [
            ("a {\n b {\n c\n", "k.conf:3: missing } to close b in line 2; ", Some("a[b[c]]")),
            ("a\n}\nb", "k.conf:2: } without {; ", Some("a;b")),
            ("unicast_peer\n a\n}\nb", "k.conf:1: missing { after unicast_peer; ", Some("unicast_peer[a];b")),
            ("a {\nglobal_defs {\n}", "k.conf:3: missing } to close a in line 1; add } above", None),
            ("{\n}\n", "k.conf:1: { without a keyword; ", None),
            ("a {\n{\n}\n}", "k.conf:2: { without a keyword; ", None),
        ] {
            let (statements, findings) = built(text);
            assert!(findings.all[0].to_string().starts_with(message), "{:?}", findings.all);
            assert_eq!((!findings.is_fatal()).then(|| show(&statements)).as_deref(), kept);
        }
        assert!(built(&"a {\n".repeat(100)).1.is_fatal());
    }

    #[test]
    fn missing_quotation_mark_drops_the_rest_of_the_line() {
        let (statements, findings) = built("a b \"c d\ne");
        assert_eq!((show(&statements).as_str(), findings.all[0].kind), ("a b;e", Kind::Invalid));
    }

    #[test]
    fn comments_belong_to_the_statement_below() {
        let (statements, _) = built("# one\n\n# two\na {\n # three\n b\n # four\n}\nc # five\nd");
        assert_eq!(statements[0].comments, ["one", "two", "four"]);
        assert_eq!(statements[0].body.as_ref().unwrap()[0].comments, ["three"]);
        assert_eq!(statements[1].comments, ["five"]);
    }
}
