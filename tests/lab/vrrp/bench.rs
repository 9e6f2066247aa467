//! Compares the virtual routers of haclusterd and keepalived: `make lab NAME=vrrp`.

use super::adverts::{self, Jitter};
use super::group::{Group, Program};
use super::way::{AdvertFormat, SECOND, V3};
use crate::benchmark;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::Duration;

/// Returns a program and its configuration for this advert format, priority and additional text.
type NewProgram = fn(AdvertFormat, u8, &str) -> Program;

const PROGRAMS: [(&str, NewProgram); 2] =
    [("haclusterd", Program::haclusterd), ("keepalived", Program::keepalived)];
const ROUNDS: u32 = 3;
const BACKUP_PRIORITY: u8 = 100;
const ROUTERS: u8 = 255;

fn v3_with_interval(millis: u64) -> AdvertFormat {
    AdvertFormat { interval: Duration::from_millis(millis), ..V3 }
}

#[test]
#[ignore = "takes minutes and needs a machine that does nothing else: make lab NAME=vrrp"]
fn takeover_times() {
    benchmark(|| {
        println!("\n| advert | fault | RFC 9568, ms | haclusterd, gap in ms | keepalived, gap in ms |");
        println!("|---|---|---|---|---|");
        for format in [1000, 100, 10].map(v3_with_interval) {
            for fault in FAULTS {
                let gaps = PROGRAMS.map(|(name, new_program)| gaps(format, new_program, name, fault));
                let [haclusterd, keepalived] = gaps.map(|gaps| gaps.join(" "));
                println!(
                    "| {:?} | {} | {} | {haclusterd} | {keepalived} |",
                    format.interval,
                    fault.name,
                    expected_gap_ms(format, fault)
                );
            }
        }
    });
}

#[derive(Clone, Copy)]
struct Fault {
    name: &'static str,
    crash: bool,
    inject: fn(&mut Group),
    undo: fn(&mut Group),
}

const FAULTS: [Fault; 2] = [
    Fault { name: "crash", crash: true, inject: |group| group.power_off(1), undo: |group| group.power_on(1) },
    Fault { name: "stop", crash: false, inject: |group| group.stop(1), undo: |group| group.start(1) },
];

/// Expected gap in ms. After a crash, it depends on the age of the last advert, which is up to an interval.
fn expected_gap_ms(format: AdvertFormat, fault: Fault) -> String {
    let skew = format.skew(BACKUP_PRIORITY);
    if fault.crash {
        format!(
            "{} to {}",
            (format.interval * 2 + skew).as_millis(),
            (format.interval * 3 + skew).as_millis()
        )
    } else {
        skew.as_millis().to_string()
    }
}

fn gaps(format: AdvertFormat, new_program: NewProgram, program: &str, fault: Fault) -> Vec<String> {
    let case = format!("{program}, {}", fault.name);
    let mut group =
        Group::form(format, &[new_program(format, 150, ""), new_program(format, BACKUP_PRIORITY, "")]);
    let round = |round| {
        sleep(format.interval * 3 + format.interval * round / ROUNDS);
        let seen = group.observe(&case, |group| {
            (fault.inject)(group);
            group.until_on(2);
        });
        if seen.holding.order.len() != 2 {
            println!("{case}: hosts that got the address: {:?}", seen.holding.order);
        }
        (fault.undo)(&mut group);
        group.until_on(1);
        seen.gap().as_millis().to_string()
    };
    (0..ROUNDS).map(round).collect()
}

/// Both programs run at the same time, each as the only one of its own virtual router, while all processors are busy.
#[test]
#[ignore = "takes minutes and needs a machine that does nothing else: make lab NAME=vrrp"]
fn jitter_of_adverts() {
    benchmark(|| {
        let format = v3_with_interval(100);
        let minutes: f64 = std::env::var("VRRP_MINUTES").map_or(1.0, |text| text.parse().unwrap());
        let numbered = PROGRAMS
            .iter()
            .zip(1..)
            .map(|((_, new_program), vrid)| new_program(format, 150, "").numbered(vrid));
        let mut group = Group::new(format, &numbered.collect::<Vec<_>>());
        (1..=PROGRAMS.len()).for_each(|host| group.start(host));
        sleep(SECOND * 3);
        let _busy_processors = BusyProcessors::start();
        let adverts_by_vrid = adverts::record(group.net, Duration::from_secs_f64(minutes * 60.0));
        println!("\n| advert 100 ms, processors busy | {} |\n|---|---|---|---|---|---|---|", Jitter::COLUMNS);
        for ((name, _), vrid) in PROGRAMS.iter().zip(1..) {
            println!(
                "| {name} | {} |",
                Jitter::of(adverts_by_vrid.get(&vrid).into_iter(), format.interval).row()
            );
        }
    });
}

#[test]
#[ignore = "takes minutes and needs a machine that does nothing else: make lab NAME=vrrp"]
fn many_virtual_routers() {
    benchmark(|| {
        let format = v3_with_interval(1000);
        println!(
            "\n| {ROUTERS} virtual routers, advert 1 s | masters | CPU seconds per second | {} |",
            Jitter::COLUMNS
        );
        println!("|---|---|---|---|---|---|---|---|---|");
        for (name, new_program) in PROGRAMS {
            let all =
                Program::combined((1..=ROUTERS).map(|number| new_program(format, 150, "").numbered(number)));
            let mut group = Group::new(format, &[all]);
            group.start(1);
            // Time to become the master of all virtual routers and to announce all addresses twice.
            sleep(SECOND * 15);
            let (span, before) = (SECOND * 20, group.cpu(1));
            let adverts_by_vrid = adverts::record(group.net, span);
            let cpu = (group.cpu(1) - before).as_secs_f64() / span.as_secs_f64();
            println!(
                "| {name} | {} | {cpu:.4} | {} |",
                adverts_by_vrid.len(),
                Jitter::of(adverts_by_vrid.values(), format.interval).row()
            );
        }
    });
}

/// Keeps all processors busy, with one process for each.
struct BusyProcessors(Vec<Child>);

impl BusyProcessors {
    fn start() -> BusyProcessors {
        let processors = std::thread::available_parallelism().map_or(2, usize::from);
        let spin = |_| Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        BusyProcessors((0..processors).map(spin).collect())
    }
}

impl Drop for BusyProcessors {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
