//! Lets only one host renew certificates, and makes it push them.

use super::cannot;
use crate::config::files::CERTBOT_PATH;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// certbot runs this program, below its directory, after each renewal.
pub(super) const HOOK: &str = "renewal-hooks/deploy/haclusterd";
/// The units that renew: on Debian, in the Red Hat family, and from a snap. deploy/debian/postrm names them too.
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

    let drop_in = format!(
        "# Written by `haclusterd files trust`.\n\
         [Service]\n\
         # Only the owner of the first VIP can answer the challenges.\n\
         ExecCondition={quoted} files may-renew\n\
         # certbot must still run if haclusterd was rolled back (2) or removed (203).\n\
         SuccessExitStatus=2 203\n\
         # Sends what certbot has changed after its hook, or what the hook could not send.\n\
         ExecStartPost=-{quoted} files push {CERTBOT_PATH}\n"
    );
    drop_ins().try_for_each(|path| write(&path, &drop_in, 0o644))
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
