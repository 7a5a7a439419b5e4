//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `write_report`")]
#[doc(hidden)]
pub fn write(folder: &Path, scale: &Scale, step: &dyn Fn(&str)) -> Result<(), ReportError> {
    write_report(folder, scale, step)
}
