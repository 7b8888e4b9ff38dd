//! The rule by which the servers can spare one of them.

#[derive(Clone, Debug, PartialEq)]
pub struct Voter {
    pub name: String,
    pub is_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Absence {
    /// The machine goes down, and its server stays a member.
    Stops,
    /// Its server is removed, so the majority may shrink.
    Leaves,
}

/// The state of the quorum without one machine.
#[derive(Clone, Debug, PartialEq)]
pub enum Quorum {
    Kept,
    /// It is lost although every other server is up, because there are too few.
    TooFewServers,
    /// It is lost, because this other server is down.
    NeedsServer(String),
}

/// The number of voters that form a quorum.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// `machine` need not be a voter. With no known voters, the quorum counts as kept.
pub fn without(voters: &[Voter], machine: &str, absence: Absence) -> Quorum {
    let others = voters.iter().filter(|voter| voter.name != machine);
    let (up, down): (Vec<_>, Vec<_>) = others.partition(|voter| voter.is_up);
    let members = match absence {
        Absence::Stops => voters.len(),
        Absence::Leaves => up.len() + down.len(),
    };

    if voters.is_empty() || up.len() >= majority(members) {
        return Quorum::Kept;
    }
    down.first().map_or(Quorum::TooFewServers, |voter| Quorum::NeedsServer(voter.name.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use Absence::{Leaves, Stops};
    use Quorum::{Kept, NeedsServer, TooFewServers};

    #[test]
    fn a_majority_of_the_remaining_members_must_be_up() {
        for (states, machine, absence, expected) in [
            ("+", "0", Stops, TooFewServers),
            ("+", "0", Leaves, TooFewServers),
            ("+", "agent", Stops, Kept),
            ("++", "0", Stops, TooFewServers),
            ("++", "0", Leaves, Kept),
            ("+++", "0", Stops, Kept),
            ("++-", "0", Stops, NeedsServer("2".into())),
            ("++-", "0", Leaves, NeedsServer("2".into())),
            ("++-", "2", Leaves, Kept),
            ("++-", "agent", Stops, Kept),
            ("+++-", "0", Stops, NeedsServer("3".into())),
            ("+++-", "0", Leaves, Kept),
            ("++++-", "0", Stops, Kept),
        ] {
            let voter = |(index, state): (usize, char)| Voter { name: index.to_string(), is_up: state == '+' };
            let voters: Vec<_> = states.char_indices().map(voter).collect();

            assert_eq!(without(&voters, machine, absence), expected, "{machine} of {states} {absence:?}");
        }
    }
}
