//! What a snapshot says about the voters besides their names.

use crate::view::View;
use crate::yielding::Yielding;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Votes {
    /// The name of each deputy, with that of the member for which it stands.
    pub deputies: BTreeMap<String, String>,
    /// One for each witness without a vote.
    pub notes: Vec<String>,
}

impl Votes {
    pub fn of(view: &View) -> Votes {
        let mut votes = Votes::default();
        let (Some(roster), Some(set)) = (Yielding::new(view).roster(), view.election.voters.set()) else {
            return votes;
        };

        for deputy in roster.deputies(set) {
            votes.deputies.insert(view.name_of(deputy.node), view.name_of(deputy.stands_for));
        }

        for witness in roster.idle_witnesses(set) {
            let displaced = roster.displaced_by_witness(set);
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
