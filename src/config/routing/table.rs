//! Numbers of routing tables. Their names come from the files of iproute2 on this host.

use super::number;
use std::fs;
use std::path::PathBuf;

const KNOWN: [(&str, u32); 3] = [("default", 253), ("main", 254), ("local", 255)];
/// Files with the names of tables. The first one that has a name counts.
const FILES: [&str; 3] =
    ["/etc/iproute2/rt_tables", "/usr/share/iproute2/rt_tables", "/usr/lib/iproute2/rt_tables"];
/// Directory with further files, which end with `.conf`.
const DIRECTORY: &str = "/etc/iproute2/rt_tables.d";

pub(crate) const MAIN: u32 = 254;

/// The number of a table that is given by its name or number.
pub(crate) fn table(text: &str) -> Result<u32, String> {
    let known = KNOWN.iter().find(|(name, _)| *name == text).map(|(_, number)| *number);
    let named = || files().iter().find_map(|file| find(&fs::read_to_string(file).ok()?, text));
    let found = known.or_else(|| number(text)).or_else(named).filter(|number| *number > 0);
    found.ok_or_else(|| format!("unknown routing table {text}, write its number or add it to {}", FILES[0]))
}

fn files() -> Vec<PathBuf> {
    let more = fs::read_dir(DIRECTORY).into_iter().flatten().flatten().map(|entry| entry.path());
    let more = more.filter(|path| path.extension().is_some_and(|ext| ext == "conf"));
    FILES.iter().map(PathBuf::from).chain(more).collect()
}

/// The number of the table with this name. Each line of `text` has a number and a name.
fn find(text: &str, name: &str) -> Option<u32> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let number = number(words.next()?)?;
        (words.next()? == name).then_some(number)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_a_number_or_a_name() {
        assert_eq!([table("main"), table("100"), table("0x1000")], [Ok(254), Ok(100), Ok(4096)]);
        assert!(table("0").is_err() && table("no-such-table").unwrap_err().contains("no-such-table"));
        let file = "# tables\n255\tlocal\n0x64 web # ours\n# 9 old\n";
        assert_eq!((find(file, "web"), find(file, "old"), find(file, "ours")), (Some(100), None, None));
    }
}
