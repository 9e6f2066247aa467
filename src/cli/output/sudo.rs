//! Lets a line that is pasted on another host get the rights of root.

/// The shell replaces this by `sudo`, except for root, whose host may lack that program.
const UNLESS_ROOT: &str = "$([ $(id -u) = 0 ] || echo sudo) ";

/// The words to put before each command that follows `echo TOKEN |`. A `sudo` before the line would only reach the `echo`.
///
/// The line cannot be one `sh -c`: scripts find it by its `echo`, and all users could see the token in the process list.
pub(in crate::cli) fn prefix() -> &'static str {
    // The other host is probably set up like this one.
    if std::env::var_os("SUDO_USER").is_some() {
        "sudo "
    } else if rustix::process::geteuid().is_root() {
        UNLESS_ROOT
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn only_other_users_than_root_call_sudo() {
        for (user, typed, expected) in
            [(0, "", "token\n"), (1000, "", "as root: token\n"), (1000, "sudo", "as root: token\n")]
        {
            let script = format!(
                "id() {{ echo {user}; }}; sudo() {{ rights='as root: '; \"$@\"; }}
                 join() {{ echo \"$rights$(cat)\"; }}
                 {typed} echo token | {UNLESS_ROOT}join"
            );
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
        }
    }
}
