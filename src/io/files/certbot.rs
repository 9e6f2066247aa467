//! Lets only one host renew certificates, and makes it push them.

use super::cannot;
use crate::config::files::CERTBOT_PATH;
use haclusterd_files::scope::HOOK;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The units that renew: on Debian, in the Red Hat family, and from a snap. The packages' scripts name them too.
const UNITS: [&str; 3] = ["certbot", "certbot-renew", "snap.certbot.renew"];

fn drop_ins() -> impl Iterator<Item = PathBuf> {
    UNITS.iter().map(|unit| format!("/etc/systemd/system/{unit}.service.d/haclusterd.conf").into())
}

/// Writes the hook, and the drop-ins for systemd. `program`: the path of haclusterd.
///
/// Each drop-in skips the renewal if another trusted host owns the first VIP. It also pushes after each run, in case the hook has failed.
pub(crate) fn install(program: &Path) -> Result<(), String> {
    let quoted = shlex::try_quote(program.to_str().unwrap_or_default()).map_err(cannot("name", program))?;
    let hook = format!(
        "#!/bin/sh\n# Written by `haclusterd files trust`.\nexec {quoted} files push {CERTBOT_PATH}\n"
    );
    write(&Path::new(CERTBOT_PATH).join(HOOK), &hook, 0o755)?;

    drop_ins().try_for_each(|path| write(&path, &drop_in(&quoted), 0o644))
}

/// systemd skips a unit if its condition exits with 1 to 254, and fails it after 255 or a signal. The prefix `-` would ignore 1 too,
/// and `SuccessExitStatus` would also hide certbot's own errors. So a shell decides. systemd leaves `$0` and `$?` within a word alone.
fn drop_in(program: &str) -> String {
    format!(
        "# Written by `haclusterd files trust`.\n\
         [Service]\n\
         # Only the owner of the first VIP can answer the challenges. certbot still runs if haclusterd is missing or fails.\n\
         ExecCondition=/bin/sh -c '\"$0\" files may-renew; test $? != 1' {program}\n\
         # Sends what certbot has changed after its hook, or what the hook could not send.\n\
         ExecStartPost=-{program} files push {CERTBOT_PATH}\n"
    )
}

/// Removes what [`install`] has written. Returns true if there was anything.
pub(crate) fn remove() -> bool {
    let all = drop_ins().chain([Path::new(CERTBOT_PATH).join(HOOK)]);
    all.filter(|path| fs::remove_file(path).is_ok()).count() > 0
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    let dir = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o755).create(dir).map_err(cannot("create", dir))?;
    fs::write(path, text)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .map_err(cannot("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn certbot_is_only_skipped_after_exit_code_1() {
        let dir = tempfile::tempdir().unwrap();
        let condition_with = |program: &str| {
            let text = drop_in(program);
            assert!(!text.contains("SuccessExitStatus"));
            let command = text.lines().find_map(|line| line.strip_prefix("ExecCondition=")).unwrap();
            Command::new("sh").args(["-c", command]).current_dir(&dir).output().unwrap().status.code()
        };

        assert_eq!(condition_with("/nowhere/haclusterd"), Some(0));
        for (script, code) in
            [("exit 0", 0), ("exit 1", 1), ("exit 2", 0), ("exit 255", 0), ("kill -9 $$", 0)]
        {
            // `sh files may-renew` runs this script.
            fs::write(dir.path().join("files"), script).unwrap();
            assert_eq!(condition_with("/bin/sh"), Some(code), "{script}");
        }
    }
}
