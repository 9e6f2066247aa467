//! `-h`: the part of `--help` that fits on a screen.

/// The lines of a small terminal, without one for the prompt.
const MAX_LINES: usize = 23;
const LAST_LINE: &str = "There is more in --help.";

/// Shortens the text of `--help`. That names the most important commands and options first.
pub(super) fn of(help: &str) -> String {
    let is_further = |line: &&str| line.starts_with(super::GLOBAL_OPTIONS) || *line == "More commands:";
    let is_own_option = |line: &&str| !line.trim_start().starts_with("-h, --help");
    let mut lines: Vec<&str> =
        help.lines().take_while(|line| !is_further(line)).filter(is_own_option).collect();
    let example = help.lines().find(|line| line.starts_with("Example: "));
    let end: Vec<&str> = example.into_iter().chain([LAST_LINE]).collect();

    // An option whose text goes on in the next line is left out as a whole.
    let mut room = MAX_LINES - end.len() - 1;
    while lines.get(room).is_some_and(|line| line.starts_with("        ")) {
        room -= 1;
    }
    lines.truncate(room);
    while lines.pop_if(|line| line.is_empty() || *line == "Options:").is_some() {}
    format!("{}\n\n{}\n", lines.join("\n"), end.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::{Command, CommandFactory};

    fn check(command: &mut Command) {
        let short = of(&command.render_help().to_string());
        assert!(short.lines().count() <= MAX_LINES && !short.contains("Exit codes"), "{short}");
        command.get_subcommands_mut().for_each(check);
    }

    #[test]
    fn each_one_fits_on_a_screen_and_keeps_what_matters_most() {
        let mut cli = Cli::command().term_width(80);
        cli.build();
        check(&mut cli);

        let overview = of(&cli.render_help().to_string());
        assert!(overview.contains("\n  init ") && overview.contains("\n  files "), "{overview}");
        let init = of(&cli.find_subcommand_mut("init").unwrap().render_help().to_string());
        assert!(init.contains("--vip <") && init.contains("Example: haclusterd init"), "{init}");
    }
}
