//! The capacity search and the charts that `watchfire bench` and `watchfire-benches` share.

mod chart;
mod search;

pub use chart::{Panel, Scale, Series, render_svg};
pub use search::Search;
