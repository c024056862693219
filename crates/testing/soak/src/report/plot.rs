//! Plots the samples of a run over time, one panel for each kind of figure.

use plotters::coord::Shift;
use plotters::prelude::{
    ChartBuilder, Color as _, DrawingArea, EmptyElement, FontTransform, IntoDrawingArea as _,
    IntoFont as _, LineSeries, PathElement, RGBColor, SVGBackend, Text, WHITE,
};

use crate::monitor::{GIB, MIB, Sample, Usage};
use crate::plan::Demand;

const WIDTH: u32 = 1_100;
const PANEL_HEIGHT: u32 = 210;
const FONT: (&str, i32) = ("sans-serif", 13);
const TITLE: (&str, i32) = ("sans-serif", 16);

const GREY: RGBColor = RGBColor(110, 110, 110);
const COLOURS: [RGBColor; 3] = [
    RGBColor(38, 84, 124),
    RGBColor(193, 80, 62),
    RGBColor(64, 145, 108),
];

/// A shorter step gets no name, which would cover that of the next.
const NAMED_SHARE_MIN: f64 = 0.014;
/// A shorter sample, as at the end of a step, has too few operations for a rate.
const SAMPLE_SECONDS_MIN: f64 = 2.0;
/// Servers count their CPU time in whole seconds, so the plot adds up this many samples.
const CPU_SAMPLES: usize = 6;

/// Minutes since the start of the run, and a figure.
type Line = Vec<(f64, f64)>;

#[derive(Clone, Copy)]
enum Axis {
    Linear,
    Logarithmic,
}

struct Panel {
    title: &'static str,
    axis: Axis,
    lines: Vec<Line>,
}

/// A step, from its first minute to its last.
struct Span {
    name: &'static str,
    start: f64,
    end: f64,
}

pub(super) fn render(samples: &[Sample]) -> anyhow::Result<String> {
    let mut timed = Vec::new();
    let mut spans = Vec::new();
    let mut minute = 0.0;

    for of_step in samples.chunk_by(|earlier, later| earlier.step == later.step) {
        let start = minute;
        for sample in of_step {
            minute += sample.seconds / 60.0;
            timed.push((minute, sample));
        }

        spans.push(Span {
            name: of_step[0].step.name(),
            start,
            end: minute,
        });
    }
    timed.retain(|(_, sample)| sample.seconds >= SAMPLE_SECONDS_MIN);

    let panels = panels(&timed);
    let size = (WIDTH, PANEL_HEIGHT * panels.len() as u32);

    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        root.fill(&WHITE)?;

        for (area, panel) in root.split_evenly((panels.len(), 1)).iter().zip(&panels) {
            draw(area, panel, &spans, minute)?;
        }
        root.present()?;
    }
    Ok(svg)
}

fn panels(timed: &[(f64, &Sample)]) -> Vec<Panel> {
    let line = |figure: &dyn Fn(&Sample) -> Option<f64>| {
        let point = |&(minute, sample)| Some((minute, figure(sample)?));
        Line::from_iter(timed.iter().filter_map(point))
    };

    let server_counts = timed.iter().map(|(_, sample)| sample.servers.len());
    let server_count = server_counts.max().unwrap_or(0);
    let of_each_server = |figure: fn(&Usage) -> Option<f64>| {
        let of_one =
            |number: usize| line(&|sample| sample.servers.get(number)?.as_ref().and_then(figure));
        Vec::from_iter((0..server_count).map(of_one))
    };

    let logarithm = |milliseconds: f64| (milliseconds > 0.0).then(|| milliseconds.log10().max(0.0));

    vec![
        Panel {
            title: "Operations per second: successful (blue), and failed or not sent (red)",
            axis: Axis::Linear,
            lines: vec![
                line(&|sample| Some(sample.succeeded as f64 / sample.seconds)),
                line(&|sample| Some(sample.unserved as f64 / sample.seconds)),
            ],
        },
        Panel {
            title: "Latency from the due time, ms: p99 (blue) and maximum (red)",
            axis: Axis::Logarithmic,
            lines: vec![
                line(&|sample| logarithm(sample.p99_ms)),
                line(&|sample| logarithm(sample.max_ms)),
            ],
        },
        Panel {
            title: "Resident memory of each server, MiB",
            axis: Axis::Linear,
            lines: of_each_server(|usage| Some(usage.memory_bytes / MIB)),
        },
        Panel {
            title: "CPU of all servers per successful operation, µs",
            axis: Axis::Linear,
            lines: vec![timed.chunks(CPU_SAMPLES).filter_map(cpu_point).collect()],
        },
        Panel {
            title: "Data files of each server, GiB",
            axis: Axis::Linear,
            lines: of_each_server(|usage| Some(usage.data_bytes? / GIB)),
        },
    ]
}

/// Returns `None` unless the load has run and the servers have responded during all these samples.
fn cpu_point(timed: &[(f64, &Sample)]) -> Option<(f64, f64)> {
    let mut cpu_seconds = 0.0;
    let mut operations = 0;

    for (_, sample) in timed {
        if sample.step.demand() == Demand::None {
            return None;
        }
        cpu_seconds += sample.cpu_seconds?;
        operations += sample.succeeded;
    }

    let (minute, _) = timed.last()?;
    (operations > 0).then(|| (*minute, cpu_seconds * 1e6 / operations as f64))
}

fn draw(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    panel: &Panel,
    spans: &[Span],
    minutes: f64,
) -> anyhow::Result<()> {
    /// The room above the highest figure.
    const HEADROOM: f64 = 1.1;

    let figures = panel.lines.iter().flatten().map(|(_, figure)| *figure);
    let top = HEADROOM * figures.fold(0.01, f64::max);

    let label = |figure: &f64| match panel.axis {
        Axis::Linear => format!("{}", (figure * 1000.0).round() / 1000.0),
        Axis::Logarithmic => format!("{:.0}", 10f64.powf(*figure)),
    };

    let mut chart = ChartBuilder::on(area)
        .caption(panel.title, TITLE)
        .margin(8)
        .margin_right(30)
        .x_label_area_size(22)
        .y_label_area_size(55)
        .build_cartesian_2d(0.0..minutes, 0.0..top)?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .max_light_lines(0)
        .y_labels(6)
        .x_label_formatter(&|minute| format!("{} min", (minute * 10.0).round() / 10.0))
        .y_label_formatter(&label)
        .label_style(FONT)
        .draw()?;

    let downwards = FONT.into_font().transform(FontTransform::Rotate90);
    for span in spans {
        let border = [(span.start, 0.0), (span.start, top)];
        chart.draw_series([PathElement::new(border, GREY.mix(0.4))])?;

        if span.end - span.start >= NAMED_SHARE_MIN * minutes {
            let name = Text::new(span.name, (13, 3), downwards.color(&GREY));
            chart.draw_series([EmptyElement::at((span.start, top)) + name])?;
        }
    }

    for (line, colour) in panel.lines.iter().zip(COLOURS.iter().cycle()) {
        chart.draw_series(LineSeries::new(line.iter().copied(), colour))?;
    }
    Ok(())
}
