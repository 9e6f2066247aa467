//! Names the build that wrote a journal whose version does not.

/// Up to a03b87d, all builds had the version 0.1.0. Only the schema tells them apart.
pub(crate) fn build_by_schema(version: String, schema: u32) -> String {
    match (version.as_str(), schema) {
        ("0.1.0", 1) => "0.1.0+7d0ca8e".into(),
        ("0.1.0", 2..=6) => "0.1.0 (a commit between 7d0ca8e and a03b87d)".into(),
        ("0.1.0", 7) => "0.1.0+a03b87d".into(),
        _ => version,
    }
}
