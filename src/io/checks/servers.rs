//! Recognizes the scripts that only ask whether a known server runs. For a VIP without ports, their failure shows an outage,
//! even if they have a weight.

use super::nginx::{master, processes};

/// The programs whose absence shows that the service is down.
pub(super) const SERVERS: [&str; 6] = ["nginx", "openresty", "angie", "haproxy", "apache2", "httpd"];

/// This can block.
pub(super) fn runs(server: &str) -> bool {
    // The processes of OpenResty may be named nginx.
    if master::PROGRAMS.contains(&server) {
        return processes::runs_here(&master::PROGRAMS);
    }
    processes::runs_here(&[server])
}

/// The known server, if the command only asks whether that runs.
pub(super) fn named_server(command: &[&str]) -> Option<&'static str> {
    let (program, arguments) = command.split_first()?;
    let operands: Vec<&str> = arguments.iter().copied().filter(|word| !word.starts_with('-')).collect();

    let name = match (file_name(program), &operands[..]) {
        ("sh" | "bash" | "dash", [line]) if arguments.contains(&"-c") => {
            return named_server(&Vec::from_iter(line.split_whitespace()));
        }
        ("killall", [name]) if arguments.contains(&"-0") => name,
        ("pidof" | "pgrep", [name]) => name,
        ("systemctl", ["is-active", unit]) => unit.trim_end_matches(".service"),
        _ => return None,
    };
    SERVERS.into_iter().find(|server| *server == file_name(name))
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_question_names_a_server() {
        for (command, server) in [
            ("/usr/bin/killall,-0,haproxy", Some("haproxy")),
            ("/bin/pidof,/usr/sbin/nginx", Some("nginx")),
            ("/usr/bin/pgrep,-x,httpd", Some("httpd")),
            ("/bin/systemctl,is-active,--quiet,apache2.service", Some("apache2")),
            ("/bin/sh,-c,pidof haproxy", Some("haproxy")),
            ("/bin/sh,-c,pidof haproxy && test -e /run/ready", None),
            ("/usr/bin/killall,-HUP,haproxy", None),
            ("/usr/bin/pgrep,haproxy_exporter", None),
            ("/usr/bin/pgrep,-u,nginx,php-fpm", None),
            ("/bin/systemctl,is-enabled,nginx", None),
            ("/etc/keepalived/check,nginx", None),
        ] {
            assert_eq!(named_server(&Vec::from_iter(command.split(','))), server, "{command}");
        }
    }
}
