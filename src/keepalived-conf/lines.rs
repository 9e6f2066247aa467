//! Expands conditions (`@id`), definitions (`$NAME=`) and sequences (`~SEQ`, `~LST`) into the lines that take effect.
//!
//! A definition can have several lines, which can define, repeat and use definitions again. Lines that are still to be
//! expanded are on a stack, so deep nesting needs no recursion.

use crate::finding::{At, Findings, Kind};
use crate::source::{RawLine, Reader, split_comment};
use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;

/// Maximum number of lines after expansion. All VRIDs with all their addresses need a tenth of that.
const MAX_LINES: usize = 1 << 18;
/// Maximum number of bytes that pass through the expansion: twice what all files together may have.
const MAX_TEXT: usize = 16 << 20;
/// Maximum length of an expanded line. keepalived limits a word to 1,024 bytes.
const MAX_LINE: usize = 16 * 1024;
/// Maximum number of definitions replaced in one line. A definition that uses itself would never end; keepalived hangs.
const MAX_SUBSTITUTIONS: usize = 1000;
/// Maximum depth of includes within includes. keepalived stops when it has no file descriptors left.
const MAX_DEPTH: usize = 16;
/// Maximum number of values of one `~SEQ`.
const MAX_SEQUENCE: i64 = 1 << 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Line {
    Comment(String),
    Code { at: At, text: String },
}

/// A step that is still to be done for the current line.
enum Todo {
    Text(Rc<str>),
    Define(String, String),
}

struct Expansion<'f> {
    reader: &'f mut Reader,
    /// Lines that begin with `@id` apply if they name this.
    id: &'f str,
    findings: &'f mut Findings,
    definitions: HashMap<String, String>,
    lines: Vec<Line>,
    /// Number of steps so far, for [`MAX_LINES`].
    steps: usize,
    /// Bytes of these steps and of the lines that are waiting, for [`MAX_TEXT`].
    bytes: usize,
}

/// Expands the lines of the main file and of all files that it includes.
pub(crate) fn expand(
    (mut reader, raw): (Reader, Vec<RawLine>),
    id: &str,
    findings: &mut Findings,
) -> Vec<Line> {
    let definitions = HashMap::from([("_INSTANCE", id), ("_HASH", "#"), ("_BANG", "!")]);
    let definitions = definitions.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    let mut expansion =
        Expansion { reader: &mut reader, id, findings, definitions, lines: Vec::new(), steps: 0, bytes: 0 };
    expansion.file(raw, 0);
    expansion.lines
}

/// The name and the first line of the value in `$NAME=VALUE \`, whose value continues on the next lines. `None`: the line is
/// something else.
fn block_definition(line: &RawLine) -> Option<(&str, &str)> {
    let code = continued(line)?;
    let code = if code.starts_with('@') { code.split_once(is_space)?.1 } else { code };
    definition(code.trim_start())
}

/// Removes white space before a backslash at the end of a line. Outside a definition, such a backslash does not join lines
/// but belongs to the last word.
fn trim_before_backslash(code: String) -> String {
    match code.strip_suffix('\\') {
        Some(rest) => format!("{}\\", rest.trim_end_matches(is_space)),
        None => code,
    }
}

/// The value of a definition with several lines: all lines up to the first one without a backslash at its end.
fn block(raw: &mut impl Iterator<Item = RawLine>) -> String {
    let mut text = String::new();
    for line in raw {
        let code = continued(&line);
        text.push_str(code.unwrap_or(&line.code));
        if code.is_none() {
            break;
        }
        text.push('\n');
    }
    text
}

/// The line without the backslash at its end. `None`: there is none. keepalived looks for it before it removes the comment.
fn continued(line: &RawLine) -> Option<&str> {
    let in_comment = line.comment.as_ref().is_some_and(|comment| comment.ends_with('\\'));
    line.code.strip_suffix('\\').or(in_comment.then_some(&line.code))
}

/// Name and value of `$NAME=VALUE`.
fn definition(text: &str) -> Option<(&str, &str)> {
    let (name, value) = text.strip_prefix('$')?.split_once('=')?;
    is_name(name).then_some((name, value.trim_matches(is_space)))
}

