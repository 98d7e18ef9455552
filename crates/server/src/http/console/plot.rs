//! Small time series plots, rendered on the server and coloured by the stylesheet. The newest value is at the
//! right edge.

use maud::{Markup, html};

use super::format;
use crate::http::history;

const WIDTH: f64 = 320.0;
const HEIGHT: f64 = 96.0;
/// The time span of a plot.
const WINDOW_MINUTES: usize = history::MAX_SAMPLES / 60;

pub(super) struct Series {
    pub(super) name: &'static str,
    /// The CSS class that sets the series' colour.
    pub(super) class: &'static str,
    /// The values, oldest first. `None` marks a gap in the data.
    pub(super) values: Vec<Option<f64>>,
}

pub(super) struct Plot {
    pub(super) title: &'static str,
    pub(super) unit: &'static str,
    /// The number of values that span the full width.
    pub(super) slots: usize,
    pub(super) series: Vec<Series>,
}

impl Plot {
    /// Renders the chart as a figure with a title.
    pub(super) fn draw(&self) -> Markup {
        html! { figure class="plot" { figcaption { strong { (self.title) } } (self.chart()) } }
    }

    /// Renders the curves, the axes and a legend with the latest values.
    pub(super) fn chart(&self) -> Markup {
        let y_max = ceiling(self.series.iter().flat_map(|series| &series.values).flatten());
        let last = |series: &Series| series.values.last().copied().flatten();
        let curves = html! {
            svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                aria-label={ (self.title) " over the last " (WINDOW_MINUTES) " minutes" } {
                (gridlines(HEIGHT))
                @for series in &self.series {
                    @for run in runs(&series.values, self.slots, y_max, HEIGHT) {
                        polyline class={ "curve " (series.class) } points=(run) {}
                    }
                }
            }
        };
        html! {
            (with_axes(self.unit, y_max, &curves))
            ul class="key" {
                @for series in &self.series {
                    li {
                        span class={ "swatch " (series.class) } {}
                        (series.name) " "
                        strong { @match last(series) { Some(latest) => (format::number(latest)), None => "–" } }
                    }
                }
            }
        }
    }
}

/// Renders a sparkline clipped to `y_max`, with a horizontal line at `threshold`.
pub(super) fn sparkline(
    values: &[f64],
    slots: usize,
    y_max: f64,
    unit: &str,
    threshold: Option<f64>,
) -> Markup {
    let values: Vec<Option<f64>> = values.iter().map(|value| Some(value.min(y_max))).collect();
    with_axes(
        unit,
        y_max,
        &html! {
            svg class="spark" viewBox={ "0 0 " (WIDTH) " 40" } preserveAspectRatio="none" aria-hidden="true" {
                (gridlines(40.0))
                @if let Some(threshold) = threshold {
                    @let y = 40.0 - 40.0 * threshold / y_max;
                    line class="mark" x1="0" x2=(WIDTH) y1=(y) y2=(y) {}
                }
                @for run in runs(&values, slots, y_max, 40.0) {
                    polyline class="curve" points=(run) {}
                }
            }
        },
    )
}

/// Adds axis labels to an SVG drawing. The labels are HTML, since SVG text would be stretched along with the
/// drawing.
fn with_axes(unit: &str, y_max: f64, drawing: &Markup) -> Markup {
    html! {
        div class="chart" {
            div class="unit" { (unit) }
            div class="y-axis" { @for value in [y_max, y_max / 2.0, 0.0] { span { (tick(value)) } } }
            (drawing)
            div class="time-axis" {
                span { (WINDOW_MINUTES) " min ago" } span { (WINDOW_MINUTES / 2) " min ago" } span { "now" }
            }
        }
    }
}

/// Renders a gridline for each y-axis label.
fn gridlines(height: f64) -> Markup {
    html! { @for y in [0.0, height / 2.0, height] { line class="rule" x1="0" x2=(WIDTH) y1=(y) y2=(y) {} } }
}

