//! The decision table that determines the effect of a rumor on a member's record.
//!
//! Between two instances of a node, the one with the higher epoch wins. Within an instance, the
//! higher incarnation wins. At equal incarnations, dead overrides suspect, and suspect overrides
//! alive. However, a death is accepted only for a member that is already suspect, so that a node
//! that was isolated cannot spread false deaths. A leave is final for its instance.

use core::cmp::Ordering::{Equal, Greater, Less};

use watchfire_wire::Actor;

use super::member::{MemberStatus, State};

/// The effect of a rumor on a member's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The rumor is already known or is outdated, and changes nothing.
    Nothing,
    /// A new member or instance joins, or a dead member returns.
    Joins,
    /// An alive member announces a higher incarnation, which may carry a new profile.
    UpdatesProfile,
    /// A suspect refutes the suspicion with a higher incarnation.
    Refutes,
    /// The rumor reports a member as alive that this node lists as dead at the same incarnation.
    Disputed,
    /// A living member becomes suspect, or is suspected again at a higher incarnation.
    Suspected,
    /// Another accusation confirms the existing suspicion.
    Confirmed,
    /// A dead member is suspected at a higher incarnation, so it must have refuted its death.
    Revives,
    /// The rumor reports the death of a member that this node does not suspect. It may come from a
    /// node that was isolated, so this node pings the member itself.
    DeathUnverified,
    /// A suspect is reported dead, a newer instance is reported dead (which also ends the known
    /// one), or a dead member is reported dead at a higher incarnation.
    Dies,
    /// The member announced its own shutdown.
    Leaves,
}

/// Returns the effect of the `reported` status on a member whose stored status is `known`.
pub(crate) fn classify_rumor(known: Option<MemberStatus>, reported: MemberStatus) -> Change {
    use State::{Alive, Dead, Left, Suspect};
    let Some(known) = known else {
        return if reported.state == Alive {
            Change::Joins
        } else {
            Change::Nothing
        };
    };
    match compare_instances(reported.actor, known.actor) {
        Less => return Change::Nothing,
        Greater => {
            return match reported.state {
                Alive => Change::Joins,
                Suspect => Change::Nothing,
                Dead => Change::Dies,
                Left => Change::Leaves,
            };
        }
        Equal => {}
    }
    let incarnation = reported.incarnation.cmp(&known.incarnation);
    match (reported.state, known.state, incarnation) {
        (_, Left, _) => Change::Nothing,
        (Left, ..) => Change::Leaves,
        (_, _, Less) => Change::Nothing,

        (Alive, Alive, Greater) => Change::UpdatesProfile,
        (Alive, Suspect, Greater) => Change::Refutes,
        (Alive, Dead, Greater) => Change::Joins,
        (Alive, Dead, Equal) => Change::Disputed,
        (Alive, Alive | Suspect, Equal) => Change::Nothing,

        (Suspect, Alive, _) | (Suspect, Suspect, Greater) => Change::Suspected,
        (Suspect, Suspect, Equal) => Change::Confirmed,
        (Suspect, Dead, Greater) => Change::Revives,
        (Suspect, Dead, Equal) => Change::Nothing,

        (Dead, Alive, _) => Change::DeathUnverified,
        (Dead, Suspect, _) | (Dead, Dead, Greater) => Change::Dies,
        (Dead, Dead, Equal) => Change::Nothing,
    }
}

/// Orders two instances of the same node by epoch and then by boot ID. The newer one is greater.
pub(crate) fn compare_instances(one: Actor, other: Actor) -> core::cmp::Ordering {
    (one.epoch, one.boot).cmp(&(other.epoch, other.boot))
}

#[cfg(test)]
mod tests {
    use watchfire_wire::NodeId;

    use super::State::{Alive, Dead, Left, Suspect};
    use super::*;

    const ALL: [State; 4] = [Alive, Suspect, Dead, Left];

    const fn make_status(epoch: u64, incarnation: u32, state: State) -> MemberStatus {
        let actor = Actor {
            node: NodeId(1),
            epoch,
            boot: 1,
        };
        MemberStatus {
            actor,
            incarnation,
            state,
        }
    }

    /// Returns the effects of the state `reported` on an instance in the state `known`, for a
    /// lower, an equal and a higher incarnation.
    fn changes_by_incarnation(reported: State, known: State) -> [Change; 3] {
        [4, 5, 6].map(|incarnation| {
            classify_rumor(
                Some(make_status(7, 5, known)),
                make_status(7, incarnation, reported),
            )
        })
    }

    #[test]
    fn only_an_alive_rumor_adds_an_unknown_member() {
        for reported in ALL {
            let joins = classify_rumor(None, make_status(7, 0, reported)) == Change::Joins;
            assert_eq!(joins, reported == Alive, "{reported:?}");
        }
    }

    #[test]
    fn older_instances_and_suspicions_of_newer_ones_are_ignored() {
        use Change::{Dies, Joins, Leaves, Nothing};
        for known in ALL {
            let known = Some(make_status(7, 5, known));
            let earlier = ALL.map(|reported| classify_rumor(known, make_status(6, 9, reported)));
            assert_eq!(earlier, [Nothing; 4]);
            let later = ALL.map(|reported| classify_rumor(known, make_status(8, 0, reported)));
            assert_eq!(later, [Joins, Nothing, Dies, Leaves]);
        }
    }

    #[test]
    fn alive_rumor_needs_a_higher_incarnation() {
        use Change::{Disputed, Joins, Nothing, Refutes, UpdatesProfile};
        assert_eq!(
            changes_by_incarnation(Alive, Alive),
            [Nothing, Nothing, UpdatesProfile]
        );
        assert_eq!(
            changes_by_incarnation(Alive, Suspect),
            [Nothing, Nothing, Refutes]
        );
        assert_eq!(
            changes_by_incarnation(Alive, Dead),
            [Nothing, Disputed, Joins]
        );
    }

    #[test]
    fn suspect_rumor_starts_or_confirms_a_suspicion() {
        use Change::{Confirmed, Nothing, Revives, Suspected};
        assert_eq!(
            changes_by_incarnation(Suspect, Alive),
            [Nothing, Suspected, Suspected]
        );
        assert_eq!(
            changes_by_incarnation(Suspect, Suspect),
            [Nothing, Confirmed, Suspected]
        );
        assert_eq!(
            changes_by_incarnation(Suspect, Dead),
            [Nothing, Nothing, Revives]
        );
    }

    #[test]
    fn dead_rumor_needs_a_prior_suspicion() {
        use Change::{DeathUnverified, Dies, Nothing};
        assert_eq!(
            changes_by_incarnation(Dead, Alive),
            [Nothing, DeathUnverified, DeathUnverified]
        );
        assert_eq!(changes_by_incarnation(Dead, Suspect), [Nothing, Dies, Dies]);
        assert_eq!(changes_by_incarnation(Dead, Dead), [Nothing, Nothing, Dies]);
    }

    #[test]
    fn leave_is_final_at_any_incarnation() {
        for other in [Alive, Suspect, Dead] {
            assert_eq!(changes_by_incarnation(Left, other), [Change::Leaves; 3]);
            assert_eq!(changes_by_incarnation(other, Left), [Change::Nothing; 3]);
        }
        assert_eq!(changes_by_incarnation(Left, Left), [Change::Nothing; 3]);
    }

    /// Covers only rumors about the known instance, because a newer instance can replace it.
    #[test]
    fn no_rumor_kills_an_unsuspected_instance() {
        for reported in ALL {
            assert!(!changes_by_incarnation(reported, Alive).contains(&Change::Dies));
        }
    }
}
