//! The remarks about a part of a configuration, and whether its origins are usable.

use crate::converted::Converted;
use crate::remark::{Remark, Severity};

#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) remarks: Vec<Remark>,
    /// The first recorded reason to comment out the affected origins, if there is one.
    disabled: Option<String>,
}

impl Findings {
    /// Records a remark about an inexact conversion that does not require commenting out origins.
    pub(crate) fn remark(&mut self, line: usize, message: impl Into<String>, help: &str) {
        self.remarks.push(Remark::new(line, message, help));
    }

    pub(crate) fn note(&mut self, line: usize, message: String, help: &str) {
        let note = Remark::new(line, message, help).with_severity(Severity::Note);
        self.remarks.push(note);
    }

    /// Records a remark about an inexact conversion that can cause wrong verdicts. The affected
    /// origins are commented out.
    pub(crate) fn disable(&mut self, line: usize, message: impl Into<String>, help: &str) {
        self.block(Remark::new(line, message, help));
    }

    /// Records `remark` as a reason to comment out the affected origins.
    pub(crate) fn block(&mut self, mut remark: Remark) {
        self.disabled.get_or_insert_with(|| remark.message.clone());
        remark
            .message
            .push_str("; the affected origins are commented out");
        self.remarks.push(remark);
    }

    /// Moves the remarks to `out`. Returns the reason to comment out the origins, if any.
    pub(crate) fn finish(mut self, out: &mut Converted) -> Option<String> {
        out.findings.append(&mut self.remarks);
        self.disabled
    }
}
