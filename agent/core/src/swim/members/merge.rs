//! What a rumor changes, as one table.
//!
//! Of two lives of one node the one of the greater epoch counts. Within a life
//! the greater incarnation counts, and at equal ones death over suspicion over
//! life; but a death is believed only of a suspect, so that a node which was cut
//! off cannot bury those who lived on without it. A goodbye is final for its
//! life.

use core::cmp::Ordering::{Equal, Greater, Less};

use watchfire_wire::Actor;

use super::member::{Belief, State};

/// What follows from a rumor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Nothing: it is known, or something better is.
    Nothing,
    /// A member comes, or comes back to life.
    Joins,
    /// A living member says something new of itself.
    Renews,
    /// A suspect lives after all.
    Refutes,
    /// Another holds for alive who is dead here: it is asked.
    Disputed,
    /// A living member is suspected, or once more after a refutation.
    Suspected,
    /// One more accuses the suspect.
    Confirmed,
    /// A dead member is suspected: it must have refuted its death.
    Returns,
    /// Death of one whom nobody suspected here: the belief of somebody who was cut off. This
    /// node looks for itself.
    Unfounded,
    /// A suspect is dead, or a later life is said to be, which ends the known one; or the dead
    /// member was so at a greater incarnation than was known.
    Dies,
    /// It said goodbye.
    Leaves,
}

/// What follows from what is said of a member, in the light of what is known of it.
pub(crate) fn merge(known: Option<Belief>, said: Belief) -> Change {
    use State::{Alive, Dead, Left, Suspect};
    let Some(known) = known else {
        return if said.state == Alive {
            Change::Joins
        } else {
            Change::Nothing
        };
    };
    match order(said.actor, known.actor) {
        Less => return Change::Nothing,
        Greater => {
            return match said.state {
                Alive => Change::Joins,
                Suspect => Change::Nothing,
                Dead => Change::Dies,
                Left => Change::Leaves,
            };
        }
        Equal => {}
    }
    let incarnation = said.incarnation.cmp(&known.incarnation);
    match (said.state, known.state, incarnation) {
        (_, Left, _) => Change::Nothing,
        (Left, ..) => Change::Leaves,
        (_, _, Less) => Change::Nothing,

        (Alive, Alive, Greater) => Change::Renews,
        (Alive, Suspect, Greater) => Change::Refutes,
        (Alive, Dead, Greater) => Change::Joins,
        (Alive, Dead, Equal) => Change::Disputed,
        (Alive, Alive | Suspect, Equal) => Change::Nothing,

        (Suspect, Alive, _) | (Suspect, Suspect, Greater) => Change::Suspected,
        (Suspect, Suspect, Equal) => Change::Confirmed,
        (Suspect, Dead, Greater) => Change::Returns,
        (Suspect, Dead, Equal) => Change::Nothing,

        (Dead, Alive, _) => Change::Unfounded,
        (Dead, Suspect, _) | (Dead, Dead, Greater) => Change::Dies,
        (Dead, Dead, Equal) => Change::Nothing,
    }
}

/// Which of two lives of one node is the later.
pub(crate) fn order(one: Actor, other: Actor) -> core::cmp::Ordering {
    (one.epoch, one.boot).cmp(&(other.epoch, other.boot))
}

#[cfg(test)]
mod tests {
    use watchfire_wire::NodeId;

    use super::State::{Alive, Dead, Left, Suspect};
    use super::*;

    const ALL: [State; 4] = [Alive, Suspect, Dead, Left];

    const fn belief(epoch: u64, incarnation: u32, state: State) -> Belief {
        let actor = Actor {
            node: NodeId(1),
            epoch,
            boot: 1,
        };
        Belief {
            actor,
            incarnation,
            state,
        }
    }

    /// What follows from `said` of a life that is known as `known`, if it is said of an
    /// earlier incarnation, the same, and a later one.
    fn of_one_actor(said: State, known: State) -> [Change; 3] {
        [4, 5, 6].map(|incarnation| merge(Some(belief(7, 5, known)), belief(7, incarnation, said)))
    }

    #[test]
    fn who_is_unknown_joins_by_its_own_word_alone() {
        for said in ALL {
            let joins = merge(None, belief(7, 0, said)) == Change::Joins;
            assert_eq!(joins, said == Alive, "{said:?}");
        }
    }

    #[test]
    fn of_an_earlier_life_nothing_counts_and_of_a_later_one_all_but_suspicions() {
        use Change::{Dies, Joins, Leaves, Nothing};
        for known in ALL {
            let known = Some(belief(7, 5, known));
            let earlier = ALL.map(|said| merge(known, belief(6, 9, said)));
            assert_eq!(earlier, [Nothing; 4]);
            let later = ALL.map(|said| merge(known, belief(8, 0, said)));
            assert_eq!(later, [Joins, Nothing, Dies, Leaves]);
        }
    }

    #[test]
    fn alive() {
        use Change::{Disputed, Joins, Nothing, Refutes, Renews};
        assert_eq!(of_one_actor(Alive, Alive), [Nothing, Nothing, Renews]);
        assert_eq!(of_one_actor(Alive, Suspect), [Nothing, Nothing, Refutes]);
        assert_eq!(of_one_actor(Alive, Dead), [Nothing, Disputed, Joins]);
    }

    #[test]
    fn suspect() {
        use Change::{Confirmed, Nothing, Returns, Suspected};
        assert_eq!(
            of_one_actor(Suspect, Alive),
            [Nothing, Suspected, Suspected]
        );
        assert_eq!(
            of_one_actor(Suspect, Suspect),
            [Nothing, Confirmed, Suspected]
        );
        assert_eq!(of_one_actor(Suspect, Dead), [Nothing, Nothing, Returns]);
    }

    #[test]
    fn dead() {
        use Change::{Dies, Nothing, Unfounded};
        assert_eq!(of_one_actor(Dead, Alive), [Nothing, Unfounded, Unfounded]);
        assert_eq!(of_one_actor(Dead, Suspect), [Nothing, Dies, Dies]);
        assert_eq!(of_one_actor(Dead, Dead), [Nothing, Nothing, Dies]);
    }

    #[test]
    fn a_goodbye_is_final_whatever_the_incarnation() {
        for other in [Alive, Suspect, Dead] {
            assert_eq!(of_one_actor(Left, other), [Change::Leaves; 3]);
            assert_eq!(of_one_actor(other, Left), [Change::Nothing; 3]);
        }
        assert_eq!(of_one_actor(Left, Left), [Change::Nothing; 3]);
    }

    /// Of one life.
    #[test]
    fn nobody_dies_who_was_not_suspected() {
        for said in ALL {
            assert!(!of_one_actor(said, Alive).contains(&Change::Dies));
        }
    }
}
