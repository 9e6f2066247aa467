use super::*;

fn check(rise: u32, fall: u32, weight: i16) -> CheckConfig {
    CheckConfig::new("nginx", rise, fall, weight)
}

fn outcome(letter: char) -> Outcome {
    match letter {
        'p' => Outcome::Pass,
        'w' => Outcome::Warn("soon".into()),
        's' => Outcome::Saturated("full".into()),
        'f' => Outcome::Fail("no".into()),
        _ => Outcome::Certain("gone".into()),
    }
}

fn after(config: CheckConfig, results: &str) -> CheckSet {
    let mut health = CheckSet::new(&[config]);
    for letter in results.chars() {
        health.report("nginx", "", &outcome(letter));
    }
    health
}

fn priority(health: &CheckSet) -> Option<u8> {
    health.priority(Priority(100), None, Trust::Nothing).map(|p| p.0)
}

/// The effective priority after each result, with a base of 100. The letters are those of [`outcome`].
fn run(config: CheckConfig, results: &str) -> Vec<Option<u8>> {
    (1..=results.len()).map(|length| priority(&after(config.clone(), &results[..length]))).collect()
}

#[test]
fn the_first_result_decides_at_once() {
    assert_eq!(run(check(3, 3, 0), "p"), [Some(100)]);
    assert_eq!(run(check(3, 3, 0), "f"), [None]);
}

#[test]
fn node_is_ineligible_before_the_first_result() {
    let health = after(check(1, 1, 0), "");
    assert_eq!((priority(&health), health.health()), (None, Health::Unknown));
}

#[test]
fn check_added_by_a_reload_only_keeps_an_owner_until_its_first_result() {
    for reverse in [false, true] {
        let added = CheckConfig { name: "new".into(), reverse, ..check(3, 3, 0) };
        let mut health = after(check(1, 1, 0), "p");
        health.reconfigure(&[check(1, 1, 0), added]);
        assert_eq!((priority(&health), health.health()), (None, Health::Unknown));
        assert_eq!(health.priority(Priority(100), None, Trust::New), Some(Priority(100)));
        health.report("new", "", &outcome(if reverse { 'p' } else { 'f' }));
        assert_eq!(
            (health.priority(Priority(100), None, Trust::New), health.health()),
            (None, Health::Failed)
        );
    }
}

#[test]
fn initial_state_changes_after_rise_successes_or_fall_failures() {
    let starting = |initial| CheckConfig { initial, ..check(2, 2, 0) };
    assert_eq!(run(starting(Initial::Down), "ppff"), [None, Some(100), Some(100), None]);
    assert_eq!(run(starting(Initial::Up), "fpff"), [Some(100), Some(100), Some(100), None]);
    assert_eq!(priority(&after(starting(Initial::Up), "")), Some(100));
    assert_eq!(after(starting(Initial::Down), "").health(), Health::Failed);
}

#[test]
fn failures_and_successes_must_be_consecutive() {
    assert_eq!(run(check(1, 2, 0), "pfpff"), [Some(100), Some(100), Some(100), Some(100), None]);
    assert_eq!(run(check(2, 1, 0), "fpfpp"), [None, None, None, None, Some(100)]);
}

#[test]
fn certain_failure_counts_at_once() {
    assert_eq!(run(check(1, 5, 0), "pc"), [Some(100), None]);
}

#[test]
fn positive_weights_count_while_passing_and_negative_ones_while_failing() {
    assert_eq!(run(check(1, 1, 20), "pf"), [Some(120), Some(100)]);
    assert_eq!(run(check(1, 1, -30), "pf"), [Some(100), Some(70)]);
    assert_eq!(run(check(1, 1, -253), "f"), [Some(1)]);
    assert_eq!(run(check(1, 1, 253), "p"), [Some(254)]);
}

#[test]
fn reverse_swaps_success_and_failure() {
    let reverse = |weight| CheckConfig { reverse: true, ..check(1, 1, weight) };
    assert_eq!(run(reverse(20), "pf"), [Some(100), Some(120)]);
    assert_eq!(run(reverse(-30), "pf"), [Some(70), Some(100)]);
    assert_eq!(run(reverse(0), "pf"), [None, Some(100)]);
    assert_eq!(priority(&after(reverse(0), "")), None, "without a result it fails as well");
}

