//! What a snapshot says about the voters besides their names.

use crate::election::seats::IntendedSize;
use crate::view::View;
use crate::voting::yielding::Yielding;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Votes {
    /// The name of each deputy, with that of the member for which it stands.
    pub deputies: BTreeMap<String, String>,
    /// The names of those that an operator has made witnesses, the voters first.
    pub witnesses: Vec<String>,
    pub intended_size: Option<IntendedSize>,
    /// One for each witness without a vote.
    pub notes: Vec<String>,
}

impl Votes {
    pub(crate) fn of(view: &View) -> Votes {
        let mut votes = Votes::default();
        let election = view.election;
        let (Some(set), Some(seats)) = (election.voters.set(), election.voters.seats()) else { return votes };

        let without_vote =
            election.names.keys().filter(|node| seats.is_witness(**node) && !seats.votes(**node));
        votes.witnesses = set.witnesses.iter().chain(without_vote).map(|node| view.name_of(*node)).collect();
        votes.intended_size = seats.intended_size;

        let Some(roster) = Yielding::new(view).roster() else { return votes };
        for deputy in roster.deputies(seats) {
            votes.deputies.insert(view.name_of(deputy.node), view.name_of(deputy.stands_for));
        }

        for witness in roster.idle_witnesses(seats) {
            let displaced = roster.displaced_by_witness(seats);
            if displaced.is_some() && roster.new_witnesses.contains(&witness) {
                continue;
            }

            let name = view.name_of(witness);
            let then = match displaced {
                Some(voter) => format!("`haclusterd voter remove {}`", view.name_of(voter)),
                None => "add or remove another voter, so that their number is odd".into(),
            };
            votes.notes.push(format!(
                "the witness {name} has no vote; run `haclusterd voter add {name} --witness`, and then {then}"
            ));
        }
        votes
    }
}