/// White space as in C: not the no-break space.
pub(crate) fn is_space(c: char) -> bool {
    c.is_ascii_whitespace() || c == '\x0b'
}

pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(is_space)
}

fn is_name(name: &str) -> bool {
    let legal = |c: char| c.is_ascii_alphanumeric() || c == '_';
    !name.is_empty() && name.chars().all(legal) && !name.starts_with(|c: char| c.is_ascii_digit())
}

impl Expansion<'_> {
    /// Expands the lines of one file. `depth` is the number of includes around it.
    fn file(&mut self, raw: Vec<RawLine>, depth: usize) {
        let mut raw = raw.into_iter();
        while let Some(line) = raw.next() {
            if let Some(comment) = line.comment.clone() {
                self.lines.push(Line::Comment(comment));
            }
            if self.findings.is_fatal() {
                break;
            }
            match block_definition(&line) {
                Some((name, first)) => {
                    let rest = block(&mut raw);
                    let text = if first.is_empty() { rest } else { format!("{first}\n{rest}") };
                    if self.applies(&line.code).is_some() {
                        self.definitions.insert(name.to_owned(), text);
                    }
                }
                _ => self.line(trim_before_backslash(line.code), &line.at, &line.dir, depth),
            }
        }
    }

    /// Expands one line, which can become any number of lines.
    fn line(&mut self, code: String, at: &At, dir: &Rc<PathBuf>, depth: usize) {
        self.definitions.insert("_PWD".into(), dir.display().to_string());
        let mut todo = vec![Todo::Text(code.into())];
        while let Some(next) = todo.pop() {
            self.steps += 1;
            if self.steps + todo.len() > MAX_LINES || self.bytes > MAX_TEXT {
                let what = if self.bytes > MAX_TEXT {
                    format!("more than {} MiB after expansion", MAX_TEXT >> 20)
                } else {
                    format!("more than {MAX_LINES} lines after expansion")
                };
                let remedy = "shorten a ~SEQ, or the definitions that this line uses";
                return self.findings.add(Kind::Fatal, at, what, remedy);
            }
            match next {
                Todo::Define(name, value) => drop(self.definitions.insert(name, value)),
                Todo::Text(text) => {
                    if let Some(code) = self.step(&text, at, &mut todo) {
                        self.code(code, at, dir, depth);
                    }
                }
            }
        }
    }

    /// Stores a fully expanded line, or reads the files that it includes.
    fn code(&mut self, text: &str, at: &At, dir: &Rc<PathBuf>, depth: usize) {
        // keepalived removes comments a second time. So an unquoted `#` from a definition or after one backslash begins one.
        let (text, _) = split_comment(text);
        match self.reader.included(&text, at, dir, self.findings) {
            Some(_) if depth == MAX_DEPTH => {
                let what = format!("includes are nested more than {MAX_DEPTH} deep");
                self.findings.add(Kind::Fatal, at, what, "check whether a file includes itself");
            }
            Some(lines) => {
                self.file(lines, depth + 1);
                self.definitions.insert("_PWD".into(), dir.display().to_string());
            }
            None => self.lines.push(Line::Code { at: at.clone(), text }),
        }
    }

    /// Does one step of the expansion. Returns the text if there is nothing left to expand.
    fn step<'t>(&mut self, text: &'t str, at: &At, todo: &mut Vec<Todo>) -> Option<&'t str> {
        self.bytes += text.len();
        let text = self.applies(trim(text))?;
        if let Some((name, value)) = definition(text) {
            self.definitions.insert(name.to_owned(), value.to_owned());
        } else if text.starts_with("~SEQ") || text.starts_with("~LST") {
            self.repeat(text, at, todo);
        } else if let Some(expanded) = self.substitute(text, at) {
            self.bytes += expanded.len();
            // The result can contain conditions, definitions and sequences again.
            match expanded.contains('\n') {
                true => todo.extend(expanded.split('\n').rev().map(|line| Todo::Text(line.into()))),
                false => todo.push(Todo::Text(trim_before_backslash(expanded).into())),
            }
        } else if !text.is_empty() && !self.findings.is_fatal() {
            return Some(text);
        }
        None
    }

    /// The line without its condition. `None`: it does not apply to this host. `@id` applies only to that host, `@^id` to all
    /// others.
    fn applies<'t>(&self, text: &'t str) -> Option<&'t str> {
        let Some(rest) = text.strip_prefix('@') else { return Some(text) };
        let (word, rest) = rest.split_once(is_space).unwrap_or((rest, ""));
        let (word, wanted) = match word.strip_prefix('^') {
            Some(word) => (word, false),
            None => (word, true),
        };
        ((word == self.id) == wanted).then(|| rest.trim_start())
    }

    /// Expands `~SEQ(VAR, start, step, end)`, `~SEQx(…)`, `~LST(VAR, value, …)` and `~LST({A, B}, {1, 2}, …)`: repeats the
    /// rest of the line for each value.
    fn repeat(&mut self, text: &str, at: &At, todo: &mut Vec<Todo>) {
        let Some((names, rows, rest)) = parse_sequence(text) else {
            let what = format!("invalid sequence {}", text.split(')').next().unwrap_or(text));
            let remedy = "write ~SEQ(NAME, first, step, last) or ~LST(NAME, a, b)";
            return self.findings.add(Kind::Invalid, at, what, remedy);
        };
        let rest: Rc<str> = rest.into();
        self.bytes += rows.len() * names.iter().map(String::len).sum::<usize>();
        if self.bytes > MAX_TEXT {
            return todo.push(Todo::Text(rest));
        }
        for row in rows.into_iter().rev() {
            todo.push(Todo::Text(rest.clone()));
            todo.extend(names.iter().cloned().zip(row).map(|(name, value)| Todo::Define(name, value)));
        }
    }

    /// Replaces all definitions that the text uses. `None`: it uses none.
    fn substitute(&mut self, text: &str, at: &At) -> Option<String> {
        let mut text = text.to_owned();
        let mut count = 0;
        let mut from = 0;
        while let Some(found) = text[from..].find('$').map(|at| from + at) {
            let Some((end, value)) = self.lookup(&text[found..], at) else {
                from = found + 1;
                continue;
            };
            text.replace_range(found..found + end, &value);
            from = found;
            count += 1;
            if count > MAX_SUBSTITUTIONS || text.len() > MAX_LINE.max(value.len() * 2) {
                let what = "its definitions are endless or too long";
                self.findings.add(Kind::Fatal, at, what, "check whether a definition uses itself");
                return Some(String::new());
            }
            if value.contains('\n') {
                break; // These lines may define what the rest of the text uses.
            }
        }
        (count > 0).then_some(text)
    }

    /// Looks up the definition at the start of the text: `${NAME}`, or `$NAME` before white space, a comma or `)`. Returns the
    /// length of that reference, and the value.
    fn lookup(&mut self, text: &str, at: &At) -> Option<(usize, String)> {
        if let Some(inner) = text.strip_prefix("${") {
            let name = &inner[..inner.find('}')?];
            let end = name.len() + 3;
            if let Some(range) = name.strip_prefix("_RANDOM") {
                let min = range.split_whitespace().next().unwrap_or("0").to_owned();
                let what = "a random number would change with each reload, so the smallest one is used";
                self.findings.add(Kind::Differs, at, what, "write the number that you want");
                return Some((end, min));
            }
            return self.definitions.get(name).map(|value| (end, value.clone()));
        }
        let ends = |c| is_space(c) || c == ',' || c == ')';
        let name: &str = text[1..].split(ends).next().unwrap_or_default();
        self.definitions.get(name).filter(|_| is_name(name)).map(|value| (name.len() + 1, value.clone()))
    }
}