#[test]
fn only_the_sum_of_all_weights_is_limited() {
    let named = |name: &str, weight| CheckConfig { name: name.into(), ..check(1, 1, weight) };
    let mut health = CheckSet::new(&[named("a", 200), named("b", -150)]);
    health.report("a", "", &Outcome::Pass);
    health.report("b", "", &outcome('f'));
    assert_eq!(priority(&health), Some(150), "100 + 200 - 150");
}

#[test]
fn number_is_multiplied_by_the_weight() {
    let with = |weight, reverse, number| {
        let mut health = CheckSet::new(&[CheckConfig { reverse, numeric: true, ..check(1, 1, weight) }]);
        health.report("nginx", "", &Outcome::Number(number));
        priority(&health)
    };
    assert_eq!(with(1, false, 20), Some(120));
    assert_eq!(with(-2, false, 20), Some(60));
    assert_eq!(with(1, true, 20), Some(80));
    assert_eq!(with(1, false, -253), Some(1));
    assert_eq!(with(1, false, -254), None, "below -253 the node is ineligible");
    assert_eq!(with(10, false, i32::MAX), Some(254), "above 253 it is cut");
    assert_eq!((with(0, false, 0), with(0, false, 1)), (Some(100), None));
    assert_eq!((with(0, true, 0), with(0, true, 1)), (None, Some(100)));
}

#[test]
fn number_makes_a_node_unhealthy_only_if_ineligible() {
    let mut health = CheckSet::new(&[CheckConfig { numeric: true, ..check(1, 1, 1) }]);
    assert_eq!((priority(&health), health.health()), (Some(100), Health::Ok), "without a file it is 0");
    health.report("nginx", "", &Outcome::Number(-50));
    assert!(!health.is_unhealthy());
    health.report("nginx", "", &Outcome::Number(-300));
    assert!(health.is_unhealthy());
}

#[test]
fn failed_check_makes_the_node_unhealthy_whatever_its_weight() {
    for weight in [0, -1, 1] {
        assert!(after(check(1, 1, weight), "f").is_unhealthy());
        assert!(!after(check(1, 1, weight), "p").is_unhealthy());
    }
}

#[test]
fn saturated_and_warning_checks_pass_and_are_reported() {
    let full = after(check(1, 1, 0), "fs");
    assert_eq!((priority(&full), full.health(), full.is_unhealthy()), (Some(100), Health::Saturated, false));
    assert_eq!(full.reason(), "nginx: full");
    assert_eq!(after(check(1, 1, 0), "w").health(), Health::Warn);
    assert_eq!(after(check(1, 2, 0), "sf").health(), Health::Ok, "one failure of two is not reported yet");
    assert_eq!(after(check(1, 1, 0), "wp").reason(), "");
}

#[test]
fn parts_are_counted_separately_and_all_must_pass() {
    let parts = vec!["process".into(), "http".into()];
    let mut health = CheckSet::new(&[CheckConfig { parts, ..check(1, 2, -10) }]);
    health.report("nginx", "process", &Outcome::Pass);
    assert_eq!(health.health(), Health::Unknown);
    health.report("nginx", "http", &Outcome::Pass);
    assert_eq!(priority(&health), Some(100));
    health.report("nginx", "http", &outcome('f'));
    health.report("nginx", "process", &Outcome::Pass);
    assert_eq!(priority(&health), Some(100), "one failure of two");
    health.report("nginx", "http", &outcome('f'));
    health.report("nginx", "process", &outcome('c'));
    assert_eq!(priority(&health), Some(90), "the weight counts once");
    health.report("nginx", "elsewhere", &Outcome::Pass);
    assert_eq!(health.health(), Health::Failed);
}

#[test]
fn report_returns_only_changed_states() {
    let mut health = CheckSet::new(&[check(1, 2, 0)]);
    assert_eq!(health.report("nginx", "", &Outcome::Pass).unwrap().health, Health::Ok);
    assert!(health.report("nginx", "", &Outcome::Pass).is_none());
    assert!(health.report("nginx", "", &outcome('f')).is_none());
    let state = health.report("nginx", "", &outcome('f')).unwrap();
    assert_eq!(
        (state.health, state.priority_change, state.reason.as_str()),
        (Health::Failed, None, "nginx: no")
    );
    assert!(health.report("other", "", &Outcome::Pass).is_none());
}

