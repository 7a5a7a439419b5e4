//! This node's place among the others: how it comes in ([`join`]), lets others in
//! ([`admit`]) and goes ([`leave`]), and what it does about others of its name ([`rival`]).

pub(crate) mod admit;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod rival;

use self::admit::Admission;
use self::join::Joining;
use self::leave::Presence;
use self::rival::Rivals;

/// All of it.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) joining: Joining,
    pub(crate) presence: Presence,
    pub(crate) door: Admission,
    pub(crate) rivals: Rivals,
}
