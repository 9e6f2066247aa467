//! Checks the relative links of all Markdown files, in the repository and in the packages.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).canonicalize().unwrap()
}

fn pages(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return path
            .extension()
            .filter(|extension| *extension == "md")
            .map(|_| path.to_owned())
            .into_iter()
            .collect();
    }
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    entries
        .filter(|entry| !entry.is_symlink() && !entry.ends_with("target") && !entry.ends_with(".git"))
        .flat_map(|entry| pages(&entry))
        .collect()
}

/// The page without its fenced blocks of code.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// The anchors that GitHub gives to the headings.
fn anchors(page: &Path) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).lines().filter(|line| line.starts_with('#')) {
        let mut name = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        let mut anchor = name.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
    }
    anchors
}

/// The relative targets of links and images.
fn links(page: &Path) -> Vec<String> {
    let text: String = prose(page).split('`').step_by(2).collect();
    let inline = ["](", "src=\"", "href=\""].into_iter().flat_map(|start| text.split(start).skip(1));
    let defined =
        text.lines().filter_map(|line| line.strip_prefix('[')?.split_once(']')?.1.strip_prefix(": "));
    let targets = inline.chain(defined).filter_map(|rest| rest.split([')', '"', ' ']).next());
    targets.filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// Has a line for each link in these files and directories that leads to nothing in them.
fn dead_links(tree: &[PathBuf]) -> String {
    let mut dead = String::new();
    for page in tree.iter().flat_map(|path| pages(path)) {
        for link in links(&page) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let exists = target.canonicalize().is_ok_and(|target| {
                tree.iter().any(|path| target.starts_with(path))
                    && (anchor.is_empty() || anchors(&target).contains(anchor))
            });
            if !exists {
                dead += &format!("{}: {link}\n", page.strip_prefix(root()).unwrap().display());
            }
        }
    }
    dead
}

#[test]
fn each_link_leads_to_a_file_and_a_heading() {
    let dead = dead_links(&[root()]);
    assert!(dead.is_empty(), "dead links:\n{dead}");
}

#[test]
fn links_of_packaged_pages_stay_in_the_package() {
    let list = fs::read_to_string(root().join("deploy/manual.txt")).unwrap();
    let paths = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let packaged: Vec<PathBuf> = paths.map(|path| root().join(path).canonicalize().expect(path)).collect();
    let dead = dead_links(&packaged);
    assert!(dead.is_empty(), "dead links in the package, whose files deploy/manual.txt lists:\n{dead}");
}
