//! Reads the file and its includes, and separates comments from code. Like keepalived, it does this before anything else.

use crate::finding::{At, Findings, Kind};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Maximum size of all files together: about 100,000 lines.
const MAX_BYTES: u64 = 8 << 20;
/// Maximum number of includes. A file that is included twice counts twice.
const MAX_FILES: usize = 1000;
/// Maximum length of a line in bytes, as in keepalived. The rest becomes the next line.
const MAX_LINE: usize = 1023;

/// A line, before conditions and definitions are expanded.
#[derive(Debug, Clone)]
pub(crate) struct RawLine {
    pub at: At,
    /// The line without its comment.
    pub code: String,
    /// Without the leading `#` or `!`.
    pub comment: Option<String>,
    /// Directory of the file, for `${_PWD}`.
    pub dir: Rc<PathBuf>,
}

/// When an include is a mistake. Depends on the keyword: `include`, `includer` and so on.
#[derive(Clone, Copy, Default)]
struct Strict {
    /// A file cannot be read.
    readable: bool,
    /// A path without wildcards and braces does not exist.
    plain: bool,
    /// A path with wildcards matches no file.
    wildcard: bool,
    /// A path with braces matches no file.
    braces: bool,
}

/// Reads files, and counts them to keep the limits.
pub(crate) struct Reader {
    /// False: lines with `include` are ordinary lines.
    includes: bool,
    files: usize,
    bytes: u64,
}

impl Reader {
    /// Opens the main file. Returns its lines, without those of included files.
    pub(crate) fn open(path: &Path, findings: &mut Findings) -> (Reader, Vec<RawLine>) {
        let mut reader = Reader { includes: true, files: 0, bytes: 0 };
        let at = At { file: Rc::new(path.to_owned()), line: 0 };
        let strict = Strict { readable: true, ..Strict::default() };
        let lines = reader.file(path, &at, strict, Kind::Fatal, findings);
        (reader, lines)
    }

    /// Like [`Reader::open`], for a stream. It has no directory, so includes are relative to the current one.
    pub(crate) fn for_stream(
        stream: impl Read,
        path: &Path,
        findings: &mut Findings,
    ) -> (Reader, Vec<RawLine>) {
        let text = read_limited(stream, MAX_BYTES).unwrap_or_else(|error| {
            let at = At { file: Rc::new(path.to_owned()), line: 0 };
            findings.add(Kind::Fatal, &at, format!("{} cannot be read: {error}", path.display()), "");
            String::new()
        });
        let dir = Rc::new(PathBuf::new());
        let lines = split_lines(&text, path).into_iter().map(|line| RawLine { dir: dir.clone(), ..line });
        (Reader { includes: true, files: 1, bytes: text.len() as u64 }, lines.collect())
    }

    /// The lines of a text, whose includes are ignored. For tests and fuzzing.
    pub(crate) fn for_text(text: &str, path: &Path) -> (Reader, Vec<RawLine>) {
        (Reader { includes: false, files: 0, bytes: 0 }, split_lines(text, path))
    }

    /// The lines of all files that this line includes. `None`: the line is not an include. `dir` is the directory of its file.
    pub(crate) fn included(
        &mut self,
        code: &str,
        at: &At,
        dir: &Path,
        findings: &mut Findings,
    ) -> Option<Vec<RawLine>> {
        let (pattern, strict) = parse_include(code).filter(|_| self.includes)?;
        let (mut found, mut lines) = (false, Vec::new());
        for pattern in expand_braces(pattern) {
            for path in files(&dir.join(&pattern)) {
                found = true;
                if path.metadata().is_ok_and(|meta| meta.permissions().mode() & 0o111 != 0) {
                    let what = format!("{} is executable, so it is left out", path.display());
                    findings.add(Kind::Missing, at, what, "run chmod a-x; keepalived ignores it too");
                    continue;
                }
                lines.extend(self.file(&path, at, strict, Kind::Invalid, findings));
            }
        }
        if pattern.contains('"') {
            let what = "quotation mark inside the name of an included file";
            findings.add(Kind::Invalid, at, what, "put the whole name in quotation marks, or none of it");
        }
        let is_mistake = match pattern {
            _ if pattern.contains('{') => strict.braces,
            _ if pattern.contains(['*', '?', '[']) => strict.wildcard,
            _ => strict.plain,
        };
        let what = format!("there is no file {pattern}");
        if !found && is_mistake {
            let remedy = "correct the path, which is relative to the directory of this file";
            findings.add(Kind::Invalid, at, what, remedy);
        } else if !found {
            findings.add(Kind::Note, at, what, "keepalived ignores that");
        }
        Some(lines)
    }

    /// Reads one file. `by` is the line that includes it, and `kind` the kind of finding if a required file cannot be read.
    fn file(
        &mut self,
        path: &Path,
        by: &At,
        strict: Strict,
        kind: Kind,
        findings: &mut Findings,
    ) -> Vec<RawLine> {
        self.files += 1;
        if self.files > MAX_FILES {
            let what = format!("more than {MAX_FILES} files are included");
            findings.add(Kind::Fatal, by, what, "check whether a file includes itself");
            return Vec::new();
        }
        let error = match load(path, MAX_BYTES.saturating_sub(self.bytes)) {
            Ok(text) => {
                self.bytes += text.len() as u64;
                return split_lines(&text, path);
            }
            Err(error) => format!("{} cannot be read: {error}", path.display()),
        };
        match strict.readable {
            true => findings.add(kind, by, error, "check the path and its permissions"),
            false => findings.add(Kind::Note, by, error, "keepalived ignores that"),
        }
        Vec::new()
    }
}

