//! The remarks about a part of a configuration, and whether its origins are usable.

use crate::converted::Converted;
use crate::remark::Remark;

#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) remarks: Vec<Remark>,
    /// The first recorded reason to comment out the affected origins, if there is one.
    disabled: Option<String>,
}

impl Findings {
    /// Records a remark about an inexact conversion that does not require commenting out origins.
    pub(crate) fn remark(&mut self, line: usize, what: impl Into<String>, help: &str) {
        self.remarks.push(Remark::new(line, what, help));
    }

    /// Records a remark about an inexact conversion that can cause wrong verdicts. The affected
    /// origins are commented out.
    pub(crate) fn disable(&mut self, line: usize, what: impl Into<String>, help: &str) {
        let mut remark = Remark::new(line, what, help);
        self.disabled.get_or_insert_with(|| remark.what.clone());
        remark
            .what
            .push_str("; the affected origins are commented out");
        self.remarks.push(remark);
    }

    /// Moves the remarks to `out`. Returns the reason to comment out the origins, if any.
    pub(crate) fn finish(mut self, out: &mut Converted) -> Option<String> {
        out.remarks.append(&mut self.remarks);
        self.disabled
    }
}
