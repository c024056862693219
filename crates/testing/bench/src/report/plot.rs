//! The plot: the comparison with TiKV, or else each result relative to its goal and the latency
//! percentiles.

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::{
    ChartBuilder, Circle, Color as _, DrawingArea, EmptyElement, IntoDrawingArea as _,
    IntoLogRange as _, LineSeries, PathElement, RED, RGBColor, Rectangle, SVGBackend, Text, WHITE,
};

use super::headline::{self, Row};
use super::{Report, format_value};
use crate::scenario::{Line, Run, Verdict};

const WIDTH: u32 = 960;
const ROW: u32 = 26;
/// The height of one workload's interval.
const INTERVAL_ROW: u32 = 5;
const MARGIN: u32 = 60;
const CURVES: u32 = 360;
const FONT: (&str, i32) = ("sans-serif", 13);
const TITLE: (&str, i32) = ("sans-serif", 16);
/// Bars are clamped at 10× the goal.
const ATTAINMENT_MAX: f64 = 10.0;
const ATTAINMENT_MIN: f64 = 0.1;

const GOOD: RGBColor = RGBColor(64, 145, 108);
const BAD: RGBColor = RGBColor(193, 80, 62);
const GREY: RGBColor = RGBColor(60, 60, 60);
const PALETTE: [RGBColor; 6] = [
    RGBColor(38, 84, 124),
    RGBColor(193, 80, 62),
    RGBColor(64, 145, 108),
    RGBColor(201, 160, 60),
    RGBColor(120, 81, 169),
    RGBColor(90, 90, 90),
];

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(super) fn render(report: &Report) -> Result<String> {
    match headline::beside_tikv(report).as_slice() {
        [] => render_goals(report),
        rows => render_beside_tikv(rows),
    }
}

fn render_beside_tikv(rows: &[Row]) -> Result<String> {
    let height = rows.iter().map(height_of).sum::<u32>() + 2 * MARGIN;

    svg_of(height, |root| draw_beside_tikv(root, rows))
}

/// Returns the SVG of a white area that `draw` fills.
fn svg_of(height: u32, draw: impl FnOnce(&Area<'_>) -> Result<()>) -> Result<String> {
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
        root.fill(&WHITE)?;
        draw(&root)?;
        root.present()?;
    }
    Ok(svg)
}

/// Returns the pixels for the label of a row and the intervals of its workloads.
fn height_of(row: &Row) -> u32 {
    ROW + INTERVAL_ROW * row.lines.len() as u32
}

/// Draws each workload as a dot on its confidence interval. The axis is logarithmic, so that half
/// is as far from TiKV as double.
fn draw_beside_tikv(area: &Area<'_>, rows: &[Row]) -> Result<()> {
    /// The logarithm of a ratio of 1.
    const TIKV: f64 = 0.0;

    let workloads = rows.iter().flat_map(|row| &row.lines);
    let positions = Vec::from_iter(workloads.filter_map(positions_of).flatten());
    let left_end = positions.iter().copied().fold(-2.0, f64::min).floor();
    let right_end = positions.iter().copied().fold(2.0, f64::max).ceil();
    let top = f64::from(rows.iter().map(height_of).sum::<u32>());

    let caption = "Operations per server CPU-second ÷ TiKV: each workload with its confidence \
                   interval, and geometric means";
    let mut chart = ChartBuilder::on(area)
        .caption(caption, TITLE)
        .margin(24)
        .x_label_area_size(30)
        .build_cartesian_2d(left_end..right_end, 0.0..top)?;
    chart
        .configure_mesh()
        .disable_mesh()
        .disable_y_axis()
        .x_labels((right_end - left_end) as usize + 1)
        .x_label_formatter(&|position| format!("{}×", position.exp2()))
        .label_style(FONT)
        .draw()?;

    let mut lines = vec![PathElement::new([(TIKV, 0.0), (TIKV, top)], GREY)];
    let mut dots = Vec::new();
    let mut level = top;

    for row in rows {
        let border = [(left_end, level), (right_end, level)];
        lines.push(PathElement::new(border, GREY.mix(0.15)));

        let label = format!("{}: {}×", row.label, format_value(row.mean));
        let text = EmptyElement::at((left_end, level)) + Text::new(label, (0, 5), FONT);
        chart.draw_series([text])?;

        level -= f64::from(ROW - INTERVAL_ROW);
        for [low, result, high] in row.lines.iter().filter_map(positions_of) {
            lines.push(PathElement::new([(low, level), (high, level)], GOOD));
            dots.push(Circle::new((result, level), 2, GREY.filled()));
            level -= f64::from(INTERVAL_ROW);
        }
        level -= f64::from(INTERVAL_ROW);
    }

    chart.draw_series(lines)?;
    chart.draw_series(dots)?;
    Ok(())
}

