//! Writes the `[[check]]` tables, and which of them each virtual router tracks.

use super::Doc;
use haclusterd_proto::member::{MAX_CHECK_NAME, MAX_CHECKS};
use keepalived_conf::model::{Instance, Model, Track, TrackKind, Tracker, Watch};
use keepalived_conf::{At, Kind};
use std::collections::BTreeMap;
use std::time::Duration;

/// The name of each check in the haclusterd.toml, by its kind and its name in the keepalived.conf; and whether
/// the checks have the weights of their first tracks.
pub(crate) struct Names(BTreeMap<(u8, String), String>, bool);

impl Names {
    /// The name of the tracked check. `None`: it is left out.
    pub(crate) fn of(&self, track: &Track) -> Option<&String> {
        self.0.get(&key(track.kind, &track.name))
    }

    /// The value of the key `track`.
    pub(crate) fn list(&self, tracks: &[Track]) -> Vec<toml::Value> {
        let named = tracks.iter().filter_map(|track| Some((track, self.of(track)?)));
        let one = |(track, name): (&Track, &String)| match track.weight {
            None if !track.reverse => toml::Value::from(name.clone()),
            weight => {
                let mut table = toml::Table::new();
                table.insert("check".into(), name.clone().into());
                weight.map(|weight| table.insert("weight".into(), i64::from(weight).into()));
                (track.reverse || self.1).then(|| table.insert("reverse".into(), track.reverse.into()));
                table.into()
            }
        };
        named.map(one).collect()
    }
}

fn key(kind: TrackKind, name: &str) -> (u8, String) {
    (kind as u8, name.to_owned())
}

