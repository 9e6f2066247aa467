//! Lets a line that is pasted on another host get the rights of root.

/// The words to put before each command that follows `echo TOKEN |`. A `sudo` before the line would only reach the `echo`.
///
/// The line cannot be one `sh -c`: scripts find it by its `echo`, and all users could see the token in the process list.
pub(in crate::cli) fn prefix() -> &'static str {
    // The other host is probably set up like this one.
    if std::env::var_os("SUDO_USER").is_some() { "sudo " } else { "" }
}
