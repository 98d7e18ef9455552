//! The chart for `--plot`: throughput and latency over time, and latency by percentile.
//!
//! The SVG is written directly, as in the simulator: a few line charts take less code than configuring a
//! plotting library.

use std::fmt::Write;

use hdrhistogram::Histogram;

use crate::tally::{Slot, Tally};

const WIDTH: f64 = 860.0;
const MARGIN_LEFT: f64 = 84.0;
const MARGIN_RIGHT: f64 = 44.0;
const PANEL_HEIGHT: f64 = 190.0;
const TITLE_HEIGHT: f64 = 44.0;
const PANEL_GAP: f64 = 62.0;
/// A colour from the Okabe-Ito palette, which is colour-blind safe.
const BLUE: &str = "#0072b2";
const ORANGE: &str = "#d55e00";
const GREEN: &str = "#009e73";
const BLACK: &str = "#000000";
/// The highest percentile drawn, as a number of nines.
const MAX_NINES: f64 = 5.0;

pub struct Figure<'a> {
    pub title: &'a str,
    pub tally: &'a Tally,
    pub slot_seconds: f64,
    /// The length of the measurement window, in seconds.
    pub seconds: f64,
}

/// A panel: its position and its vertical axis.
struct Panel {
    top: f64,
    scale: Scale,
}

#[derive(Clone, Copy)]
enum Scale {
    /// From zero to this value.
    Linear(f64),
    /// A logarithmic scale in microseconds, given by its lowest and highest base-10 exponents.
    Log(i32, i32),
}

impl Scale {
    /// Creates a linear scale from zero to a round number no less than `max`.
    fn up_to(max: f64) -> Self {
        let power = 10_f64.powf(max.max(1.0).log10().floor());
        let steps = (max.max(1.0) / power * 2.0).ceil() / 2.0;
        Self::Linear(steps * power)
    }

    /// Creates a logarithmic scale that covers `min..=max`.
    fn around(min: u64, max: u64) -> Self {
        let low = (min.max(1) as f64).log10().floor() as i32;
        let high = (max.max(1) as f64).log10().ceil() as i32;
        Self::Log(low, high.max(low + 1))
    }

    /// The position of a value on the axis, from 0 to 1.
    fn fraction(self, value: f64) -> f64 {
        match self {
            Self::Linear(max) => value / max,
            Self::Log(low, high) => {
                (value.max(1.0).log10() - f64::from(low)) / f64::from(high - low)
            }
        }
    }

    /// Returns the value and label of each tick.
    fn ticks(self) -> Vec<(f64, String)> {
        match self {
            Self::Linear(max) => {
                let tick = |step: u32| max * f64::from(step) / 4.0;
                (0..=4).map(|step| (tick(step), format!("{:.0}", tick(step)))).collect()
            }
            Self::Log(low, high) => {
                let tick = |power: i32| 10_f64.powi(power);
                (low..=high).map(|power| (tick(power), format_micros(tick(power)))).collect()
            }
        }
    }
}

/// Formats a tick value, given in microseconds, with a suitable unit.
fn format_micros(micros: f64) -> String {
    match micros {
        ..1e3 => format!("{micros:.0} µs"),
        ..1e6 => format!("{:.0} ms", micros / 1e3),
        _ => format!("{:.0} s", micros / 1e6),
    }
}

impl Panel {
    fn y(&self, value: f64) -> f64 {
        PANEL_HEIGHT.mul_add(1.0 - self.scale.fraction(value), self.top)
    }

    fn draw_frame(&self, out: &mut String, title: &str) {
        let title_y = self.top - 10.0;
        text(out, MARGIN_LEFT, title_y, "start", BLACK, title);
        for (value, label) in self.scale.ticks() {
            let y = self.y(value);
            line(out, [MARGIN_LEFT, y, WIDTH - MARGIN_RIGHT, y], "#dddddd");
            text(out, MARGIN_LEFT - 8.0, y + 4.0, "end", "#444444", &label);
        }
    }