#[test]
fn reload_keeps_the_results() {
    let mut health = after(check(1, 1, 0), "p");
    health.reconfigure(&[check(3, 3, 0)]);
    assert_eq!(health.health(), Health::Ok);
    health.report("nginx", "", &outcome('c'));
    health.reconfigure(&[check(1, 1, 0)]);
    assert_eq!((health.health(), health.reason().as_str()), (Health::Failed, "nginx: gone"));
}

#[test]
fn reload_keeps_the_count_of_failures() {
    let mut health = after(check(1, 3, 0), "pff");
    health.reconfigure(&[check(1, 3, 0)]);
    assert_eq!(priority(&health), Some(100));
    health.report("nginx", "", &outcome('f'));
    assert_eq!(health.health(), Health::Failed);
}

#[test]
fn results_are_forgotten_if_a_check_is_no_longer_numeric() {
    let mut health = CheckSet::new(&[CheckConfig { numeric: true, ..check(1, 1, 0) }]);
    health.report("nginx", "", &Outcome::Number(0));
    health.reconfigure(&[check(1, 1, 0)]);
    assert_eq!(health.health(), Health::Unknown);
    health.report("nginx", "", &outcome('f'));
    assert_eq!(priority(&health), None);
}

#[test]
fn virtual_router_counts_only_tracked_checks_with_its_own_weights() {
    let named = |name: &str, weight| CheckConfig { name: name.into(), ..check(1, 1, weight) };
    let mut health = CheckSet::new(&[named("a", -30), named("b", 0)]);
    health.report("a", "", &outcome('f'));
    health.report("b", "", &outcome('f'));
    let by = |check: &str, weight, reverse| {
        let track = Track { check: check.into(), weight, reverse };
        health.priority(Priority(100), Some(&[track]), Trust::Nothing).map(|priority| priority.0)
    };
    assert_eq!(by("a", None, None), Some(70), "the other one does not count");
    assert_eq!((by("a", Some(-50), None), by("a", Some(-50), Some(true))), (Some(50), Some(100)));
    assert_eq!((by("b", None, None), by("b", Some(-20), None)), (None, Some(80)));
    assert_eq!(health.priority(Priority(100), Some(&[]), Trust::Nothing), Some(Priority(100)));
}

#[test]
fn service_answers_if_its_test_outweighs_those_that_fail() {
    use Subject::{Network, Nginx, Other, Port};
    for (passing, failing, answers) in [
        (Nginx, Other, true),
        (Nginx, Port, true),
        (Port, Other, true),
        (Nginx, Nginx, false),
        (Nginx, Network, false),
        (Port, Port, false),
        (Network, Other, false),
        (Other, Other, false),
        (Subject::ServerProcess, Other, false),
    ] {
        let (parts, subjects) = (vec!["a".into(), "b".into()], vec![passing, failing]);
        let mut health = CheckSet::new(&[CheckConfig { parts, subjects, ..check(1, 1, 0) }]);
        health.report("nginx", "a", &Outcome::Pass);
        health.report("nginx", "b", &outcome('f'));
        assert_eq!(
            health.has_only_flaws(None, Trust::Nothing, PortEvidence::Missing),
            answers,
            "{passing:?} passes, {failing:?} fails"
        );
    }
}

#[test]
fn script_without_a_weight_outweighs_a_port_with_a_weight_also_during_a_restart() {
    let check = |name, subject, weight| CheckConfig {
        subjects: vec![subject],
        ..CheckConfig::new(name, 1, 1, weight)
    };
    let mut health = CheckSet::new(&[check("nginx", Subject::Other, 0), check("cache", Subject::Port, 20)]);

    health.report("cache", "", &Outcome::Fail("connection refused".into()));
    assert!(!health.has_only_flaws(None, Trust::Nothing, PortEvidence::Missing));
    assert!(health.has_only_flaws(None, Trust::All, PortEvidence::Missing));

    health.report("nginx", "", &Outcome::Pass);
    assert!(health.has_only_flaws(None, Trust::Nothing, PortEvidence::Missing));
}

