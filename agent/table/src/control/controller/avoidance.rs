//! Applies early avoidance to the controls of one pool.

use super::Control;
use crate::{PoolRule, Usage, avoidance};

/// A server as the rule for avoidance sees it.
pub(super) struct Member {
    pub(super) weight: u32,
    /// Whether the proxy would use the server if no verdict applied to it.
    pub(super) is_usable: bool,
    /// Whether the table flags the server's origin, and its converter has found the pool safe.
    pub(super) is_avoided: bool,
}

/// Changes the `controls` of the avoided `members` that the pool can spare. Returns `true` if the call
/// must be repeated about once a second.
pub(super) fn avoid(members: &[Member], controls: &mut [Control]) -> bool {
    let usage = |(member, control): (&Member, &Control)| match member.is_usable {
        true if !matches!(control, Control::Down | Control::Verify) => Usage::Use,
        _ => Usage::DoNotUse,
    };
    let mut usages = Vec::from_iter(members.iter().zip(&*controls).map(usage));
    let has_avoided = avoidance::apply(
        &PoolRule::default(),
        0,
        &mut usages,
        |index| members[index].weight,
        |index| members[index].is_avoided && controls[index] == Control::Up,
    );
    for (control, usage) in controls.iter_mut().zip(usages) {
        if usage == Usage::TryLast {
            *control = Control::Avoided;
        }
    }
    has_avoided
}
