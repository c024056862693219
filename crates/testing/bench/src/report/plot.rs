//! The plot: the comparison with TiKV, or else each result relative to its goal and the latency
//! percentiles.

use anyhow::{Result, anyhow};
use plotters::coord::Shift;
use plotters::prelude::{
    ChartBuilder, Circle, Color as _, DrawingArea, EmptyElement, IntoDrawingArea as _,
    IntoLogRange as _, LineSeries, PathElement, RED, RGBColor, Rectangle, SVGBackend, Text, WHITE,
};

use super::headline::{self, Row};
use super::{Report, format_value};
use crate::scenario::{Line, Run, Target, Verdict};

const WIDTH: u32 = 960;
const ROW: u32 = 26;
/// A row with its label above its bar.
const TALL_ROW: u32 = 44;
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
    let height = TALL_ROW * rows.len() as u32 + 2 * MARGIN;

    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
        root.fill(&WHITE).map_err(|error| failed(&error))?;
        draw_beside_tikv(&root, rows)?;
        root.present().map_err(|error| failed(&error))?;
    }
    Ok(svg)
}

/// Draws a bar for the mean of each row, a line for its range, and a mark for its goal.
fn draw_beside_tikv(area: &Area<'_>, rows: &[Row]) -> Result<()> {
    const TIKV: f64 = 1.0;
    const RIGHT_END_MIN: f64 = 2.5;

    let right_end = rows
        .iter()
        .map(|row| row.highest)
        .fold(RIGHT_END_MIN, f64::max)
        * 1.05;
    let top = rows.len() as f64;

    let caption = "Operations per server CPU-second ÷ TiKV (bar: mean, line: range, red: goal)";
    let mut chart = ChartBuilder::on(area)
        .caption(caption, TITLE)
        .margin(12)
        .x_label_area_size(30)
        .build_cartesian_2d(0.0..right_end, 0.0..top)
        .map_err(|error| failed(&error))?;
    chart
        .configure_mesh()
        .disable_mesh()
        .disable_y_axis()
        .x_label_formatter(&|value| format!("{value:.1}×"))
        .label_style(FONT)
        .draw()
        .map_err(|error| failed(&error))?;

    let mut lines = vec![PathElement::new([(TIKV, 0.0), (TIKV, top)], GREY.mix(0.4))];

    for (position, row) in rows.iter().enumerate() {
        let bottom = top - 1.0 - position as f64;
        let middle = bottom + 0.3;

        let corners = [(0.0, middle - 0.2), (row.mean, middle + 0.2)];
        let bar = Rectangle::new(corners, GOOD.mix(0.6).filled());
        chart.draw_series([bar]).map_err(|error| failed(&error))?;

        let label = format!("{}: {}×", row.label, format_value(row.mean));
        let text = EmptyElement::at((0.0, bottom + 0.85)) + Text::new(label, (2, 0), FONT);
        chart.draw_series([text]).map_err(|error| failed(&error))?;

        let range = [(row.lowest, middle), (row.highest, middle)];
        lines.push(PathElement::new(range, GREY.stroke_width(2)));

        if let Some(Target::AtLeast(goal)) = row.target() {
            let mark = [(goal, middle - 0.25), (goal, middle + 0.25)];
            lines.push(PathElement::new(mark, BAD.stroke_width(2)));
        }
    }

    chart.draw_series(lines).map_err(|error| failed(&error))?;
    Ok(())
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
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, (WIDTH, bars + curves)).into_drawing_area();
        root.fill(&WHITE).map_err(|error| failed(&error))?;
        let (upper, lower) = root.split_vertically(bars);
        draw_bars(&upper, &goals)?;
        if !open.is_empty() {
            draw_curves(&lower, &open)?;
        }
        root.present().map_err(|error| failed(&error))?;
    }
    Ok(svg)
}

fn failed(error: &dyn std::fmt::Display) -> anyhow::Error {
    anyhow!("failed to draw the plot: {error}")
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
        .build_cartesian_2d((ATTAINMENT_MIN..ATTAINMENT_MAX).log_scale(), 0.0..rows)
        .map_err(|error| failed(&error))?;
    chart
        .configure_mesh()
        .disable_y_mesh()
        .disable_y_axis()
        .x_label_formatter(&|value| format!("{value:.1}"))
        .label_style(FONT)
        .draw()
        .map_err(|error| failed(&error))?;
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
        chart.draw_series([bar]).map_err(|error| failed(&error))?;
        chart.draw_series([text]).map_err(|error| failed(&error))?;
    }
    let goal = PathElement::new([(1.0, 0.0), (1.0, rows)], RED.stroke_width(1));
    chart.draw_series([goal]).map_err(|error| failed(&error))?;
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
        .build_cartesian_2d(0.2..3.6, (low..high.max(low * 2.0) * 1.3).log_scale())
        .map_err(|error| failed(&error))?;
    chart
        .configure_mesh()
        .x_label_formatter(&|x| format!("{:.4} %", 100.0 * (1.0 - 10f64.powf(-x))))
        .y_label_formatter(&|y| format_value(*y))
        .label_style(FONT)
        .draw()
        .map_err(|error| failed(&error))?;
    for (run, color) in runs.iter().zip(PALETTE.iter().cycle()) {
        let points = points(run);
        let last = points.last().copied();
        let line = LineSeries::new(points.iter().copied(), color.stroke_width(2));
        chart.draw_series(line).map_err(|error| failed(&error))?;
        let dots = points.iter().map(|at| Circle::new(*at, 3, color.filled()));
        chart.draw_series(dots).map_err(|error| failed(&error))?;
        if let Some(end) = last {
            let name = run.load.split(',').next().unwrap_or_default().to_owned();
            let text = EmptyElement::at(end) + Text::new(name, (8, -6), FONT);
            chart.draw_series([text]).map_err(|error| failed(&error))?;
        }
    }
    Ok(())
}
