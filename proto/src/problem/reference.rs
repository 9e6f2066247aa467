//! Makes docs/reference/problems.md from the catalog.

#[path = "../../../tests/reference.rs"]
mod page;

use super::{Problem, ProblemKind, Scope, catalog, recover_command};
use crate::Level;
use crate::cloud::Cloud;
use crate::control::Removal;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// No text has this number, so the page can show it as N.
const NUMBER: u8 = 231;

/// Stands for the data of a problem.
pub(super) trait Placeholder {
    /// A flag or an option uses up one bit of `choices`.
    fn named(field: &str, choices: &mut u8) -> Self;
}

impl Placeholder for &str {
    fn named(field: &str, _: &mut u8) -> Self {
        match field {
            "start" => "systemctl start haclusterd",
            "restore" => "haclusterd files restore FILES",
            "auto" => "haclusterd voter auto",
            "recover" => recover_command(&[], "NODE").leak(),
            "in_standby" | "next" => "NODE",
            _ => field.to_uppercase().leak(),
        }
    }
}

impl Placeholder for bool {
    fn named(_: &str, choices: &mut u8) -> Self {
        let is_set = *choices & 1 == 1;
        *choices >>= 1;
        is_set
    }
}

impl<T: Placeholder> Placeholder for Option<T> {
    fn named(field: &str, choices: &mut u8) -> Self {
        bool::named(field, choices).then(|| T::named(field, choices))
    }
}

macro_rules! placeholders {
    ($($($type:ty),+ = $value:expr;)+) => {$($(
        impl Placeholder for $type {
            fn named(_: &str, _: &mut u8) -> Self {
                $value
            }
        }
    )+)+};
}

placeholders! {
    u16, u32, u64, u128, usize = NUMBER.into();
    (&str, Removal) = ("haclusterd remove NODE", Removal::Plain);
    Level = Level(1);
    Cloud = Cloud::Aws;
    IpAddr = [NUMBER; 4].into();
    SocketAddr = ([NUMBER; 4], 7946).into();
    &Path = Path::new("DIRECTORY");
    &[String] = vec!["NODE1".to_owned(), "NODE2".to_owned()].leak();
}

#[test]
fn page_of_problems_is_current() {
    let samples: Vec<_> = (0..16).map(catalog::samples).collect();
    let mut text = String::new();
    for (title, by_command) in
        [("Problems that status shows", false), ("Problems that only doctor and check find", true)]
    {
        text += &format!("\n## {title}\n");
        let classes =
            ProblemKind::CLASSES.iter().filter(|class| (class.scope == Scope::Command) == by_command);
        for code in classes.map(|class| class.code).collect::<BTreeSet<_>>() {
            let problems: Vec<Problem> = samples
                .iter()
                .flatten()
                .map(|kind| Problem::from(*kind))
                .filter(|problem| problem.code == code)
                .collect();
            text += &format!("\n### {code}\n\n");
            let meaning = catalog::MEANINGS.iter().find(|(other, _)| *other == code);
            text.extend(meaning.map(|(_, meaning)| format!("- {meaning}\n")));
            for wording in problems.iter().map(|problem| &problem.text).collect::<BTreeSet<_>>() {
                if !wording.contains(char::is_lowercase) {
                    assert!(meaning.is_some(), "{code} needs `means`, because its text is only {wording}");
                    continue;
                }
                text += &format!("- {}\n", wording.replace('*', "\\*"));
                let same = problems.iter().filter(|problem| problem.text == *wording);
                for fix in same.filter_map(|problem| problem.fix.as_ref()).collect::<BTreeSet<_>>() {
                    text += &format!("  - Remedy: {fix}\n");
                }
            }
        }
    }
    let text = text
        .replace(&NUMBER.to_string(), "N")
        .replace("N.N.N.N", "IP")
        .replace(&Cloud::Aws.to_string(), "CLOUD");
    page::check("problems.md", "proto/src/problem/catalog.rs", &text);
}