/// Names of the variables, their values in each repetition, and the text to repeat.
type Sequence<'t> = (Vec<String>, Vec<Vec<String>>, &'t str);

fn parse_sequence(text: &str) -> Option<Sequence<'_>> {
    let (head, rest) = text.split_once(')')?;
    let (kind, inner) = head.split_once('(')?;
    let rows = match kind {
        "~LST" => return list(inner, rest.trim_start()),
        "~SEQ" => numbers(inner, |n| n.to_string()),
        "~SEQx" => {
            numbers(inner, |n| if n < 0 { format!("-{:x}", n.unsigned_abs()) } else { format!("{n:x}") })
        }
        _ => None,
    }?;
    let name = inner.split(',').next()?.trim_matches(is_space);
    is_name(name).then(|| (vec![name.to_owned()], rows, rest.trim_start()))
}

/// The values of a `~SEQ`, each written by `show`.
fn numbers(inner: &str, show: impl Fn(i64) -> String) -> Option<Vec<Vec<String>>> {
    let values: Vec<i64> =
        inner.split(',').skip(1).map(|word| integer(word.trim_matches(is_space))).collect::<Option<_>>()?;
    let (start, step, end) = match values[..] {
        [end] => (if end > 0 { 1 } else { -1 }, if end > 0 { 1 } else { -1 }, end),
        [start, end] => (start, if end >= start { 1 } else { -1 }, end),
        [start, step, end] => (start, step, end),
        _ => return None,
    };
    let never_ends = step == 0 || (end > start && step < 0) || (end < start && step > 0);
    let count = end.checked_sub(start)?.checked_div(step)?;
    if never_ends || count >= MAX_SEQUENCE {
        return None;
    }
    Some((0..=count).map(|n| vec![show(start + n * step)]).collect())
}

