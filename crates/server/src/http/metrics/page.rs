//! Writes counters, gauges and histograms through `prometheus-client`.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use stator_node::Distribution;

/// The labels of one sample, which may be empty.
pub(super) type Labels = Vec<(&'static str, String)>;

pub(super) struct MetricsPage<'a>(DescriptorEncoder<'a>);

impl<'a> MetricsPage<'a> {
    pub(super) const fn new(encoder: DescriptorEncoder<'a>) -> Self {
        Self(encoder)
    }

    /// Writes a counter family. `_total` is appended to the name.
    pub(super) fn counters(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, f64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, value) in samples {
            let exemplar: Option<&Exemplar<NoLabelSet, f64>> = None;
            metric.encode_family(&labels)?.encode_counter(&value, exemplar)?;
        }
        Ok(())
    }

    /// Writes a counter without labels.
    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.counters(name, help, [(Labels::new(), value as f64)])
    }

    /// Writes a gauge family.
    pub(super) fn gauges(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, f64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value) in samples {
            metric.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    /// Writes a gauge without labels.
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.gauges(name, help, [(Labels::new(), value)])
    }

    /// Writes a histogram family. Bounds and sum are divided by `unit` to match the unit in the name.
    pub(super) fn histograms<'d>(
        &mut self,
        name: &str,
        help: &str,
        unit: f64,
        samples: impl IntoIterator<Item = (Labels, &'d Distribution)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, values) in samples {
            let bounds = values.bounds.iter().map(|&bound| bound as f64 / unit);
            let buckets: Vec<(f64, u64)> =
                bounds.chain([f64::INFINITY]).zip(values.counts.iter().copied()).collect();
            let sum = values.sum as f64 / unit;
            metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(
                sum,
                values.count(),
                &buckets,
                None,
            )?;
        }
        Ok(())
    }
}

/// The divisor for exporting microsecond histograms in seconds.
pub(super) const MICROS_PER_SECOND: f64 = 1e6;

pub(super) fn label(name: &'static str, value: impl Into<String>) -> Labels {
    vec![(name, value.into())]
}

pub(super) const fn flag(value: bool) -> f64 {
    if value { 1.0 } else { 0.0 }
}

pub(super) const fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}
