//! Runs a list of send and expect steps in order, as the origin's data arrives.

use watchfire_wire::Reason;

use super::steps::Step;
use crate::kind::contract::{Exchange, Next};

/// The maximum amount of unmatched data that is buffered for an expect step. More fails the probe.
const UNMATCHED_BYTES: usize = 16 * 1_024;

/// The maximum number of bytes that one probe scans, including rescans after each chunk. More fails
/// the probe, so that an origin that sends single bytes cannot monopolize the thread.
const SCANNED_BYTES: usize = 1_024 * 1_024;

/// The state of one probe that runs a list of steps.
#[derive(Debug, Default)]
pub(crate) struct StepsExchange {
    /// The index of the next step.
    at: usize,
    /// The received data that no step has matched yet.
    unmatched: Vec<u8>,
    /// The number of bytes of the check's prebuilt request data that have been sent.
    sent: usize,
    /// The offset in the check's prebuilt request data at which the send steps reached so far end.
    due: usize,
    /// The total number of bytes that expect steps have scanned.
    scanned: usize,
}

impl StepsExchange {
    /// Runs as many of `steps` as the received data allows, and returns the next action.
    fn run_steps(&mut self, steps: &[Step]) -> Next {
        loop {
            if matches!(steps.get(self.at), Some(Step::Expect(_) | Step::Matches(_))) {
                self.scanned += self.unmatched.len();
                if self.scanned > SCANNED_BYTES {
                    return Next::Fail(Reason::BadContent);
                }
            }
            let found = match steps.get(self.at) {
                // All expectations are met. After a final send step, the probe waits and passes on
                // any data, on EOF or at the timeout.
                None if self.due > self.sent => return Next::Send,
                None => return Next::Pass { keep: false },
                Some(Step::Send(bytes)) => {
                    self.due += bytes.len();
                    self.at += 1;
                    continue;
                }
                // Send the pending bytes before matching their response.
                Some(_) if self.due > self.sent => return Next::Send,
                Some(step) => step.find_match_end(&self.unmatched),
            };
            match found {
                Some(end) => {
                    self.unmatched.drain(..end);
                    self.at += 1;
                }
                None if self.unmatched.len() > UNMATCHED_BYTES => {
                    return Next::Fail(Reason::BadContent);
                }
                None => return Next::More,
            }
        }
    }
}

impl Exchange for StepsExchange {
    type Spec = Vec<Step>;

    fn on_connected(&mut self, steps: &Vec<Step>) -> Next {
        self.run_steps(steps)
    }

    fn receive(&mut self, steps: &Vec<Step>, bytes: &[u8]) -> Next {
        // One byte beyond the limit is enough to detect that it was exceeded.
        let room = (UNMATCHED_BYTES + 1).saturating_sub(self.unmatched.len());
        self.unmatched
            .extend_from_slice(&bytes[..bytes.len().min(room)]);
        self.run_steps(steps)
    }

    fn partial_result(&self, steps: &Vec<Step>) -> Option<Next> {
        if self.at == steps.len() {
            Some(Next::Pass { keep: false })
        } else {
            // Unmatched data means that the origin sent the wrong response.
            (!self.unmatched.is_empty()).then_some(Next::Fail(Reason::BadContent))
        }
    }

    fn on_sent(&mut self) {
        self.sent = self.due;
    }

    fn outgoing_bytes<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        &prepared[self.sent..self.due]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::pattern::Pattern;

    fn smtp_steps() -> Vec<Step> {
        vec![
            Step::Matches(Pattern::new("steps", "220 [^\r\n]*\r\n").unwrap()),
            Step::Send(b"EHLO x\r\n".to_vec()),
            Step::Expect(b"250 ".to_vec()),
            Step::Send(b"QUIT\r\n".to_vec()),
            Step::Expect(b"221".to_vec()),
        ]
    }

    /// Runs the steps in `spec` against `answers`, each of which is split at `cut`, followed by
    /// EOF. Pending sends complete before each chunk.
    fn run_script(spec: &[Step], answers: &[&[u8]], cut: usize) -> Next {
        let spec = &spec.to_vec();
        let mut exchange = StepsExchange::default();
        let mut next = exchange.on_connected(spec);
        for answer in answers {
            let (one, two) = answer.split_at(cut.min(answer.len()));
            for piece in [one, two] {
                if next == Next::Send {
                    exchange.on_sent();
                }
                if !piece.is_empty() && matches!(next, Next::More | Next::Send) {
                    next = exchange.receive(spec, piece);
                }
            }
        }
        if matches!(next, Next::More | Next::Send) {
            next = exchange.on_eof(spec);
        }
        next
    }

    proptest! {
        #[test]
        fn the_result_does_not_depend_on_where_answers_are_cut(cut in 0_usize..40) {
            let good: [&[u8]; 3] = [b"220-hello\r\n220 a\r\n", b"250-x\r\n250 y\r\n", b"221 bye\r\n"];
            prop_assert_eq!(run_script(&smtp_steps(), &good, cut), Next::Pass { keep: false });
            let bad: [&[u8]; 2] = [b"220 a\r\n", b"550 no\r\n"];
            prop_assert_eq!(run_script(&smtp_steps(), &bad, cut), Next::Fail(Reason::BadContent));
            prop_assert_eq!(run_script(&smtp_steps(), &bad[..1], cut), Next::Fail(Reason::ClosedEarly));
        }
    }

    #[test]
    fn unmatched_data_beyond_the_limit_fails() {
        let endless = vec![b'x'; 3 * UNMATCHED_BYTES];
        let next = run_script(&smtp_steps(), &[&endless], endless.len());
        assert_eq!(next, Next::Fail(Reason::BadContent));
    }

    #[test]
    fn rescanning_is_bounded_and_a_slow_greeting_passes() {
        let spec = smtp_steps();
        let drip = |bytes: &[u8]| {
            let mut exchange = StepsExchange::default();
            let mut next = exchange.on_connected(&spec);
            let mut taken = 0;
            for byte in bytes {
                if next != Next::More {
                    break;
                }
                next = exchange.receive(&spec, std::slice::from_ref(byte));
                taken += 1;
            }
            (next, taken)
        };
        let (next, taken) = drip(&[b'}'; UNMATCHED_BYTES]);
        assert_eq!(next, Next::Fail(Reason::BadContent));
        assert!(taken < 2_000, "{taken} bytes were accepted");
        let greeting = [&[b'2'; 1_000][..], b"220 a\r\n"].concat();
        assert_eq!(drip(&greeting).0, Next::Send);
    }

    #[test]
    fn eof_after_a_final_send_step_passes() {
        let mut spec = smtp_steps();
        spec.truncate(4);
        let answers: [&[u8]; 2] = [b"220 a\r\n", b"250 y\r\n"];
        assert_eq!(run_script(&spec, &answers, 99), Next::Pass { keep: false });
    }
}
