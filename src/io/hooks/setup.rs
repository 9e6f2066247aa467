//! Runs the programs of `[[setup]]`. These functions block.

use super::run::run_program;
use crate::config::hooks::{Setup, Words};
use crate::config::secret::shown_command;
use crate::io::sys::command::Invocation;

/// Stops the tables that only `old` has, the last one first. Then starts those that only `new` has.
pub(crate) fn change(old: &[Setup], new: &[Setup]) {
    old.iter().rev().filter(|setup| !new.contains(setup)).for_each(|setup| run(setup, setup.stop.as_ref()));
    new.iter().filter(|setup| !old.contains(setup)).for_each(|setup| run(setup, setup.start.as_ref()));
}

/// The tables that a reload changes: those with both programs. One with a single program only belongs to the daemon's start or stop.
#[must_use]
pub(crate) fn reversible(all: &[Setup]) -> Vec<Setup> {
    all.iter().filter(|setup| setup.start.is_some() && setup.stop.is_some()).cloned().collect()
}

fn run(setup: &Setup, words: Option<&Words>) {
    let Some(words) = words else { return };
    let invocation = Invocation { read_output: false, ..Invocation::new(words, None, setup.timeout) };
    if let Err(reason) = run_program(invocation, setup.user.as_deref(), &|_| ()) {
        tracing::warn!("`{}` has failed: {reason}", shown_command(words));
    }
}
