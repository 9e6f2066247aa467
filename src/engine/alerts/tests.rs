use super::*;

/// Two nodes and one receiver. Time advances in seconds.
struct Pair {
    nodes: [Alerter; 2],
    now: Instant,
    can_deliver: [bool; 2],
    is_split: bool,
    /// The sender of each alert, and the alert.
    sent: Vec<(usize, Draft)>,
}

impl Pair {
    fn new() -> Pair {
        let now = Instant::default();
        let nodes = [0, 1].map(|_| Alerter::new(ClusterId([1; 16]), Told::default(), now));
        Pair { nodes, now, can_deliver: [true; 2], is_split: false, sent: Vec::new() }
    }

    fn run(&mut self, situation: &Situation, seconds: u32) {
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            for at in [0, 1] {
                self.nodes[at].observe(situation.clone(), &[], self.now);
                self.send(at);
            }
        }
    }

    fn send(&mut self, at: usize) {
        let Some(draft) = self.nodes[at].due(u32::try_from(at).unwrap(), self.now) else { return };
        if !self.can_deliver[at] {
            return self.nodes[at].failed(self.now);
        }
        if !self.is_split {
            self.nodes[1 - at].adopt(draft.told.clone(), self.now);
        }
        self.nodes[at].delivered(draft.clone(), self.now);
        self.sent.push((at, draft));
    }

    fn states(&self) -> Vec<State> {
        self.sent.iter().map(|(_, draft)| draft.told.situation.state).collect()
    }
}

fn ok() -> Situation {
    Situation::default()
}

fn degraded(subjects: &[(&str, u8)]) -> Situation {
    Situation::new(State::Degraded, subjects.iter().copied())
}

#[test]
fn failure_with_its_move_is_one_alert_and_the_repair_another() {
    let mut pair = Pair::new();
    pair.run(&Situation::new(State::Down, [("web", 0)]), 1);
    for node in &mut pair.nodes {
        node.observe(degraded(&[("lb1", 2)]), &[("web".into(), 8)], pair.now);
    }
    pair.run(&degraded(&[("lb1", 2)]), 60);
    pair.run(&degraded(&[("lb1", 0)]), 30);
    pair.run(&ok(), 60);
    assert_eq!(pair.states(), [State::Degraded, State::Ok]);
    assert_eq!((pair.sent[0].1.moves.len(), pair.sent[1].1.moves.len()), (1, 0));
}

#[test]
fn short_problem_is_no_alert() {
    let mut pair = Pair::new();
    pair.run(&degraded(&[("lb1", 2)]), 2);
    pair.run(&ok(), 60);
    assert_eq!(pair.states(), []);
}

#[test]
fn old_warning_does_not_hide_a_failure() {
    let mut pair = Pair::new();
    for subjects in [&[("lb1", 0)][..], &[("lb1", 2)], &[("lb1", 2), ("lb3", 1)]] {
        pair.run(&degraded(subjects), 30);
    }
    assert_eq!(pair.states(), [State::Degraded; 3]);
}

#[test]
fn second_node_sends_what_the_first_cannot_deliver() {
    let mut pair = Pair::new();
    pair.can_deliver[0] = false;
    pair.run(&degraded(&[("lb3", 2)]), 20);
    pair.can_deliver[0] = true;
    pair.run(&degraded(&[("lb3", 2)]), 120);
    assert_eq!(pair.sent.iter().map(|(sender, _)| *sender).collect::<Vec<_>>(), [1]);
}

#[test]
fn duplicate_has_the_same_id_and_the_next_failure_another() {
    let mut pair = Pair::new();
    pair.is_split = true;
    pair.run(&degraded(&[("lb3", 2)]), 30);
    pair.is_split = false;
    pair.run(&ok(), 30);
    pair.run(&degraded(&[("lb3", 2)]), 30);
    let ids: Vec<u64> = pair.sent.iter().map(|(_, draft)| draft.told.id).collect();
    assert!(ids.len() == 4 && ids[0] == ids[1] && ids[0] != ids[3], "{ids:?}");
}

#[test]
fn flapping_is_summed_up_but_does_not_delay_a_new_problem() {
    let mut pair = Pair::new();
    for _ in 0..20 {
        pair.run(&degraded(&[("lb3", 2)]), 10);
        pair.run(&ok(), 10);
    }
    assert_eq!(
        pair.sent.iter().map(|(_, draft)| draft.told.is_flapping).collect::<Vec<_>>(),
        [false, false, false, false, true]
    );
    pair.run(&Situation::new(State::Down, [("web", 0)]), 5);
    assert_eq!((pair.states()[5], pair.sent[5].1.changes), (State::Down, Some(36)));
    pair.run(&ok(), 700);
    assert_eq!(pair.states()[6..], [State::Ok]);
    assert!(!pair.nodes[1].told().is_flapping);
}

#[test]
fn nodes_that_disagree_for_good_do_not_answer_each_other() {
    for (other, alerts) in [(degraded(&[("lb3", 0)]), 1), (Situation::new(State::Down, [("web", 0)]), 2)] {
        let mut pair = Pair::new();
        for _ in 0..1200 {
            pair.now = pair.now + Duration::from_secs(1);
            for (at, situation) in [degraded(&[("lb1", 0)]), other.clone()].into_iter().enumerate() {
                pair.nodes[at].observe(situation, &[], pair.now);
                pair.send(at);
            }
        }
        assert_eq!(pair.sent.len(), alerts);
        pair.run(&ok(), 30);
        assert_eq!(pair.states()[alerts..], [State::Ok]);
    }
}

#[test]
fn move_that_turns_out_to_be_planned_is_no_alert() {
    let (mut pair, moves) = (Pair::new(), [("web".into(), 8)]);
    pair.nodes.iter_mut().for_each(|node| node.observe(ok(), &moves, pair.now));
    pair.run(&ok(), 1);
    pair.nodes.iter_mut().for_each(|node| node.forget(&moves));
    pair.run(&ok(), 30);
    assert_eq!(pair.states(), []);
}

#[test]
fn failover_is_no_outage_even_if_an_alert_is_due_at_that_moment() {
    for is_second_node in [false, true] {
        let mut pair = Pair::new();
        pair.can_deliver[0] = !is_second_node;
        for weight in 0..30 {
            pair.run(&degraded(&[("lb1", weight)]), 1);
            pair.run(&Situation::new(State::Down, [("web", 0)]), 2);
        }
        assert!(!pair.sent.is_empty() && !pair.states().contains(&State::Down), "{:?}", pair.states());

        pair.run(&Situation::new(State::Down, [("web", 0)]), 120);
        assert_eq!(pair.states().last(), Some(&State::Down));
    }
}
