//! Draws line charts as SVG.

use std::error::Error;

use plotters::coord::Shift;
use plotters::prelude::*;

const PANEL_PIXELS: (u32, u32) = (520, 380);
const FONT: &str = "sans-serif";
const COLORS: [RGBColor; 6] = [
    RGBColor(0xd4, 0x4d, 0x1c),
    RGBColor(0x2a, 0x6f, 0xb0),
    RGBColor(0x1b, 0x8a, 0x5a),
    RGBColor(0x8e, 0x4f, 0xa8),
    RGBColor(0xb8, 0x86, 0x0b),
    RGBColor(0x44, 0x44, 0x44),
];
const DIAGONAL_COLOR: RGBColor = RGBColor(0xb0, 0xb0, 0xb0);

/// One chart, whose horizontal axis is linear and begins at zero.
#[derive(Clone, Debug)]
pub struct Panel {
    /// The heading.
    pub title: String,
    /// The quantity and the unit of the horizontal axis.
    pub x_label: &'static str,
    /// The quantity and the unit of the vertical axis.
    pub y_label: &'static str,
    /// The scale of the vertical axis.
    pub scale: Scale,
    /// The lines. A line's color depends on its index, so it is the same in all panels.
    pub series: Vec<Series>,
}

/// The scale of a vertical axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// A linear scale from zero.
    Linear,
    /// A linear scale for an achieved rate, with a diagonal at which it equals the offered rate.
    Achieved,
    /// A logarithmic scale, on which values that are not positive are omitted.
    Logarithmic,
}

/// One line of a [`Panel`].
#[derive(Clone, Debug)]
pub struct Series {
    /// The entry in the legend.
    pub name: String,
    /// The points, from left to right.
    pub points: Vec<(f64, f64)>,
    /// The horizontal position of a point that is circled.
    pub circled: Option<f64>,
}

/// Returns an SVG document with two of the `panels` in each row, below the lines of `heading`.
///
/// # Errors
///
/// Fails if the layout is impossible.
pub fn render_svg(heading: &[String], panels: &[Panel]) -> Result<String, Box<dyn Error>> {
    let (rows, columns) = (panels.len().div_ceil(2).max(1), panels.len().clamp(1, 2));
    let top = 28 * heading.len() as u32;
    let size = (
        PANEL_PIXELS.0 * columns as u32,
        PANEL_PIXELS.1 * rows as u32 + top,
    );
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        root.fill(&WHITE)?;
        for (index, line) in (0..).zip(heading) {
            let font = (FONT, if index == 0 { 24 } else { 16 });
            root.draw(&Text::new(line.as_str(), (20, 12 + 28 * index), font))?;
        }
        let areas = root.margin(top, 0, 0, 0).split_evenly((rows, columns));
        for (area, panel) in areas.iter().zip(panels) {
            draw_panel(area, panel)?;
        }
        root.present()?;
    }
    Ok(svg)
}

fn draw_panel(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    panel: &Panel,
) -> Result<(), Box<dyn Error>> {
    let is_logarithmic = panel.scale == Scale::Logarithmic;
    let project = |series: &Series| -> Vec<(f64, f64)> {
        let points = series.points.iter();
        let points = points.map(|&(x, y)| (x, if is_logarithmic { y.log10() } else { y }));
        points.filter(|point| point.1.is_finite()).collect()
    };
    let all = Vec::from_iter(panel.series.iter().flat_map(project));
    let x_max = all.iter().map(|it| it.0).reduce(f64::max).unwrap_or(1.0) * 1.04;
    let lowest = all.iter().map(|it| it.1).reduce(f64::min).unwrap_or(0.0);
    let highest = all.iter().map(|it| it.1).reduce(f64::max).unwrap_or(0.0);
    // The space above the highest value holds the legend.
    let (y_min, y_max) = if is_logarithmic {
        (lowest.floor(), (highest + 0.5).ceil())
    } else {
        (0.0, if highest > 0.0 { highest * 1.35 } else { 1.0 })
    };
    let mut chart = ChartBuilder::on(area)
        .caption(&panel.title, (FONT, 20))
        .margin(14)
        .x_label_area_size(42)
        .y_label_area_size(68)
        .build_cartesian_2d(0.0..x_max, y_min..y_max)?;
    let decades = (y_max - y_min) as usize;
    chart
        .configure_mesh()
        .x_desc(panel.x_label)
        .y_desc(panel.y_label)
        .x_labels(8)
        .y_labels(if is_logarithmic { decades + 1 } else { 8 })
        .x_label_formatter(&|x| format_tick(*x))
        .y_label_formatter(&|y| format_tick(if is_logarithmic { 10_f64.powf(*y) } else { *y }))
        .label_style((FONT, 15))
        .max_light_lines(0)
        .bold_line_style(BLACK.mix(0.08))
        .draw()?;
    let legend = |style: ShapeStyle| {
        move |(x, y): (i32, i32)| PathElement::new([(x, y), (x + 18, y)], style)
    };
    if panel.scale == Scale::Achieved {
        let (end, style) = (x_max.min(y_max), DIAGONAL_COLOR.stroke_width(1));
        chart
            .draw_series(LineSeries::new([(0.0, 0.0), (end, end)], style))?
            .label("On schedule")
            .legend(legend(style));
    }
    for (series, color) in panel.series.iter().zip(COLORS.iter().cycle()) {
        let points = project(series);
        if points.is_empty() {
            continue;
        }
        let circled = points.iter().filter(|it| Some(it.0) == series.circled);
        chart.draw_series(circled.map(|it| Circle::new(*it, 8, color.stroke_width(2))))?;
        let style = color.filled().stroke_width(2);
        chart
            .draw_series(LineSeries::new(points, style).point_size(3))?
            .label(&series.name)
            .legend(legend(style));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .label_font((FONT, 15))
        .background_style(WHITE.mix(0.85))
        .draw()?;
    Ok(())
}

/// Formats the value of a tick without rounding noise, and abbreviates thousands.
fn format_tick(value: f64) -> String {
    let rounded = (value * 1e4).round() / 1e4;
    if rounded >= 1e3 {
        format!("{}k", rounded / 1e3)
    } else {
        rounded.to_string()
    }
}
