//! Draws the report's line charts as SVG files.

use std::path::{Path, PathBuf};

use plotters::prelude::*;

/// The labels and the scale of a chart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chart<'a> {
    /// The title above the chart.
    pub title: &'a str,
    /// The label of the horizontal axis.
    pub x_label: &'a str,
    /// The label of the vertical axis.
    pub y_label: &'a str,
    /// Whether the horizontal axis is logarithmic, which requires positive x values.
    pub log_x: bool,
}

/// One line of a chart.
#[derive(Clone, Debug)]
pub struct Series {
    /// The name of the line in the legend.
    pub name: String,
    /// The points of the line, sorted by x.
    pub points: Vec<(f64, f64)>,
}

/// The error for a chart that could not be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot draw {}: {message}; check that its folder exists and can be written", path.display())]
pub struct PlotError {
    path: PathBuf,
    message: String,
}

/// Returns the empirical cumulative distribution of `values` as a series called `name`.
#[must_use]
pub(crate) fn cumulative_distribution(name: &str, values: &[f64]) -> Series {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let n = sorted.len() as f64;
    let steps = sorted
        .iter()
        .enumerate()
        .map(|(i, &value)| (value, (i + 1) as f64 / n));
    Series {
        name: name.to_owned(),
        points: steps.collect(),
    }
}

/// Draws `series` as a line chart and writes it to the SVG file `path`.
///
/// # Errors
///
/// Returns an error if the file cannot be written.
pub(crate) fn write_line_chart(
    path: &Path,
    chart: Chart<'_>,
    series: &[Series],
) -> Result<(), PlotError> {
    draw_chart(path, chart, series).map_err(|error| PlotError {
        path: path.to_owned(),
        message: error.to_string(),
    })
}

const COLOURS: [RGBColor; 6] = [
    RGBColor(0xd4, 0x4d, 0x1c),
    RGBColor(0x2a, 0x6f, 0xb0),
    RGBColor(0x5b, 0x8c, 0x3a),
    RGBColor(0x8a, 0x4f, 0xa3),
    RGBColor(0x80, 0x80, 0x80),
    RGBColor(0xc2, 0x9b, 0x0c),
];

fn draw_chart(
    path: &Path,
    chart: Chart<'_>,
    series: &[Series],
) -> Result<(), Box<dyn std::error::Error>> {
    let points = || series.iter().flat_map(|line| line.points.iter().copied());
    let x_max = points().map(|point| point.0).fold(1.0, f64::max);
    let x_min = points().map(|point| point.0).fold(x_max, f64::min);
    let y_max = points().map(|point| point.1).fold(0.0, f64::max).max(1e-9) * 1.05;
    let root = SVGBackend::new(path, (760, 440)).into_drawing_area();
    root.fill(&WHITE)?;
    let mut builder = ChartBuilder::on(&root);
    builder
        .caption(chart.title, ("sans-serif", 18))
        .margin(12)
        .x_label_area_size(44)
        .y_label_area_size(64);
    // Linear and logarithmic axes have different types, so a macro shares the drawing code.
    macro_rules! draw_on {
        ($x:expr) => {{
            let mut area = builder.build_cartesian_2d($x, 0.0..y_max)?;
            area.configure_mesh()
                .x_desc(chart.x_label)
                .y_desc(chart.y_label)
                .light_line_style(WHITE)
                .draw()?;
            for (line, colour) in series.iter().zip(COLOURS.iter().cycle()) {
                let style = colour.stroke_width(2);
                area.draw_series(LineSeries::new(line.points.iter().copied(), style))?
                    .label(line.name.as_str())
                    .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
                if line.points.len() <= 20 {
                    let dots = line
                        .points
                        .iter()
                        .map(|&at| Circle::new(at, 3, colour.filled()));
                    area.draw_series(dots)?;
                }
            }
            area.configure_series_labels()
                .background_style(WHITE.mix(0.85))
                .border_style(BLACK.mix(0.4))
                .position(SeriesLabelPosition::MiddleRight)
                .draw()?;
        }};
    }
    if chart.log_x {
        draw_on!((x_min..x_max).log_scale());
    } else {
        draw_on!(0.0..x_max);
    }
    root.present()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distribution_rises_to_one() {
        let series = cumulative_distribution("d", &[3.0, 1.0, 2.0, 4.0]);
        assert_eq!(
            series.points,
            [(1.0, 0.25), (2.0, 0.5), (3.0, 0.75), (4.0, 1.0)]
        );
    }

    #[test]
    fn the_error_names_the_path_in_a_missing_directory() {
        let chart = Chart {
            title: "t",
            x_label: "x",
            y_label: "y",
            log_x: false,
        };
        let path = Path::new("no-such-folder/chart.svg");
        let error =
            write_line_chart(path, chart, &[cumulative_distribution("d", &[1.0])]).unwrap_err();
        assert!(error.to_string().contains("no-such-folder/chart.svg"));
    }
}
