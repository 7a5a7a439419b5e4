//! The votes of a node that has not started to probe yet.

use watchfire_wire::message::replica::ProbeRequest;

use super::*;

/// A member without a proven path cannot vote fail. Otherwise, it confirms the failure of a blocked
/// owner.
#[test]
fn a_joining_node_can_overrule_a_down_but_not_confirm_it() {
    for (outcome, vote) in [(Vote::Pass, Vote::Pass), (Vote::Fail, Vote::Abstain)] {
        let mut bench = Bench::new_joining(2, 1);
        let question = ProbeRequest::new(1, check_id(0), Duration::from_millis(650));
        bench.with_context(|ownership, ctx| ownership.on_vote_request(ctx, actor(2), question));
        let Some(Output::ProbeOnce { tag, .. }) = bench.out.pop_back() else {
            panic!("the request causes a probe");
        };
        let answer = outcome;
        bench.send_report(0, ReportKind::Opinion { tag, answer });
        let replies = bench.ownership.take_vote_replies();
        assert_eq!(replies[&actor(2)][0].answer, vote);
    }
}
