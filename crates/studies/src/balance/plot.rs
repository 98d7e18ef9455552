//! Plots efficiency against metadata size, with one panel per skew.
//!
//! The SVG is written directly, since three curves take less code than setting up a plotting library.

use std::fmt::Write;

use super::study::{Point, Study};

const PANEL_WIDTH: f64 = 340.0;
const PANEL_HEIGHT: f64 = 260.0;
const MARGIN_LEFT: f64 = 56.0;
const MARGIN_TOP: f64 = 48.0;
const PANEL_GAP: f64 = 28.0;
/// Space below the panels for tick labels, the axis title and the legend.
const MARGIN_BOTTOM: f64 = 84.0;
/// Blue, orange and green that colour-blind people can tell apart (Okabe and Ito).
const STRATEGIES: [(u8, &str, &str); 3] = [
    (1, "#0072b2", "1: T random tokens per node, partition by token value"),
    (2, "#d55e00", "2: T random tokens per node, equal partitions"),
    (3, "#009e73", "3: equal partitions placed by plan (Stator)"),
];

/// The logarithmic x axis, with its bounds as powers of ten.
#[derive(Clone, Copy)]
struct Axis {
    low: i32,
    high: i32,
}

impl Axis {
    fn for_points(points: &[Point]) -> Self {
        let logs = || points.iter().map(|point| (point.bytes.max(1) as f64).log10());
        let low = logs().fold(f64::INFINITY, f64::min).floor().max(0.0) as i32;
        let high = logs().fold(0.0, f64::max).ceil() as i32;
        Self { low, high: high.max(low + 1) }
    }

    /// Returns the x coordinate of `bytes` in a panel that starts at `left`.
    fn x(self, left: f64, bytes: f64) -> f64 {
        let fraction = (bytes.log10() - f64::from(self.low)) / f64::from(self.high - self.low);
        PANEL_WIDTH.mul_add(fraction, left)
    }
}

fn y(efficiency: f64) -> f64 {
    PANEL_HEIGHT.mul_add(1.0 - efficiency, MARGIN_TOP)
}

/// Renders the figure as an SVG document.
pub fn svg(study: &Study, points: &[Point]) -> String {
    let axis = Axis::for_points(points);
    let panels = study.exponents.len() as f64;
    let (width, height) = (
        panels.mul_add(PANEL_WIDTH + PANEL_GAP, MARGIN_LEFT),
        MARGIN_TOP + PANEL_HEIGHT + MARGIN_BOTTOM,
    );
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n"
    );
    let title = format!(
        "Load-balance efficiency (mean over most), S = {}, N = {}, {} keys, {} seeds",
        study.size.nodes,
        study.size.replicas,
        study.keys,
        study.seeds.end - study.seeds.start,
    );
    text(&mut out, (MARGIN_LEFT, 16.0), "start", &title);
    for (index, exponent) in study.exponents.iter().enumerate() {
        let left = (index as f64).mul_add(PANEL_WIDTH + PANEL_GAP, MARGIN_LEFT);
        let skew = if *exponent > 0.0 { format!("zipf {exponent}") } else { "uniform".to_owned() };
        text(&mut out, (left + PANEL_WIDTH / 2.0, MARGIN_TOP - 8.0), "middle", &skew);
        grid(&mut out, axis, left, index == 0);
        for (number, colour, _) in STRATEGIES {
            // Exact comparison is safe, since both values are copies of the same setting.
            let has_exponent = |point: &&Point| point.exponent.total_cmp(exponent).is_eq();
            let line: Vec<&Point> = (points.iter().filter(has_exponent))
                .filter(|point| point.strategy.number() == number)
                .collect();
            curve(&mut out, axis, left, &line, colour);
        }
    }
    let title_y = MARGIN_TOP + PANEL_HEIGHT + 36.0;
    text(
        &mut out,
        (MARGIN_LEFT + (width - MARGIN_LEFT) / 2.0, title_y),
        "middle",
        "bytes that each node must know",
    );
    for (index, (_, colour, name)) in STRATEGIES.iter().enumerate() {
        let x = (index as f64).mul_add((width - MARGIN_LEFT) / 3.0, MARGIN_LEFT);
        let (legend_y, line_end) = (title_y + 24.0, x + 18.0);
        line(
            &mut out,
            (x, legend_y),
            (line_end, legend_y),
            &format!("stroke=\"{colour}\" stroke-width=\"2\""),
        );
        text(&mut out, (line_end + 6.0, legend_y + 4.0), "start", name);
    }
    out.push_str("</svg>\n");
    out
}

fn grid(out: &mut String, axis: Axis, left: f64, has_labels: bool) {
    let grey = "stroke=\"#dddddd\"";
    for tenth in (0..=10).step_by(2) {
        let share = f64::from(tenth) / 10.0;
        line(out, (left, y(share)), (left + PANEL_WIDTH, y(share)), grey);
        if has_labels {
            text(out, (left - 6.0, y(share) + 4.0), "end", &format!("{share:.1}"));
        }
    }
    for power in axis.low..=axis.high {
        let bytes = 10_f64.powi(power);
        let x = axis.x(left, bytes);
        line(out, (x, y(0.0)), (x, y(1.0)), grey);
        let label = match power {
            ..3 => format!("{bytes}"),
            3..6 => format!("{} k", 10_u32.pow(power as u32 - 3)),
            _ => format!("{} M", 10_f64.powi(power - 6)),
        };
        text(out, (x, y(0.0) + 16.0), "middle", &label);
    }
}

/// Draws the means as a line, over a band from the worst seed to the best.
fn curve(out: &mut String, axis: Axis, left: f64, points: &[&Point], colour: &str) {
    let coordinates = |point: &Point, share: f64| {
        format!("{:.1},{:.1}", axis.x(left, point.bytes.max(1) as f64), y(share))
    };
    let means: Vec<String> = points.iter().map(|point| coordinates(point, point.mean())).collect();
    let worst = points.iter().map(|point| coordinates(point, point.range().0));
    let best = points.iter().rev().map(|point| coordinates(point, point.range().1));
    let area: Vec<String> = worst.chain(best).collect();
    // Writing to a string can't fail.
    let _ = writeln!(
        out,
        "<polygon points=\"{}\" fill=\"{colour}\" fill-opacity=\"0.15\"/>\n\
         <polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>",
        area.join(" "),
        means.join(" "),
    );
}

type Position = (f64, f64);

fn line(out: &mut String, from: Position, to: Position, style: &str) {
    let ((x1, y1), (x2, y2)) = (from, to);
    let _ = writeln!(
        out,
        "<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\" {style}/>"
    );
}

fn text(out: &mut String, (x, y): Position, anchor: &str, text: &str) {
    let _ = writeln!(out, "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>");
}