fn integer(word: &str) -> Option<i64> {
    let (sign, digits) = word.strip_prefix('-').map_or((1, word), |digits| (-1, digits));
    let value = match digits.strip_prefix("0x") {
        Some(hex) => i64::from_str_radix(hex, 16),
        None => digits.parse(),
    };
    value.ok().filter(|n| n.unsigned_abs() < 1 << 31).map(|n| sign * n)
}

/// The names and values of a `~LST`.
fn list<'t>(inner: &str, rest: &'t str) -> Option<Sequence<'t>> {
    let mut items = Vec::new();
    let mut left = inner.trim_matches(is_space);
    while !left.is_empty() {
        let (item, after) = match left.strip_prefix('{') {
            Some(group) => group.split_once('}')?,
            None => left.split_at(left.find(',').unwrap_or(left.len())),
        };
        items.push(item.split(',').map(|word| word.trim_matches(is_space).to_owned()).collect::<Vec<_>>());
        left = after.trim_start().trim_start_matches(',').trim_start();
    }
    let names = (!items.is_empty()).then(|| items.remove(0))?;
    let is_complete = !items.is_empty() && items.iter().all(|row| row.len() == names.len());
    (is_complete && names.iter().all(|name| is_name(name))).then_some((names, items, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn code(line: Line) -> Option<String> {
        match line {
            Line::Code { text, .. } => Some(text),
            Line::Comment(_) => None,
        }
    }

    fn expanded(text: &str) -> (Vec<String>, Findings) {
        let mut findings = Findings::default();
        let lines = expand(Reader::for_text(text, Path::new("/etc/keepalived/k.conf")), "lb1", &mut findings);
        (lines.into_iter().filter_map(code).collect(), findings)
    }

    fn lines(text: &str) -> Vec<String> {
        expanded(text).0
    }

    #[test]
    fn conditional_lines_apply_to_the_named_host() {
        let text = "@lb1 router_id one\n@lb2 router_id two\n@^lb2 not_two\n  @^lb1 not_one\npriority @lb2 90";
        assert_eq!(lines(text), ["router_id one", "not_two", "priority @lb2 90"]);
    }

    #[test]
    fn definitions_are_replaced_where_they_are_used() {
        let text =
            "$BASE=10.2.${SUB}\n$SUB=0\n${BASE}.100/32\n$SUB=10\n${BASE}.100/32\n$BASE end $NONE ${NONE}\n";
        assert_eq!(lines(text), ["10.2.0.100/32", "10.2.10.100/32", "10.2.10 end $NONE ${NONE}"]);
        assert_eq!(lines("$IF=@lb1\n$IF priority 240\n$NO=@x\n$NO priority 1"), ["priority 240"]);
        assert_eq!(lines("$ P=1\n$P = 1\n"), ["$ P=1", "$P = 1"]);
        assert_eq!(lines("dir ${_PWD} ${_INSTANCE}\n"), ["dir /etc/keepalived lb1"]);
    }

    #[test]
    fn definition_with_several_lines_can_use_others() {
        let text = "$RS= \\\nreal ${VS}.${N} { \\\n  weight 1 \\\n}\n$ALL= \\\nvirtual ${VS} { \\\n  $N=1 \\\n  $RS \\\n  \
                    $N=2 \\\n  $RS \\\n}\n$VS=a\n$ALL\n$VS=b\n$ALL\n";
        let one = |vs: &str| -> Vec<String> {
            [
                &format!("virtual {vs} {{"),
                &format!("real {vs}.1 {{"),
                "weight 1",
                "}",
                &format!("real {vs}.2 {{"),
                "weight 1",
                "}",
                "}",
            ]
            .map(str::to_owned)
            .to_vec()
        };
        assert_eq!(lines(text), [one("a"), one("b")].concat());
    }

    #[test]
    fn sequences_repeat_the_rest_of_the_line() {
        assert_eq!(lines("~SEQ(N, 0, 2) a${N}"), ["a0", "a1", "a2"]);
        assert_eq!(lines("~SEQ(N,3) a$N"), ["a1", "a2", "a3"]);
        assert_eq!(lines("~SEQx(N, 0x90, 0x10, 0xa0) ${N}"), ["90", "a0"]);
        assert_eq!(lines("~SEQ(A,2,1) ~LST(B,x,y) ${A}${B}"), ["2x", "2y", "1x", "1y"]);
        assert_eq!(lines("~LST({A, B}, {10,1},{20,4}) ${A}.${B}"), ["10.1", "20.4"]);
        for bad in [
            "~SEQ(N,1,0,4) x",
            "~SEQ(N,1,-1,4) x",
            "~SEQ(N) x",
            "~LST(N) x",
            "~SEQ(N,1 x",
            "~SEQ(N,0,99999999) x",
        ] {
            let (lines, findings) = expanded(bad);
            assert_eq!((lines.len(), findings.all.len()), (0, 1), "{bad}");
        }
    }

    #[test]
    fn endless_expansion_is_an_error() {
        for text in
            ["$A=$A\n$A", "$A=x${A}y\n${A}", "$A=${B}${B}\n$B=${A}${A}\n${A}", "$A= \\\n x \\\n $A\n$A"]
        {
            assert!(expanded(text).1.is_fatal(), "{text}");
        }
        let many = "~SEQ(A,1,60000) ~SEQ(B,1,60000) x";
        assert!(expanded(many).1.is_fatal());
    }

    #[test]
    fn long_lines_cannot_be_repeated_without_limit() {
        let long = "x".repeat(900);
        for text in [format!("~SEQ(A,1,60000) {long}"), format!("~SEQ({long},1,60000) x")] {
            let (lines, findings) = expanded(&text);
            assert!(lines.iter().map(String::len).sum::<usize>() <= MAX_TEXT);
            assert!(findings.all[0].to_string().contains("more than 16 MiB after expansion"));
        }
    }

    #[test]
    fn includes_are_relative_to_their_own_file() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        std::fs::create_dir(dir.path().join("d")).unwrap();
        write(
            "k.conf",
            "one\n$D=d\ninclude ${D}/*.conf\nincludea nowhere\n@lb1 include d\n@lb2 include k.conf\nlast",
        );
        write("d/a.conf", "two\ninclude b.inc\n");
        write("d/b.inc", "three");
        let mut findings = Findings::default();
        let reader = Reader::open(&dir.path().join("k.conf"), &mut findings);
        let codes: Vec<String> = expand(reader, "lb1", &mut findings).into_iter().filter_map(code).collect();
        assert_eq!(codes, ["one", "two", "three", "last"]);
        assert_eq!(findings.all.len(), 2);
        assert_eq!(findings.all[0].kind, Kind::Invalid);
        assert!(findings.all[0].to_string().contains("k.conf:4: there is no file nowhere; "));
    }

    #[test]
    fn file_that_includes_itself_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("k.conf");
        std::fs::write(&path, "include k.conf\ninclude k.conf\n").unwrap();
        let mut findings = Findings::default();
        let reader = Reader::open(&path, &mut findings);
        expand(reader, "", &mut findings);
        assert!(findings.is_fatal());
    }

    #[test]
    fn comments_are_kept() {
        let mut findings = Findings::default();
        let found = expand(Reader::for_text("# one\na # two\n", Path::new("k")), "", &mut findings);
        assert_eq!(found[..2], [Line::Comment("one".into()), Line::Comment("two".into())]);
    }
}