    /// Draws a line through `(x, value)` points, where `x` ranges from 0 to 1.
    fn draw_curve(&self, out: &mut String, colour: &str, points: impl Iterator<Item = (f64, f64)>) {
        let points: Vec<String> = points
            .map(|(fraction, value)| format!("{:.1},{:.1}", x_position(fraction), self.y(value)))
            .collect();
        append(
            out,
            format_args!(
                "<polyline fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\" points=\"{}\"/>\n",
                points.join(" ")
            ),
        );
    }

    fn draw_x_labels(&self, out: &mut String, ticks: impl Iterator<Item = (f64, String)>) {
        for (fraction, label) in ticks {
            text(
                out,
                x_position(fraction),
                self.top + PANEL_HEIGHT + 18.0,
                "middle",
                "#444444",
                &label,
            );
        }
    }

    /// Writes the names of the curves to the right of the title.
    fn draw_legend(&self, out: &mut String, names: &[(&str, &str)]) {
        for (index, (name, colour)) in names.iter().rev().enumerate() {
            let right = 70.0_f64.mul_add(-(index as f64), WIDTH - MARGIN_RIGHT);
            text(out, right, self.top - 10.0, "end", colour, name);
        }
    }
}

fn x_position(fraction: f64) -> f64 {
    (WIDTH - MARGIN_LEFT - MARGIN_RIGHT).mul_add(fraction, MARGIN_LEFT)
}

fn append(out: &mut String, args: std::fmt::Arguments<'_>) {
    out.write_fmt(args).expect("writing to a String can't fail");
}

fn line(out: &mut String, [x1, y1, x2, y2]: [f64; 4], colour: &str) {
    append(
        out,
        format_args!(
            "<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\" stroke=\"{colour}\"/>\n"
        ),
    );
}

fn text(out: &mut String, x: f64, y: f64, anchor: &str, colour: &str, content: &str) {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    append(
        out,
        format_args!(
            "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" fill=\"{colour}\">{content}</text>\n"
        ),
    );
}

/// Renders the figure as an SVG document.
pub fn svg(figure: &Figure<'_>) -> String {
    let height = TITLE_HEIGHT + 3.0 * (PANEL_HEIGHT + PANEL_GAP);
    let mut out = String::new();
    append(
        &mut out,
        format_args!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
             font-family=\"sans-serif\" font-size=\"12\">\n\
             <rect width=\"{WIDTH}\" height=\"{height}\" fill=\"white\"/>\n"
        ),
    );
    text(&mut out, MARGIN_LEFT, 20.0, "start", BLACK, figure.title);
    let top = |index: u32| f64::from(index).mul_add(PANEL_HEIGHT + PANEL_GAP, TITLE_HEIGHT + 16.0);
    draw_throughput(&mut out, figure, top(0));
    draw_latency_over_time(&mut out, figure, top(1));
    draw_percentiles(&mut out, figure.tally, top(2));
    out.push_str("</svg>\n");
    out
}

/// Yields each slot's horizontal midpoint, the slot, and its duration. The last slot may be shorter.
fn slots<'a>(figure: &'a Figure<'_>) -> impl Iterator<Item = (f64, &'a Slot, f64)> {
    figure.tally.slots.iter().enumerate().map(|(index, slot)| {
        let start = index as f64 * figure.slot_seconds;
        let duration = figure.slot_seconds.min(figure.seconds - start).max(1e-3);
        ((start + duration / 2.0) / figure.seconds.max(1e-3), slot, duration)
    })
}

fn time_ticks(figure: &Figure<'_>) -> impl Iterator<Item = (f64, String)> {
    let seconds = figure.seconds;
    (0..=5_u32).map(move |step| {
        let fraction = f64::from(step) / 5.0;
        (fraction, format!("{:.1} s", fraction * seconds))
    })
}