impl Doc<'_> {
    /// What an instance and its sync group track. In a group, weights count as 0, unless it has `sync_group_tracking_weight`.
    pub(crate) fn tracks(&mut self, model: &Model, instance: &Instance) -> Vec<Track> {
        let group = model.groups.iter().find(|group| group.has(&instance.name));
        let mut tracks = instance.tracks.clone();
        if group.is_some_and(|group| !group.keeps_weights) {
            for track in &mut tracks {
                let weight = track.weight.or_else(|| tracker(model, track).and_then(|known| known.weight));
                if weight.is_some_and(|weight| weight != 0) {
                    let what = format!(
                        "{}: the weight of {} is treated as 0 in a sync group",
                        instance.name, track.name
                    );
                    self.add(Kind::Invalid, &track.at, what, "as in keepalived");
                }
                track.weight = Some(0);
            }
        }
        for track in group.iter().flat_map(|group| &group.tracks) {
            if !tracks.iter().any(|own| is_same_check(own, track)) {
                tracks.push(track.clone());
            }
        }
        // A virtual router always watches its own interface.
        tracks.retain(|track| {
            track.kind != TrackKind::Interface
                || track.weight.is_some()
                || instance.ignores_link
                || Some(&track.name) != instance.interface.as_ref()
        });
        tracks
    }

    /// Writes a check for everything that is tracked. `with_weights`: each check gets the first weight that `tracked` gives
    /// it, so that VIPs of a cluster need no key `checks` if they all agree.
    pub(crate) fn checks<'t>(
        &mut self,
        model: &Model,
        tracked: impl Iterator<Item = &'t Track>,
        with_weights: bool,
    ) -> Names {
        let mut wanted: Vec<&Track> = Vec::new();
        for track in tracked {
            if !wanted.iter().any(|other| is_same_check(other, track)) {
                wanted.push(track);
            }
        }
        for tracker in &model.trackers {
            if !wanted.iter().any(|track| track.name == tracker.name && is_kind(&tracker.watch, track.kind)) {
                let what = format!("{} is left out, because nothing tracks it", tracker.name);
                self.add(Kind::Note, &tracker.at, what, "keepalived does not run it either");
            }
        }
        let mut names = BTreeMap::new();
        // A check may have the name of an instance.
        let of_instances = std::mem::take(&mut self.names);
        for (count, track) in wanted.into_iter().enumerate() {
            if count == MAX_CHECKS {
                let what = format!("{} and further checks are left out", track.name);
                let remedy = format!("combine several in one script; the maximum is {MAX_CHECKS}");
                self.add(Kind::Missing, &track.at, what, remedy);
                break;
            }
            let legal = |c: char| c.is_ascii_alphanumeric() || "-_. ".contains(c);
            let at = tracker(model, track).map_or(&track.at, |tracker| &tracker.at).clone();
            let name = self.name(&at, &track.name, MAX_CHECK_NAME, legal);
            match tracker(model, track) {
                Some(tracker) => self.check(tracker, &name, with_weights.then_some(track)),
                None => {
                    self.table("[[check]]", &[]);
                    self.key("kind", "interface");
                    self.key("name", name.clone());
                    self.key("interface", track.name.clone());
                    if let Some(weight) = track.weight.filter(|_| with_weights) {
                        self.key("weight", i64::from(weight));
                        self.reverse(track.reverse);
                    }
                }
            }
            names.insert(key(track.kind, &track.name), name);
        }
        self.names = of_instances;
        Names(names, with_weights)
    }

    /// Writes one check. The weight in `track` replaces its own.
    fn check(&mut self, tracker: &Tracker, name: &str, track: Option<&Track>) {
        self.table("[[check]]", &tracker.comments);
        self.key("name", name.to_owned());
        match &tracker.watch {
            Watch::Script { .. } => self.script(tracker),
            Watch::Process { words, full_command, quorum, quorum_max } => {
                self.key("kind", "process");
                match full_command {
                    true => self.key("command", words.clone()),
                    false => self.key("program", words[0].chars().take(15).collect::<String>()),
                }
                self.process_delays(tracker);
                self.key("quorum", i64::from(*quorum));
                if let Some(max) = quorum_max {
                    self.key("quorum_max", i64::from(*max));
                }
            }
            Watch::File { path } => {
                self.key("kind", "file");
                self.key("path", path.clone());
            }
        }
        let own = track.and_then(|track| track.weight);
        self.weight(tracker, own.or(tracker.weight).unwrap_or(tracker.watch.default_weight()));
        self.reverse(
            track.map_or(tracker.reverse, |track| track.reverse || own.is_none() && tracker.reverse),
        );
    }

    /// Writes the delays as numbers of results. The first one comes at once, and the others in steps of the interval.
    fn process_delays(&mut self, tracker: &Tracker) {
        let longest = tracker.fork_delay.max(tracker.terminate_delay);
        if longest.is_zero() {
            return;
        }
        let interval = (longest.as_millis().div_ceil(99)).max(200);
        self.time("interval", Duration::from_millis(u64::try_from(interval).unwrap_or(u64::MAX)));
        self.time("timeout", Duration::from_secs(1));
        for (key, delay) in [("rise", tracker.fork_delay), ("fall", tracker.terminate_delay)] {
            self.key(key, i64::try_from(1 + delay.as_millis().div_ceil(interval)).unwrap_or(1));
        }
    }

    fn script(&mut self, tracker: &Tracker) {
        let Watch::Script { command, tcp, interval, timeout, rise, fall, .. } = &tracker.watch else {
            return;
        };
        if let Some(socket) = tcp {
            self.key("kind", "tcp");
            self.key("address", socket.to_string());
        } else {
            self.key("kind", "script");
            let words = self.command(command);
            self.key("command", words);
            self.key("user", command.user.clone().unwrap_or_default());
        }
        let interval = self.limited(&tracker.at, "interval", *interval);
        self.time("interval", interval);
        if let Some(timeout) = timeout {
            let timeout = self.limited(&tracker.at, "timeout", *timeout);
            self.time("timeout", timeout);
        }
        for (key, count) in [("rise", *rise), ("fall", *fall)] {
            if count > 100 {
                let what = format!("{key} becomes 100, the maximum");
                self.add(Kind::Differs, &tracker.at, what, "write 1 to 100");
            }
            self.key(key, i64::from(count.min(100)));
        }
        if names_nginx(&command.words) {
            let what = format!("{} checks nginx", tracker.name);
            let remedy = "haclusterd's own check of nginx notices more failures, and sooner; see docs/reference/checks.md";
            self.add(Kind::Note, &tracker.at, what, remedy);
        }
    }

    /// The time, rounded and limited to what haclusterd accepts. A change is reported.
    pub(crate) fn limited(&mut self, at: &At, key: &str, configured: Duration) -> Duration {
        let millis = Duration::from_millis(u64::try_from(configured.as_millis()).unwrap_or(u64::MAX));
        let limited = millis.clamp(Duration::from_millis(10), Duration::from_secs(600));
        if limited != configured {
            let what = format!("{key} becomes {} s", limited.as_secs_f64());
            self.add(Kind::Differs, at, what, "write 0.01 to 600, in steps of 0.001");
        }
        limited
    }

    fn weight(&mut self, tracker: &Tracker, weight: i32) {
        let max = match tracker.watch {
            Watch::File { .. } => i32::from(i16::MAX),
            Watch::Process { .. } => 254,
            Watch::Script { .. } => 253,
        };
        let limited = weight.clamp(-max, max);
        if limited != weight {
            let what = format!("the weight {weight} becomes {limited}");
            self.add(Kind::Differs, &tracker.at, what, format!("write -{max} to {max}"));
        }
        self.key("weight", i64::from(limited));
    }

    fn reverse(&mut self, reverse: bool) {
        if reverse {
            self.key("reverse", true);
        }
    }
}