/// Formats a y-axis label without losing digits.
fn tick(value: f64) -> String {
    if value >= 1000.0 { format::number(value) } else { ((value * 1e6).round() / 1e6).to_string() }
}

pub(super) fn bar(fraction: f64, class: &str) -> Markup {
    let width = (fraction.clamp(0.0, 1.0) * 1000.0).round() / 10.0;
    html! {
        svg class="bar" viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true" {
            rect class="rest" width="100" height="8" {}
            rect class={ "part " (class) } width=(width) height="8" {}
        }
    }
}

/// Splits `values` at gaps and returns the SVG points of each run.
fn runs(values: &[Option<f64>], slots: usize, y_max: f64, height: f64) -> Vec<String> {
    let values = &values[values.len().saturating_sub(slots)..];
    let step = WIDTH / (slots.max(2) - 1) as f64;
    let first = WIDTH - step * values.len().saturating_sub(1) as f64;
    let point = |(index, value): (usize, &Option<f64>)| {
        let (x, y) = (first + step * index as f64, height - height * (*value)? / y_max);
        Some(format!("{x:.1},{y:.1}"))
    };
    let points: Vec<Option<String>> = values.iter().enumerate().map(point).collect();
    let unbroken = points.split(Option::is_none).filter(|run| !run.is_empty());
    unbroken
        .map(|run| match run {
            // A line needs two points.
            [Some(point)] => format!("{point} {point}"),
            _ => run.iter().flatten().map(String::as_str).collect::<Vec<_>>().join(" "),
        })
        .collect()
}

/// Rounds the largest value up to 1, 2 or 5 times a power of ten.
pub(super) fn ceiling<'a>(values: impl Iterator<Item = &'a f64>) -> f64 {
    let max = values.copied().filter(|value| value.is_finite()).fold(0.0, f64::max);
    if max <= 0.0 {
        return 1.0;
    }
    let power = 10_f64.powf(max.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0];
    let rounded = steps.into_iter().map(|step| step * power).find(|step| *step >= max);
    rounded.unwrap_or(10.0 * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_right_aligned_and_split_at_gaps() {
        let values = [Some(0.0), Some(1.0), None, Some(2.0), Some(2.0)];
        assert_eq!(runs(&values, 5, 2.0, 10.0), ["0.0,10.0 80.0,5.0", "240.0,0.0 320.0,0.0"]);
        assert_eq!(runs(&values[3..], 5, 2.0, 10.0), ["240.0,0.0 320.0,0.0"]);
        assert_eq!(runs(&values, 2, 2.0, 10.0), ["0.0,0.0 320.0,0.0"], "older values are dropped");
        assert_eq!(runs(&[Some(1.0)], 5, 1.0, 10.0), ["320.0,0.0 320.0,0.0"], "a dot");
        assert!(runs(&[], 5, 1.0, 10.0).is_empty());
    }

    #[test]
    fn axes_have_value_and_time_labels() {
        let series = vec![Series { name: "p50", class: "first", values: vec![Some(0.04)] }];
        let html = Plot { title: "Gets", unit: "ms", slots: 5, series }.draw().0;
        for axis in [
            r#""unit">ms</div>"#,
            r#""y-axis"><span>0.05</span><span>0.025</span><span>0</span></div>"#,
            r#""time-axis"><span>10 min ago</span><span>5 min ago</span><span>now</span></div>"#,
        ] {
            assert!(html.contains(axis), "{axis}: {html}");
        }
    }

    #[test]
    fn ceiling_rounds_up_maximum() {
        let y_max = |values: &[f64]| format::number(ceiling(values.iter()));
        assert_eq!(y_max(&[]), "1");
        assert_eq!(y_max(&[0.0]), "1");
        assert_eq!(y_max(&[3.0, 17.0]), "20");
        assert_eq!(y_max(&[5.0]), "5");
        assert_eq!(y_max(&[0.03]), "0.05");
        assert_eq!(y_max(&[f64::INFINITY, 900.0]), format::count(1000));
    }
}
