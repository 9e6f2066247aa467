//! Parses `/proc/PID/mountinfo` (proc(5)).

use std::path::PathBuf;

pub(in crate::io) struct Mount<'a> {
    /// The numbers of its file system.
    pub device: &'a str,
    /// What is mounted, as a path within that file system. It may have been replaced since.
    pub source: PathBuf,
    pub point: PathBuf,
    /// The file system is writable, even if the mount is not.
    pub is_writable: bool,
}

/// Of several mounts at one place, the last one is on top.
pub(in crate::io) fn parse(mountinfo: &str) -> impl Iterator<Item = Mount<'_>> {
    mountinfo.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        let (device, source, point) = (fields.next()?, fields.next()?, fields.next()?);
        let options = line.split_once(" - ").and_then(|(_, rest)| rest.split(' ').nth(2));
        Some(Mount {
            device,
            source: unescape(source.trim_end_matches("//deleted")),
            point: unescape(point),
            is_writable: options.is_some_and(|options| options.split(',').next() == Some("rw")),
        })
    })
}

fn unescape(text: &str) -> PathBuf {
    let codes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    codes.iter().fold(text.to_owned(), |text, (code, character)| text.replace(code, character)).into()
}
