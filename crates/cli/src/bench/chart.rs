//! Draws measurements, such as benchmark results, as line or scatter charts in SVG.

use plotters::prelude::*;

/// Width and height of a chart, in pixels.
const SIZE: (u32, u32) = (800, 480);

/// A line with more points than this is a curve, whose points get no marks.
const MARKED_POINTS_MAX: usize = 100;

/// Colours that people with a colour vision deficiency can distinguish.
const COLOURS: [RGBColor; 4] =
    [RGBColor(0, 114, 178), RGBColor(230, 159, 0), RGBColor(213, 94, 0), RGBColor(0, 158, 115)];

/// One line of a chart.
#[derive(Clone, Debug)]
pub struct Series {
    /// The name in the legend.
    pub name: String,
    /// The points, from left to right.
    pub points: Vec<(f64, f64)>,
    /// Draws a dot at each point instead of a line.
    pub dots: bool,
    /// The number of the colour: series with the same number have the same colour.
    pub colour: usize,
}

/// The scale of the vertical axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// From 0.
    Linear,
    /// From 1, with equal distances between powers of ten.
    Logarithmic,
}

/// Draws a chart as SVG, with `x_name` and `y_name` as the titles of the axes.
///
/// # Errors
///
/// A message if the chart cannot be drawn.
pub fn chart(
    x_name: &str,
    y_name: &str,
    scale: Scale,
    all_series: &[Series],
) -> Result<String, String> {
    let mut svg = String::new();
    let backend = SVGBackend::with_string(&mut svg, SIZE);
    let drawn = draw(&backend.into_drawing_area(), [x_name, y_name], scale, all_series);
    drawn.map_err(|error| format!("the chart cannot be drawn: {error}"))?;
    Ok(svg)
}

type Area<'a> = DrawingArea<SVGBackend<'a>, plotters::coord::Shift>;
type DrawResult = Result<(), DrawingAreaErrorKind<std::io::Error>>;

fn draw(
    area: &Area<'_>,
    [x_name, y_name]: [&str; 2],
    scale: Scale,
    all_series: &[Series],
) -> DrawResult {
    let height = |y: f64| match scale {
        Scale::Linear => y,
        Scale::Logarithmic => y.max(1.0).log10(),
    };
    let label = |height: &f64| match scale {
        Scale::Linear => format!("{height}"),
        Scale::Logarithmic => format!("{:.0}", 10_f64.powf(*height)),
    };

    let points = || all_series.iter().flat_map(|series| &series.points);
    let x_max = points().map(|point| point.0).fold(1.0, f64::max);
    let y_max = points().map(|point| height(point.1)).fold(0.1, f64::max);

    area.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(area)
        .margin(16)
        .x_label_area_size(40)
        .y_label_area_size(70)
        .build_cartesian_2d(0.0..x_max * 1.05, 0.0..y_max * 1.1)?;
    chart.configure_mesh().x_desc(x_name).y_desc(y_name).y_label_formatter(&label).draw()?;

    for series in all_series {
        let colour = COLOURS[series.colour % COLOURS.len()];
        let points = series.points.iter().map(|(x, y)| (*x, height(*y)));
        if series.dots {
            let dot = move |(x, y)| Circle::new((x + 10, y), 3, colour.filled());
            let dots = points.map(|at| Circle::new(at, 3, colour.filled()));
            chart.draw_series(dots)?.label(&series.name).legend(dot);
        } else {
            let line = move |(x, y)| PathElement::new([(x, y), (x + 20, y)], colour);
            let mark = if series.points.len() > MARKED_POINTS_MAX { 0 } else { 3 };
            let curve = LineSeries::new(points, colour.stroke_width(2)).point_size(mark);
            chart.draw_series(curve)?.label(&series.name).legend(line);
        }
    }

    // Our linear charts fall towards the right, and our logarithmic ones rise.
    let free_corner = match scale {
        Scale::Linear => SeriesLabelPosition::UpperRight,
        Scale::Logarithmic => SeriesLabelPosition::LowerRight,
    };
    chart
        .configure_series_labels()
        .position(free_corner)
        .background_style(WHITE.mix(0.6))
        .border_style(BLACK)
        .draw()?;
    area.present()
}