/// All files that match a path with wildcards. A backslash makes the next character an ordinary one.
fn files(pattern: &Path) -> Vec<PathBuf> {
    let (mut escaped, pattern) = (String::new(), pattern.to_string_lossy());
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => escaped += &glob::Pattern::escape(chars.next().unwrap_or(c).encode_utf8(&mut [0; 4])),
            _ => escaped.push(c),
        }
    }
    let Ok(paths) = glob::glob(&escaped) else { return Vec::new() };
    paths.filter_map(Result::ok).filter(|path| !path.is_dir()).take(MAX_FILES).collect()
}

fn split_lines(text: &str, path: &Path) -> Vec<RawLine> {
    let file = Rc::new(path.to_owned());
    let dir = Rc::new(path.parent().map(Path::to_owned).unwrap_or_default());
    let mut lines = Vec::new();
    for (index, line) in text.lines().enumerate() {
        // keepalived ends a line at the first zero byte.
        let mut rest = line.split('\0').next().unwrap_or_default();
        loop {
            let end = (0..=rest.len().min(MAX_LINE)).rev().find(|end| rest.is_char_boundary(*end));
            let (piece, after) = rest.split_at(end.unwrap_or_default());
            let (code, comment) = split_comment(piece);
            let at = At { file: file.clone(), line: index + 1 };
            lines.push(RawLine { at, code, comment, dir: dir.clone() });
            if after.is_empty() {
                break;
            }
            rest = after;
        }
    }
    lines
}

/// Reads one file of at most `left` bytes.
fn load(path: &Path, left: u64) -> Result<String, String> {
    let file = std::fs::File::open(path).map_err(|error| error.to_string())?;
    if !file.metadata().is_ok_and(|meta| meta.is_file()) {
        return Err("not a regular file".into()); // Reading a pipe could block forever.
    }
    read_limited(file, left)
}

/// Reads a stream of at most `left` bytes to its end.
fn read_limited(stream: impl Read, left: u64) -> Result<String, String> {
    let mut bytes = Vec::new();
    stream.take(left + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > left {
        return Err(format!("all files together are larger than {} MiB", MAX_BYTES >> 20));
    }
    // Comments may be in another encoding than UTF-8.
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns code and comment. `!` and `#` begin a comment even inside a word, but not in double quotes or after a backslash, which is
/// removed.
pub(crate) fn split_comment(line: &str) -> (String, Option<String>) {
    let (mut code, mut quoted, mut escaped) = (String::new(), false, false);
    for (at, c) in line.char_indices() {
        match c {
            '#' | '!' if escaped && !quoted => {
                code.pop();
            }
            '#' | '!' if !quoted => {
                return (
                    code.trim_end().to_owned(),
                    Some(line[at..].trim_start_matches(['#', '!']).trim().to_owned()),
                );
            }
            '"' if !escaped => quoted = !quoted,
            _ => {}
        }
        escaped = c == '\\' && !escaped;
        code.push(c);
    }
    (code.trim_end().to_owned(), None)
}

/// The path after an include keyword. `None`: the line has no such keyword.
fn parse_include(code: &str) -> Option<(&str, Strict)> {
    let (word, rest) = code.trim_start().split_once(char::is_whitespace)?;
    let pattern = rest.trim().trim_matches('"');
    let readable = Strict { readable: true, ..Strict::default() };
    let strict = match word {
        "include" => Strict::default(),
        "includer" => readable,
        "includem" => Strict { plain: true, ..readable },
        "includew" => Strict { plain: true, wildcard: true, ..readable },
        "includeb" => Strict { braces: true, ..readable },
        "includea" => Strict { readable: true, plain: true, wildcard: true, braces: true },
        _ => return None,
    };
    (!pattern.is_empty()).then_some((pattern, strict))
}

/// Expands `a{b,c}` to `ab` and `ac`, also when nested.
fn expand_braces(pattern: &str) -> Vec<String> {
    let mut done = Vec::new();
    let mut open = vec![pattern.to_owned()];
    while let Some(next) = open.pop() {
        match first_choice(&next) {
            Some((before, choices, after)) if done.len() + open.len() < MAX_FILES => {
                open.extend(choices.iter().rev().map(|choice| format!("{before}{choice}{after}")));
            }
            _ => done.push(next),
        }
    }
    done
}

/// The text before the first pair of braces, the choices in it, and the text after it.
fn first_choice(pattern: &str) -> Option<(&str, Vec<&str>, &str)> {
    let open = pattern.find('{')?;
    let (mut depth, mut from, mut choices) = (0, open + 1, Vec::new());
    for (at, c) in pattern.char_indices().skip_while(|(at, _)| *at <= open) {
        match c {
            '{' => depth += 1,
            ',' if depth == 0 => {
                choices.push(&pattern[from..at]);
                from = at + 1;
            }
            '}' if depth == 0 => {
                choices.push(&pattern[from..at]);
                return Some((&pattern[..open], choices, &pattern[at + 1..]));
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comment_can_begin_inside_a_word_but_not_in_quotes() {
        for (line, code, comment) in [
            ("priority 51#x", "priority 51", Some("x")),
            ("  notify \"/bin/x #1\" ! why", "  notify \"/bin/x #1\"", Some("why")),
            (r"auth_pass ab\#cd", "auth_pass ab#cd", None),
            ("## a head", "", Some("a head")),
            ("plain", "plain", None),
        ] {
            assert_eq!(split_comment(line), (code.into(), comment.map(str::to_owned)), "{line}");
        }
    }

    #[test]
    fn expanded_braces_are_limited() {
        assert_eq!(expand_braces("a{b,c{d,e}}f"), ["abf", "acdf", "acef"]);
        assert_eq!(expand_braces("a{b"), ["a{b"]);
        assert!(expand_braces(&"{a,b}".repeat(40)).len() <= MAX_FILES + 1);
    }
}
