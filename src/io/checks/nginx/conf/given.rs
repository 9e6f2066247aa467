//! Reads the options on nginx's command line that change its configuration.

use std::path::{PathBuf, absolute};

/// Options of nginx that have a value.
const OPTIONS_WITH_VALUE: [char; 5] = ['c', 'e', 'g', 'p', 's'];

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CommandLine {
    /// `-p`: the directory in which relative paths start.
    pub(super) prefix: Option<PathBuf>,
    /// `-e`: replaces the default error log that nginx was built with.
    pub(super) error_log: Option<String>,
    /// `-g`: directives that nginx reads before its files.
    pub(super) directives: String,
}

impl CommandLine {
    pub(super) fn read(command: &[String]) -> CommandLine {
        let mut command_line = CommandLine::default();
        let mut rest = command.iter().skip(1);
        while let Some(argument) = rest.next() {
            let option = argument
                .strip_prefix('-')
                .and_then(|flags| flags.split_once(OPTIONS_WITH_VALUE).zip(Some(flags)));
            let Some(((before, attached), flags)) = option else { continue };
            let value = if attached.is_empty() { rest.next().map_or("", String::as_str) } else { attached };
            match flags.as_bytes()[before.len()] {
                b'p' => command_line.prefix = absolute(value).ok(),
                b'e' => command_line.error_log = Some(value.into()),
                b'g' => command_line.directives = value.into(),
                _ => {}
            }
        }
        command_line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command_line(command: &[&str]) -> CommandLine {
        CommandLine::read(&command.iter().map(ToString::to_string).collect::<Vec<_>>())
    }

    #[test]
    fn options_are_read_as_by_nginx() {
        assert_eq!(command_line(&["nginx"]), CommandLine::default());
        let expected = CommandLine {
            prefix: Some("/p".into()),
            error_log: Some("stderr".into()),
            directives: "pid /x; daemon off;".into(),
        };
        let separate = ["nginx", "-p", "/p", "-c", "-g", "-e", "stderr", "-g", "pid /x; daemon off;"];
        assert_eq!(command_line(&separate), expected);
        assert_eq!(command_line(&["nginx", "-qp/p", "-estderr", "-gpid /x; daemon off;"]), expected);
        assert_eq!(command_line(&["nginx", "-q", "-", "é", "-p"]).directives, "");
    }

    #[test]
    fn relative_prefix_becomes_absolute() {
        assert!(command_line(&["nginx", "-p", "here"]).prefix.is_some_and(|prefix| prefix.is_absolute()));
    }
}
