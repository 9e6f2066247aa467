//! Draws the steps of a story.

use crate::admin::{self, Place};
use crate::guarantees::{self, Step};
use crate::machine::{CERTBOT, Machine, NGINX, Node, PAGES, PATHS};
use crate::world::{Command, Fault, Fuse, World};
use fastrand::Rng;
use haclusterd_files::scope::Scope;
use haclusterd_files::tree::TOP;
use haclusterd_proto::files::PushReport;
use std::collections::BTreeSet;

const STEPS: usize = 40;
const SITES: [&str; 6] =
    ["sites/shop", "sites/blog", "sites/api", "sites/team/wiki", "sites/team/chat", "more/mail"];

pub struct Story {
    rng: Rng,
    world: World,
    /// Makes each written text unique, and each certificate later than all before it.
    serial: u32,
    /// The last output of a command that has failed, and its host.
    message: Option<(usize, String)>,
    /// The next command loses a host late, when that may have the new version already.
    loses_a_host: bool,
    pub log: Vec<String>,
    /// Those of [`guarantees::SITUATIONS`] that it has had.
    pub seen: BTreeSet<&'static str>,
}

impl Story {
    pub fn new(seed: u64) -> Story {
        let mut rng = Rng::with_seed(seed);
        let scopes = (0..rng.usize(3..=4)).map(|_| Scope {
            paths: PATHS.map(Into::into).into(),
            ignore: Vec::from_iter(rng.bool().then(|| "bans".parse().unwrap())),
        });
        let world = World::new(scopes.collect(), seed % 3 == 2);
        Story {
            rng,
            world,
            serial: 0,
            message: None,
            loses_a_host: false,
            log: Vec::new(),
            seen: BTreeSet::new(),
        }
    }

    pub fn tell(&mut self) {
        self.world.all().for_each(|at| self.world.start(at, true));
        self.write(0, CERTBOT, "live/shop", "certificate");
        self.write(0, NGINX, "sites/shop.conf", "tls");
        self.write(0, PAGES, "index", "page");
        for site in &SITES[1..self.rng.usize(1..=4)] {
            self.write(0, NGINX, &format!("{site}.conf"), "ok");
        }
        self.world.change(0).reload();
        if self.rng.u8(..10) > 0 {
            self.command(0, "push --overwrite");
        }

        for _ in 0..STEPS {
            self.step();
            guarantees::ok_means_equal(&self.world, &mut self.seen);
        }
        self.repair();
    }

