//! A green pull request must mean the same as a green `.ci/run`.

use std::fs;
use std::path::Path;

/// Returns the rest of each line that begins with `prefix`, after its indentation.
fn lines_after(prefix: &str, file: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
    text.lines().filter_map(|line| line.trim().strip_prefix(prefix)).map(str::to_owned).collect()
}

#[test]
fn workflow_has_a_job_for_each_target_of_ci_run() {
    let stages = lines_after("make ", ".ci/run");
    let targets: Vec<_> =
        stages.iter().flat_map(|stage| stage.split(' ')).filter(|word| !word.starts_with('-')).collect();
    assert_eq!(targets[..2], ["lint", "test"]);
    assert_eq!(lines_after("- make ", ".github/workflows/test.yml"), targets);
}
