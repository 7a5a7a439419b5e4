//! This node's own membership: joining ([`join`]), admitting other nodes ([`admit`]), leaving
//! ([`leave`]), resolving name conflicts ([`conflict`]) and reporting them ([`duplicates`]).

pub(crate) mod admit;
pub(crate) mod conflict;
pub(crate) mod duplicates;
pub(crate) mod join;
pub(crate) mod leave;

use self::admit::Admission;
use self::conflict::NameConflicts;
use self::duplicates::Duplicates;
use self::join::Joining;
use self::leave::Presence;

/// The state for joining, admitting other nodes, leaving and resolving name conflicts.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) joining: Joining,
    pub(crate) presence: Presence,
    pub(crate) admission: Admission,
    pub(crate) name_conflicts: NameConflicts,
    pub(crate) duplicates: Duplicates,
}