/// Returns the lower bound, the result and the upper bound of a workload on the logarithmic axis.
fn positions_of(workload: &Line) -> Option<[f64; 3]> {
    /// The interval of a single round has no bounds.
    const RATIO_MAX: f64 = 64.0;

    let result = workload.value?;
    let (low, high) = workload.interval().unwrap_or((result, result));

    Some([low, result, high].map(|ratio| ratio.clamp(1.0 / RATIO_MAX, RATIO_MAX).log2()))
}

fn render_goals(report: &Report) -> Result<String> {
    let goals: Vec<(&Line, f64)> = report
        .lines
        .iter()
        .filter_map(|line| Some((line, line.attainment()?)))
        .collect();
    let open: Vec<&Run> = report
        .runs
        .iter()
        .filter(|run| run.place == "open")
        .collect();
    let bars = ROW * u32::try_from(goals.len().max(1)).unwrap_or(1) + 2 * MARGIN;
    let curves = if open.is_empty() { 0 } else { CURVES };

    svg_of(bars + curves, |root| {
        let (upper, lower) = root.split_vertically(bars);
        draw_bars(&upper, &goals)?;
        if !open.is_empty() {
            draw_curves(&lower, &open)?;
        }
        Ok(())
    })
}

/// Draws one bar per goal, from the goal to the result. Better results extend to the right.
fn draw_bars(area: &Area<'_>, goals: &[(&Line, f64)]) -> Result<()> {
    let rows = goals.len().max(1) as f64;
    let mut chart = ChartBuilder::on(area)
        .caption(
            "result relative to the goal (1 = goal, higher is better)",
            TITLE,
        )
        .margin(12)
        .x_label_area_size(30)
        .build_cartesian_2d((ATTAINMENT_MIN..ATTAINMENT_MAX).log_scale(), 0.0..rows)?;
    chart
        .configure_mesh()
        .disable_y_mesh()
        .disable_y_axis()
        .x_label_formatter(&|value| format!("{value:.1}"))
        .label_style(FONT)
        .draw()?;
    for (at, (line, attainment)) in goals.iter().enumerate() {
        let bottom = rows - 1.0 - at as f64;
        let color = match line.verdict() {
            Verdict::Met => GOOD,
            _ => BAD,
        };
        let end = attainment.clamp(ATTAINMENT_MIN, ATTAINMENT_MAX);
        let corners = [(1.0, bottom + 0.2), (end, bottom + 0.8)];
        let label = format!("{}  {}", line.scenario, format_value(*attainment));
        let bar = Rectangle::new(corners, color.mix(0.6).filled());
        let text =
            EmptyElement::at((ATTAINMENT_MIN, bottom + 0.72)) + Text::new(label, (6, 0), FONT);
        chart.draw_series([bar])?;
        chart.draw_series([text])?;
    }
    let goal = PathElement::new([(1.0, 0.0), (1.0, rows)], RED.stroke_width(1));
    chart.draw_series([goal])?;
    Ok(())
}

/// Draws latency by percentile. Each step to the right is 10× rarer.
fn draw_curves(area: &Area<'_>, runs: &[&Run]) -> Result<()> {
    let points = |run: &Run| {
        let found = run.sample.latency_us;
        let all = [found.p50, found.p90, found.p99, found.p999];
        let at = [0.5f64, 0.9, 0.99, 0.999].map(|share| -(1.0 - share).log10());
        at.into_iter().zip(all).collect::<Vec<_>>()
    };
    let all = runs.iter().flat_map(|run| points(run)).map(|(_, y)| y);
    let (low, high) = all.fold((f64::MAX, 1.0f64), |(low, high), y| {
        (low.min(y), high.max(y))
    });
    let low = low.max(1.0) * 0.8;
    let mut chart = ChartBuilder::on(area)
        .caption("latency in an open loop at half of the capacity, µs", TITLE)
        .margin(12)
        .x_label_area_size(30)
        .y_label_area_size(60)
        .build_cartesian_2d(0.2..3.6, (low..high.max(low * 2.0) * 1.3).log_scale())?;
    chart
        .configure_mesh()
        .x_label_formatter(&|x| format!("{:.4} %", 100.0 * (1.0 - 10f64.powf(-x))))
        .y_label_formatter(&|y| format_value(*y))
        .label_style(FONT)
        .draw()?;
    for (run, color) in runs.iter().zip(PALETTE.iter().cycle()) {
        let points = points(run);
        let last = points.last().copied();
        let line = LineSeries::new(points.iter().copied(), color.stroke_width(2));
        chart.draw_series(line)?;
        let dots = points.iter().map(|at| Circle::new(*at, 3, color.filled()));
        chart.draw_series(dots)?;
        if let Some(end) = last {
            let name = run.load.split(',').next().unwrap_or_default().to_owned();
            let text = EmptyElement::at(end) + Text::new(name, (8, -6), FONT);
            chart.draw_series([text])?;
        }
    }
    Ok(())
}