#[test]
fn script_with_a_weight_is_a_flaw_unless_another_check_shows_a_dead_service() {
    let check = |name, subject, weight| CheckConfig {
        subjects: vec![subject],
        ..CheckConfig::new(name, 1, 1, weight)
    };
    for weight in [-10, -200, 10] {
        for (subject, other_weight, answers) in [
            (Subject::Other, -5, true),
            (Subject::Other, 0, false),
            (Subject::ServerProcess, -5, false),
            (Subject::Port, -5, false),
            (Subject::Nginx, -5, false),
        ] {
            let mut health = CheckSet::new(&[
                check("side", Subject::Other, weight),
                check("other", subject, other_weight),
            ]);
            health.report("side", "", &outcome('f'));
            assert!(health.has_only_flaws(None, Trust::Nothing, PortEvidence::Missing), "{weight}");

            health.report("other", "", &outcome('f'));
            assert_eq!(
                health.has_only_flaws(None, Trust::Nothing, PortEvidence::Missing),
                answers,
                "{subject:?} with {other_weight}"
            );
        }
    }
}

#[test]
fn minor_check_is_only_a_flaw_unless_it_tests_nginx() {
    use Subject::{Network, Nginx, Other, Port};
    for (subject, weight, answers) in [
        (Other, -5, true),
        (Other, 10, true),
        (Port, -5, true),
        (Network, -90, true),
        (Other, -50, true),
        (Port, -50, false),
        (Nginx, -5, false),
    ] {
        let web = CheckConfig { subjects: vec![Other], ..CheckConfig::new("web", 1, 1, -50) };
        let side = CheckConfig { subjects: vec![subject], ..CheckConfig::new("side", 1, 1, weight) };
        let mut health = CheckSet::new(&[web, side]);

        health.report("web", "", &Outcome::Pass);
        health.report("side", "", &outcome('f'));
        assert_eq!(
            health.has_only_flaws(None, Trust::Nothing, PortEvidence::Missing),
            answers,
            "{subject:?} with {weight}"
        );
    }
}

#[test]
fn ports_grade_a_failed_script_or_process_and_names_only_do_without_them() {
    use PortEvidence::{Closed, Missing, Open};
    for (subject, outcome, flaws) in [
        (Subject::Other, Outcome::Fail("exit code 1".into()), [true, true, false]),
        (Subject::Other, Outcome::NoServer("exit code 1".into()), [false, true, false]),
        (Subject::ServerProcess, Outcome::Fail("0 processes".into()), [false, true, false]),
    ] {
        let mut health = CheckSet::new(&[CheckConfig { subjects: vec![subject], ..check(1, 1, 2) }]);
        health.report("nginx", "", &outcome);
        let found = [Missing, Open, Closed].map(|ports| health.has_only_flaws(None, Trust::Nothing, ports));
        assert_eq!(found, flaws, "{outcome:?}");
    }
}

#[test]
fn log_disk_is_the_only_failure_once_the_other_parts_pass_or_are_trusted() {
    let nginx = CheckConfig { parts: vec!["http".into(), LOGS_PART.into()], ..check(1, 1, 0) };
    let mut health = CheckSet::new(&[nginx, CheckConfig::new("script", 1, 1, 0)]);
    let verdicts =
        |health: &CheckSet| [Trust::Nothing, Trust::All].map(|it| health.only_lacks_logs(None, it));

    health.report("nginx", LOGS_PART, &outcome('c'));
    assert_eq!(verdicts(&health), [false, true], "only an owner that has restarted keeps its VIP");
    health.report("script", "", &outcome('p'));
    assert_eq!(verdicts(&health), [false, true]);
    health.report("nginx", "http", &outcome('p'));
    assert_eq!(verdicts(&health), [true; 2]);

    for (name, part) in [("nginx", "http"), ("script", "")] {
        health.report(name, part, &outcome('f'));
        assert_eq!(verdicts(&health), [false; 2], "{name}");
        health.report(name, part, &outcome('p'));
    }
}
