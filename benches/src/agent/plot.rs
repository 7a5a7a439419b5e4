//! Plots the sweeps as one SVG file.

use std::path::Path;

use watchfire_sweep::{Panel, Scale, Series, render_svg};

use super::Result;
use super::sweep::{Point, Sweep};

/// Writes one panel per sweep to `path`.
pub(super) fn write(path: &Path, sweeps: &[Sweep]) -> Result<()> {
    let panels = Vec::from_iter(sweeps.iter().map(build_panel));
    Ok(std::fs::write(path, render_svg(&[], &panels)?)?)
}

fn build_panel(sweep: &Sweep) -> Panel {
    let series = |name: &str, rate: fn(&Point) -> Option<f64>| Series {
        name: name.to_owned(),
        points: (sweep.points.iter())
            .filter_map(|point| Some((point.offered.into(), rate(point)?)))
            .collect(),
        circled: None,
    };
    Panel {
        title: format!(
            "{} checks, response time {}",
            sweep.kind.word(),
            sweep.latency.label()
        ),
        x_label: "Offered load (probes/s)",
        y_label: "Arrived at the origins (probes/s)",
        scale: Scale::Achieved,
        series: vec![
            series("Watchfire", |point| Some(point.agent.window.rate)),
            series("HAProxy", |point| Some(point.haproxy?.rate)),
        ],
    }
}