/// The weight of a tracked check: the one in the `track_…` block, its own, or keepalived's default.
pub(crate) fn weight(model: &Model, track: &Track) -> i32 {
    let known = tracker(model, track);
    let default = known.map_or(0, |known| known.watch.default_weight());
    track.weight.or_else(|| known?.weight).unwrap_or(default)
}

/// The weight of a tracked check, and whether it is reversed.
pub(crate) fn effect(model: &Model, track: &Track) -> (i32, bool) {
    let inherits_reverse = track.weight.is_none() && tracker(model, track).is_some_and(|known| known.reverse);
    (weight(model, track), track.reverse || inherits_reverse)
}

pub(crate) fn is_same_check(one: &Track, other: &Track) -> bool {
    one.kind == other.kind && one.name == other.name
}

/// What the line of a `track_…` block refers to. `None`: an interface.
fn tracker<'m>(model: &'m Model, track: &Track) -> Option<&'m Tracker> {
    model.trackers.iter().find(|tracker| tracker.name == track.name && is_kind(&tracker.watch, track.kind))
}

fn is_kind(watch: &Watch, kind: TrackKind) -> bool {
    matches!(
        (watch, kind),
        (Watch::Script { .. }, TrackKind::Script)
            | (Watch::Process { .. }, TrackKind::Process)
            | (Watch::File { .. }, TrackKind::File)
    )
}

/// Whether a command is about nginx itself. A directory with that name, as in `/etc/nginx/maintenance`, says nothing.
fn names_nginx(command: &[String]) -> bool {
    // Of a script, a status page and a process ID. Any other file among the arguments may be a flag.
    const ENDS: [&str; 3] = [".sh", "status", ".pid"];

    let mut words = command.iter().flat_map(|word| word.split_whitespace()).enumerate();
    words.any(|(at, word)| match word.rsplit_once('/') {
        Some((dir, "nginx")) => dir.ends_with("bin"),
        Some((_, file)) => file.contains("nginx") && (at == 0 || ENDS.iter().any(|end| file.ends_with(end))),
        None => word.contains("nginx"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_with_nginx_in_it_is_no_check_of_nginx() {
        let names = |line: &str| names_nginx(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        for line in [
            "/usr/bin/killall -0 nginx",
            "/etc/keepalived/check_nginx.sh",
            "/bin/bash /etc/check_nginx.sh",
            "curl -f http://localhost/nginx_status",
            "pgrep -F /run/nginx.pid",
        ] {
            assert!(names(line), "{line}");
        }
        for line in [
            "test ! -f /etc/nginx/maintenance",
            "test ! -f /run/nginx-maintenance",
            "/opt/nginx/check_redis.sh",
            "test -d /etc/nginx",
        ] {
            assert!(!names(line), "{line}");
        }
    }
}
