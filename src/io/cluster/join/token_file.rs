//! Reads a join token.

use crate::config;
use haclusterd_proto::token::{Token, TokenError};
use std::io::Read;
use std::path::Path;

const TOKEN_VARIABLE: &str = "HACLUSTERD_TOKEN";
const WHERE_FROM: &str = "`haclusterd token create` on a member prints the whole command with a token";
/// Maximum number of bytes read from a token file. A token has 41 characters.
const MAX_TOKEN_FILE: u64 = 4096;

/// Reads the token from a file, from standard input for `-`, or otherwise from the environment.
///
/// # Errors
/// If there is no token, with the remedy.
pub(crate) fn read(file: Option<&str>) -> Result<Token, String> {
    let text = match file {
        Some("-") => read_from("standard input", std::io::stdin())?,
        Some(path) => {
            let opened = std::fs::File::open(Path::new(path)).map_err(|error| format!("{path}: {error}"))?;
            read_from(path, opened)?
        }
        None => std::env::var(TOKEN_VARIABLE).map_err(|_| {
            format!(
                "no join token: {WHERE_FROM}; pass it with --token-file FILE (- for standard input), or in {TOKEN_VARIABLE}"
            )
        })?,
    };
    token_in(&text).map_err(|error| format!("invalid join token: {error}; {WHERE_FROM}"))
}

/// Finds the token in a text, which may also have quotes, spaces and line breaks, or be the whole output of `token create`.
pub(crate) fn token_in(text: &str) -> Result<Token, TokenError> {
    let text = text.to_ascii_lowercase();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    let found = words.filter_map(|word| Some((word.parse::<Token>().ok()?, word)));
    let mut found: Vec<(Token, &str)> = found.collect();
    found.dedup_by_key(|(_, word)| *word);
    match found.pop() {
        Some((token, _)) if found.is_empty() => Ok(token),
        _ => text.replace(|c: char| c.is_whitespace() || c == '"', "").parse(),
    }
}

fn read_from(name: &str, source: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    source.take(MAX_TOKEN_FILE).read_to_end(&mut bytes).map_err(|error| format!("{name}: {error}"))?;
    config::decode(bytes).map_err(|_| format!("{name} is not UTF-8; save the join token as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "hacl1.aaaaaaaa.aaaaaaaaaaaaaaaaaaaaaaaaaa";

    #[test]
    fn token_is_found_in_files_as_people_save_them() {
        let wide: Vec<u8> =
            format!("\u{feff}{TOKEN}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            format!("\u{feff}{TOKEN}\r\n"),
            format!("\"{TOKEN}\"\n\n"),
            TOKEN.to_uppercase(),
            format!("{} {}\n  {}\n", &TOKEN[..6], &TOKEN[6..20], &TOKEN[20..]),
            format!(
                "Run this on the new node:\n\necho {TOKEN} | haclusterd join 10.0.0.11:7946 --token-file -\n"
            ),
        ];
        assert!(read_from("file", wide.as_slice()).unwrap_err().contains("is not UTF-8"));
        for bytes in texts.into_iter().map(String::into_bytes) {
            let text = read_from("file", bytes.as_slice()).unwrap();
            assert_eq!(token_in(&text).unwrap().to_string(), TOKEN, "{text:?}");
        }
    }

    #[test]
    fn two_tokens_or_a_part_of_one_are_refused() {
        assert!(token_in(&format!("{TOKEN}\n{}\n", TOKEN.replacen("aaaa", "bbbb", 1))).is_err());
        assert!(token_in(&TOKEN[..30]).is_err());
    }
}