fn draw_throughput(out: &mut String, figure: &Figure<'_>, top: f64) {
    let rate = |slot: &Slot, duration: f64| slot.latencies.len() as f64 / duration;
    let error_rate = |slot: &Slot, duration: f64| slot.errors as f64 / duration;
    let max = slots(figure)
        .map(|(_, slot, duration)| rate(slot, duration).max(error_rate(slot, duration)))
        .fold(0.0, f64::max);
    let panel = Panel { top, scale: Scale::up_to(max) };
    panel.draw_frame(out, "Operations per second");
    panel.draw_legend(out, &[("answered", BLUE), ("errors", ORANGE)]);
    let successes =
        slots(figure).map(|(fraction, slot, duration)| (fraction, rate(slot, duration)));
    panel.draw_curve(out, BLUE, successes);
    let errors =
        slots(figure).map(|(fraction, slot, duration)| (fraction, error_rate(slot, duration)));
    panel.draw_curve(out, ORANGE, errors);
    panel.draw_x_labels(out, time_ticks(figure));
}

fn draw_latency_over_time(out: &mut String, figure: &Figure<'_>, top: f64) {
    let non_empty = || slots(figure).filter(|(_, slot, _)| !slot.latencies.is_empty());
    let min = non_empty().map(|(_, slot, _)| slot.latencies.value_at_quantile(0.5)).min();
    let max = non_empty().map(|(_, slot, _)| slot.latencies.max()).max();
    let panel = Panel { top, scale: Scale::around(min.unwrap_or(1), max.unwrap_or(1)) };
    panel.draw_frame(out, "Latency over time");
    panel.draw_legend(out, &[("p50", GREEN), ("p99", BLUE), ("max", ORANGE)]);
    for (quantile, colour) in [(0.5, GREEN), (0.99, BLUE), (1.0, ORANGE)] {
        let latency = |slot: &Slot| slot.latencies.value_at_quantile(quantile) as f64;
        panel.draw_curve(
            out,
            colour,
            non_empty().map(|(fraction, slot, _)| (fraction, latency(slot))),
        );
    }
    panel.draw_x_labels(out, time_ticks(figure));
}

fn draw_percentiles(out: &mut String, tally: &Tally, top: f64) {
    let non_empty = || tally.by_kind().into_iter().filter(|(_, histogram)| !histogram.is_empty());
    let min = non_empty().map(|(_, histogram)| histogram.min()).min();
    let max = non_empty().map(|(_, histogram)| histogram.max()).max();
    let panel = Panel { top, scale: Scale::around(min.unwrap_or(1), max.unwrap_or(1)) };
    panel.draw_frame(out, "Latency by percentile");
    let colours = [("put", ORANGE), ("get", BLUE), ("rmw", GREEN)];
    let legend: Vec<_> = colours
        .into_iter()
        .filter(|(name, _)| non_empty().any(|(kind, _)| kind == *name))
        .collect();
    panel.draw_legend(out, &legend);
    for (name, histogram) in non_empty() {
        let colour = colours.iter().find(|(kind, _)| *kind == name).map_or(BLACK, |entry| entry.1);
        panel.draw_curve(out, colour, percentile_points(histogram));
    }
    let ticks = ["0", "90 %", "99 %", "99.9 %", "99.99 %", "99.999 %"];
    panel.draw_x_labels(
        out,
        (0..).zip(ticks).map(|(nines, label)| (f64::from(nines) / MAX_NINES, label.into())),
    );
}

/// Latencies on a logarithmic percentile axis (90 %, 99 %, …), up to the highest percentile that the sample
/// count supports.
fn percentile_points(histogram: &Histogram<u64>) -> impl Iterator<Item = (f64, f64)> {
    const STEPS: u32 = 100;
    let max_nines = (histogram.len() as f64).log10().min(MAX_NINES);
    (0..=STEPS).map(move |step| {
        let nines = max_nines * f64::from(step) / f64::from(STEPS);
        let quantile = 1.0 - 10_f64.powf(-nines);
        (nines / MAX_NINES, histogram.value_at_quantile(quantile) as f64)
    })
}

#[cfg(test)]
mod tests;
