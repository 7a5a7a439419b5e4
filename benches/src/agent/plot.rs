//! Plots the sweeps as one SVG file.

use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use super::Result;
use super::sweep::{Point, Sweep};

const PANEL_PIXELS: (u32, u32) = (480, 360);
const AGENT_COLOR: RGBColor = RGBColor(0xd4, 0x4d, 0x1c);
const HAPROXY_COLOR: RGBColor = RGBColor(0x2a, 0x6f, 0xb0);
const SCHEDULE_COLOR: RGBColor = RGBColor(0xb0, 0xb0, 0xb0);

/// Writes one panel per sweep to `path`, two in each row.
pub(super) fn write(path: &Path, sweeps: &[Sweep]) -> Result<()> {
    let (rows, columns) = (sweeps.len().div_ceil(2), sweeps.len().min(2));
    let size = (
        PANEL_PIXELS.0 * columns as u32,
        PANEL_PIXELS.1 * rows as u32,
    );
    let root = SVGBackend::new(path, size).into_drawing_area();
    root.fill(&WHITE)?;
    for (panel, sweep) in root.split_evenly((rows, columns)).iter().zip(sweeps) {
        draw_panel(panel, sweep)?;
    }
    Ok(root.present()?)
}

fn draw_panel(panel: &DrawingArea<SVGBackend<'_>, Shift>, sweep: &Sweep) -> Result<()> {
    let series = |rate: fn(&Point) -> Option<f64>| -> Vec<(f64, f64)> {
        let points = sweep.points.iter();
        points
            .filter_map(|point| Some((f64::from(point.offered) / 1e3, rate(point)? / 1e3)))
            .collect()
    };
    let agent = series(|point| Some(point.agent.window.rate));
    let haproxy = series(|point| Some(point.haproxy?.rate));
    let x_max = agent.iter().map(|point| point.0).fold(1.0, f64::max) * 1.04;
    // The space above the highest rate holds the legend.
    let y_max = (agent.iter().chain(&haproxy).map(|point| point.1)).fold(1.0, f64::max) * 1.4;
    let title = format!(
        "{} checks, response time {}",
        sweep.kind.word(),
        sweep.latency.label()
    );
    let mut chart = ChartBuilder::on(panel)
        .caption(title, ("sans-serif", 20))
        .margin(14)
        .x_label_area_size(42)
        .y_label_area_size(54)
        .build_cartesian_2d(0.0..x_max, 0.0..y_max)?;
    chart
        .configure_mesh()
        .x_desc("Offered load (1,000 probes/s)")
        .y_desc("Arrived at the origins (1,000 probes/s)")
        .x_label_formatter(&|value| format!("{value}"))
        .y_label_formatter(&|value| format!("{value}"))
        .label_style(("sans-serif", 15))
        .max_light_lines(0)
        .bold_line_style(BLACK.mix(0.08))
        .draw()?;
    let diagonal = vec![(0.0, 0.0), (x_max.min(y_max), x_max.min(y_max))];
    for (name, color, points) in [
        ("On schedule", SCHEDULE_COLOR, diagonal),
        ("HAProxy", HAPROXY_COLOR, haproxy),
        ("Watchfire", AGENT_COLOR, agent),
    ] {
        if points.is_empty() {
            continue;
        }
        let style = color.filled().stroke_width(2);
        let point_size = if color == SCHEDULE_COLOR { 0 } else { 3 };
        chart
            .draw_series(LineSeries::new(points, style).point_size(point_size))?
            .label(name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .label_font(("sans-serif", 15))
        .background_style(WHITE.mix(0.85))
        .draw()?;
    Ok(())
}