    fn step(&mut self) {
        let at = self.rng.usize(self.world.all());
        match self.rng.u8(..100) {
            0..14 => self.edit(at),
            14..18 => {
                let other = self.rng.usize(self.world.all());
                self.write(at, NGINX, "sites/shop.conf", &format!("502-on-h{other}"));
                self.loses_a_host = self.rng.bool();
                self.command(at, "push");
            }
            18..32 => {
                self.edit(at);
                self.command(at, "push");
            }
            32..44 => self.any_command(at),
            44..52 => self.renew(),
            52..68 => self.follow_advice(),
            68..82 => self.let_time_pass(),
            82..87 => {
                self.log.push(format!("h{at} reloads nginx"));
                self.world.change(at).reload();
            }
            _ => self.change_hosts(at),
        }
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.rng.usize(..all.len())].clone()
    }

    fn write(&mut self, at: usize, root: &str, name: &str, kind: &str) {
        self.serial += 1;
        let (text, mode) = (format!("{kind} {}", self.serial), self.pick(&[0o644, 0o644, 0o600]));
        self.log.push(format!("h{at} writes {root}/{name}: {text}"));
        let mut machine = self.world.change(at);
        machine.files.put(root, name, Node::new(Some(&text), mode));
        machine.is_touched = true;
    }

    fn edit(&mut self, at: usize) {
        let (site, other) = (format!("{}.conf", self.pick(&SITES)), self.rng.usize(self.world.all()));
        match self.rng.u8(..20) {
            0..8 => self.write(at, NGINX, &site, "ok"),
            8..12 => {
                let kind = self
                    .pick(&["typo", "502", "tls", &format!("502-on-h{other}"), &format!("typo-on-h{other}")])
                    .to_owned();
                self.write(at, NGINX, &site, &kind);
            }
            12..15 => {
                let files = [
                    (PAGES, "index"),
                    (PAGES, "shop"),
                    (PAGES, "shop/logo"),
                    (NGINX, "bans"),
                    (NGINX, "more/.mail.conf.swp"),
                    (CERTBOT, "renewal/shop.conf"),
                    (CERTBOT, "accounts/staging/key"),
                ];
                let (root, name) = self.pick(&files);
                self.write(at, root, name, "text");
            }
            15..19 => {
                let all = [
                    (NGINX, &*site),
                    (NGINX, &site),
                    (NGINX, &site),
                    (NGINX, "sites"),
                    (NGINX, "sites/team"),
                    (NGINX, "more"),
                    (PAGES, "shop"),
                    (CERTBOT, "live"),
                    (CERTBOT, "renewal"),
                    (CERTBOT, TOP),
                    (PAGES, TOP),
                ];
                let (root, name) = self.pick(&all);
                self.log.push(format!("h{at} deletes {root}/{name}"));
                self.world.change(at).files.remove(root, name);
                self.world.change(at).is_touched = true;
            }
            _ => {
                self.write(at, NGINX, &site, "ok");
                self.log.push(format!("all other hosts get the same file, and h{at} reloads nginx"));
                let node = self.world.get(at).files.get(NGINX, &site).unwrap().clone();
                for other in self.world.all() {
                    self.world.change(other).files.put(NGINX, &site, node.clone());
                    self.world.change(other).is_touched = true;
                }
                self.world.change(at).reload();
            }
        }
    }

    /// certbot's timer runs on the owner.
    fn renew(&mut self) {
        let at = self.world.owner;
        self.write(at, CERTBOT, "renewal/shop.conf", "text");
        if self.rng.u8(..4) > 0 {
            let site = self.pick(&["live/shop", "live/shop", "live/blog"]);
            self.write(at, CERTBOT, site, "certificate");
        }
        self.command(at, "push /etc/letsencrypt");
    }

    fn any_command(&mut self, at: usize) {
        let (path, number) = (self.pick(&PATHS), self.rng.u8(1..5));
        let edits = self.world.edits(at);
        let file = edits.first().map_or(path.into(), |(root, name)| format!("{root}/{name}"));
        let commands = [
            "push".into(),
            format!("push {path}"),
            "undo".into(),
            "undo".into(),
            format!("undo {path}"),
            format!("undo --to {number} {path}"),
            "restore".into(),
            format!("restore {file}"),
        ];
        let mut words = self.pick(&commands);
        for (option, percent) in [(" --overwrite", 20), (" --force", 15), (" --dry-run", 5)] {
            if self.rng.u8(..100) < percent {
                words += option;
            }
        }
        self.command(at, &words);
    }

    fn command(&mut self, at: usize, words: &str) {
        self.run(at, &admin::parse(&format!("haclusterd files {words}")).unwrap(), false);
    }

    fn run(&mut self, at: usize, command: &Command, is_advised: bool) {
        if !self.world.get(at).is_running {
            return;
        }

        self.log.push(format!("h{at}# haclusterd {}", admin::words(command)));
        let before = self.begin(30);
        let report = self.world.run(at, command);
        let printed = admin::printed(&report);
        self.log.extend(printed.lines().map(|line| format!("    {line}")));
        self.message = (!is_ok(&report) && self.world.get(at).is_running).then_some((at, printed));
        self.end(&before, Some((at, command, &report)), is_advised);
    }

    fn let_time_pass(&mut self) {
        let seconds = self.pick(&[5, 5, 60, 600, 600]);
        self.log.push(format!("{seconds} s pass"));
        self.world.now_ms += 1000 * seconds;
        let mut hosts = Vec::from_iter(self.world.all());
        self.rng.shuffle(&mut hosts);
        for at in hosts {
            let before = self.begin(10);
            self.world.round(at);
            self.end(&before, None, false);
        }
    }

    /// Returns the world before a step of the daemons. `percent`: the chance of a fault in it.
    fn begin(&mut self, percent: u8) -> World {
        self.world.failures.take();
        self.world.struck.take();
        self.world.all().for_each(|at| self.world.change(at).events.clear());
        let before = self.world.clone();
        if std::mem::take(&mut self.loses_a_host) {
            self.world.fuse.set(Some(Fuse {
                host: self.rng.usize(..2),
                steps: self.rng.u32(10..25),
                fault: Fault::IsCutOff,
            }));
        } else if self.rng.u8(..100) < percent {
            let (host, steps) = (self.rng.usize(self.world.all()), self.rng.u32(..45));
            let fault =
                self.pick(&[Fault::DaemonDies, Fault::DaemonDies, Fault::PowerFails, Fault::IsCutOff]);
            self.world.fuse.set(Some(Fuse { host, steps, fault }));
        }
        before
    }

    /// Starts a daemon that has died, which may die again, and checks the guarantees.
    fn end(&mut self, before: &World, command: Option<(usize, &Command, &PushReport)>, is_advised: bool) {
        self.world.fuse.take();
        let struck = self.world.struck.get();
        if let Some(fuse @ Fuse { host, fault, .. }) = struck {
            self.log.push(format!("    meanwhile on h{host}: {fault:?}"));
            if fault != Fault::IsCutOff {
                self.world.fuse.set(Some(Fuse {
                    steps: self.rng.u32(..20),
                    fault: Fault::DaemonDies,
                    ..fuse
                }));
                self.world.start(host, fault == Fault::PowerFails);
                self.world.fuse.take();
                if !self.world.get(host).is_running {
                    self.world.start(host, fault == Fault::PowerFails);
                }
            }
        }

        for at in self.world.all() {
            self.log.extend(self.world.get(at).events.iter().map(|event| format!("        h{at}: {event}")));
        }
        Step { before, after: &self.world, command, is_advised, struck }.check(&mut self.seen);
    }

    /// The admin reads the last message, or else `status`.
    fn follow_advice(&mut self) {
        let mut message = self.message.take().filter(|(at, text)| admin::advice(text, *at).is_some());
        if message.is_none() {
            self.log.push("all hosts come to rest".into());
            let problems = self.world.rest();
            let (at, problem) = if problems.is_empty() { return } else { self.pick(&problems) };
            message = Some((at, admin::shown(&problem)));
        }

        let (at, text) = message.unwrap();
        self.log.push(format!("the admin reads: {}", text.replace('\n', " / ")));
        let (place, command) = admin::advice(&text, at).expect("a problem has no remedy");
        if let Some(at) = self.choose(place) {
            self.run(at, &command, true);
            // The advice of that command is for this very moment too.
            if let Some((at, text)) = self.message.take()
                && let Some((place, command)) = admin::advice(&text, at)
                && let Some(at) = self.choose(place)
            {
                self.run(at, &command, true);
            }
        }
    }

    /// An admin takes any host for the right one, unless `files diff` shows unfinished edits there.
    fn choose(&mut self, place: Place) -> Option<usize> {
        let Place::Host(at) = place else {
            let is_finished =
                |at: &usize| self.world.versions(*at).is_empty() || self.world.edits(*at).is_empty();
            return self.rng.choice(Vec::from_iter(self.world.all().filter(is_finished)));
        };
        Some(at)
    }

    fn change_hosts(&mut self, at: usize) {
        self.message = None;
        let what = self.pick(&[
            "is off",
            "boots",
            "boots",
            "is cut off",
            "all are back",
            "all are back",
            "all are back",
            "owns the VIP",
            "is new",
            "is reset",
            "is archived",
            "is restored from its archive",
        ]);
        self.log.push(format!("h{at} {what}"));
        let fresh = Machine::new(format!("h{at}"), self.world.get(at).scope.clone());
        match what {
            "is off" => self.world.change(at).is_running = false,
            "boots" => self.world.start(at, true),
            "is cut off" => self.world.change(at).side = 1,
            "all are back" => self.bring_all_back(),
            "owns the VIP" => self.world.owner = at,
            "is archived" => {
                let stored = self.world.get(at).stored.clone();
                self.world.change(at).archive = stored;
            }
            "is reset" => {
                self.world.change(at).stored.clear();
                self.world.start(at, false);
            }
            _ => {
                let archive =
                    if what == "is new" { Default::default() } else { self.world.get(at).archive.clone() };
                *self.world.change(at) = Machine { stored: archive.clone(), archive, ..fresh };
                self.world.start(at, true);
            }
        }

        // The VIP goes to a host that runs, and that has sites.
        let serves = |at: &usize| {
            self.world.get(*at).is_running
                && self.world.get(*at).loaded.as_ref().is_some_and(|it| !it.is_empty())
        };
        if let Some(next) = [self.world.owner].into_iter().chain(self.world.all()).find(serves) {
            self.world.owner = next;
        }
    }

    fn bring_all_back(&mut self) {
        for at in self.world.all() {
            self.world.change(at).side = 0;
            if !self.world.get(at).is_running {
                self.world.start(at, true);
            }
        }
    }

    /// Each remedy must work. So an admin who follows them, and adds `--force` where a command asks for it, gets `OK`.
    fn repair(&mut self) {
        self.log.push("all are back, and the admin repairs them".into());
        self.bring_all_back();
        for _ in 0..12 {
            self.world.now_ms += 60_000;
            let problems = self.world.rest();
            let (at, problem) = if problems.is_empty() { return } else { self.pick(&problems) };
            let mut next = Some((at, admin::shown(&problem)));

            for _ in 0..3 {
                let Some((at, text)) = next.take() else { break };
                let Some((place, command)) = admin::advice(&text, at) else { break };
                let at = if let Place::Host(at) = place { at } else { self.rng.usize(self.world.all()) };
                let report = self.world.run(at, &admin::forced(&command));
                let printed = admin::printed(&report);
                self.log.push(format!(
                    "the admin reads: {text}\nh{at}# haclusterd {} --force\n{printed}",
                    admin::words(&command)
                ));
                // A version that fails on this host needs an edit, which no message can dictate.
                let sends_version = match &command {
                    Command::Restore(options) => options.files.is_empty(),
                    Command::Push(options) => options.overwrite,
                };
                if sends_version && printed.contains("nginx refuses") {
                    return;
                }
                next = (!is_ok(&report)).then_some((at, printed));
            }
        }

        let problems = self.world.rest();
        assert!(problems.is_empty(), "the remedies do not end {problems:#?}");
    }
}

pub fn is_ok(report: &PushReport) -> bool {
    report.result.as_ref().unwrap().ok
}
