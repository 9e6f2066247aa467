//! Builds the messages that quote nginx, and removes the quotes from them again.
//!
//! nginx's errors repeat values from its files, such as a URL with a password. Only root may read those files, but a problem or the
//! reason of a check reaches all hosts, the alerts and the status page.

use std::path::{Path, PathBuf};

/// Maximum length in bytes of an error that nginx reports, without its place.
const MAX_ERROR: usize = 400;
const REFUSED: &str = "nginx has refused the reload: ";
const SEE_TEST: &str = "`nginx -t` on that host shows the error";
/// The words after which a message quotes nginx, and what replaces the quote. A refused reload has passed `nginx -t`.
const QUOTES: [(&str, &str); 3] =
    [(" -T failed: ", SEE_TEST), (" -V failed: ", SEE_TEST), (REFUSED, "its error log shows the error")];

/// `flag`: `-T` or `-V`.
pub(super) fn failed_run(program: &Path, flag: &str, error: &str) -> String {
    format!("{} {flag} failed: {}", program.display(), shorten(error))
}

pub(super) fn refused_reload(error: &str) -> String {
    format!("{REFUSED}{}", shorten(error))
}

fn shorten(error: &str) -> String {
    let (text, place) = split_place(error);
    if text.len() <= MAX_ERROR {
        return error.into();
    }
    format!("{}...{place}", &text[..text.floor_char_boundary(MAX_ERROR)])
}

/// The file and the line with which an error of nginx ends. `None`: it names no place.
pub(crate) fn place_of(error: &str) -> Option<(PathBuf, u32)> {
    let place = &error[error.rfind(" in /")? + " in ".len()..];
    let (file, line) = place.rsplit_once(':')?;
    // With a quotation mark, the place has begun within a quoted value.
    if file.contains('"') {
        return None;
    }
    Some((file.into(), line.parse().ok()?))
}

/// Splits an error before its ` in FILE:LINE`. Without a place, the second part is empty.
fn split_place(error: &str) -> (&str, &str) {
    let start = place_of(error).and_then(|_| error.rfind(" in /"));
    error.split_at(start.unwrap_or(error.len()))
}

/// Returns an error of a test or of a reload as it may leave this host: nginx's own words give way to their place. Other errors stay
/// whole. Call it before you append anything to the error.
pub(crate) fn public(error: &str) -> String {
    let found = QUOTES.iter().filter_map(|(words, hint)| Some((error.find(words)? + words.len(), hint)));
    match found.min() {
        Some((start, hint)) => format!("{}{hint}{}", &error[..start], split_place(&error[start..]).1),
        None => error.into(),
    }
}

/// Like [`public`], for a line from a program that may have run nginx.
pub(crate) fn public_output(line: &str) -> String {
    // A line in the format of the error log begins with the time.
    let is_from_log = line.contains("[emerg] ") || (line.contains("[warn] ") && place_of(line).is_some());
    if is_from_log || line.starts_with("nginx: [") {
        return format!("{SEE_TEST}{}", split_place(line).1);
    }
    line.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn place_is_only_taken_from_the_end() {
        for (error, place) in [
            (r#"invalid port in upstream "a:b@c" in /n/a:3"#, Some(("/n/a", 3))),
            (r#"unknown directive "x in /secret:1" in /n/log in:b:12"#, Some(("/n/log in:b", 12))),
            (r#"host not found in "x in /secret:1""#, None),
            (r#"cannot load "x in /secret": error:80000002"#, None),
            ("unexpected end of parameter in command line", None),
        ] {
            assert_eq!(place_of(error), place.map(|(file, line)| (file.into(), line)), "{error}");
        }
    }

    #[test]
    fn long_error_keeps_its_place() {
        let error = refused_reload(&format!("\"{}\" in /n/a:3", "é".repeat(500)));
        assert!(error.len() < MAX_ERROR + 50 && error.ends_with("é... in /n/a:3"), "{error}");
    }

    #[test]
    fn public_text_has_the_place_and_our_own_words() {
        let failed = |error| failed_run(Path::new("nginx"), "-T", error);
        for (error, expected) in [
            (
                failed("bad \"secret\" in /n/a:3"),
                "nginx -T failed: `nginx -t` on that host shows the error in /n/a:3",
            ),
            (failed("bad \"secret\""), "nginx -T failed: `nginx -t` on that host shows the error"),
            (
                refused_reload("\"secret -T failed: \""),
                "nginx has refused the reload: its error log shows the error",
            ),
            ("nginx -T took longer than 2m".into(), "nginx -T took longer than 2m"),
        ] {
            assert_eq!(public(&error), expected);
            assert_eq!(public(expected), expected);
        }
    }

    #[test]
    fn output_of_a_program_only_changes_if_it_quotes_nginx() {
        let output = "nginx: [emerg] bad \"secret\" in /n/a:3";
        assert_eq!(public_output(output), "`nginx -t` on that host shows the error in /n/a:3");
        assert_eq!(public_output("Job for nginx.service failed"), "Job for nginx.service failed");
    }
}
