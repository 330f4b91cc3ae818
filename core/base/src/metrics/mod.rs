//! Metrics in the Prometheus text format, version 0.0.4, collected at scrape time.
//!
//! The encoder is that of the `prometheus` crate. `prometheus-client` cannot write the sample timestamps that
//! metrics-server requires of `/metrics/resource`, and writes the bucket label `le="1"` as `le="1.0"`.

mod process;

use std::collections::HashMap;

use prometheus::TextEncoder;
use prometheus::proto::{self, Bucket, LabelPair, Metric, MetricFamily};

use crate::Timestamp;
pub use process::process_metrics;

/// The content type of [`Exposition::finish`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Label names and values, in output order.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

/// The type of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricType {
    /// A value that only increases.
    Counter,
    /// A value that increases and decreases.
    Gauge,
    /// A [`Histogram`].
    Histogram,
}

/// Observations counted in `N` buckets. The caller keeps the upper bounds, which many histograms share.
#[derive(Clone, Debug)]
pub struct Histogram<const N: usize> {
    buckets: [u64; N],
    count: u64,
    sum: f64,
}

impl<const N: usize> Default for Histogram<N> {
    fn default() -> Self {
        Self { buckets: [0; N], count: 0, sum: 0.0 }
    }
}

impl<const N: usize> Histogram<N> {
    /// Counts a value.
    pub fn observe(&mut self, bounds: &[f64; N], value: f64) {
        if let Some(index) = bounds.iter().position(|bound| value <= *bound) {
            self.buckets[index] += 1;
        }
        self.count += 1;
        self.sum += value;
    }

    /// Whether nothing was observed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

/// Builder of a scrape response. Samples belong to the family that was started last.
///
/// Samples of a family that have the same labels are added up, because Prometheus drops a repeated series and alerts.
#[derive(Default)]
pub struct Exposition {
    families: Vec<MetricFamily>,
    /// The position of each series in the last family, by its labels.
    positions: HashMap<String, usize>,
}

impl Exposition {
    /// Starts a metric family, unless it is the current one.
    pub fn family(&mut self, name: &str, kind: MetricType, help: &str) {
        if self.families.last().is_some_and(|family| family.name() == name) {
            return;
        }
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(match kind {
            MetricType::Counter => proto::MetricType::COUNTER,
            MetricType::Gauge => proto::MetricType::GAUGE,
            MetricType::Histogram => proto::MetricType::HISTOGRAM,
        });
        self.families.push(family);
        self.positions.clear();
    }

    /// Adds a sample to a counter or a gauge, with the time at which it was measured if that is not now.
    pub fn sample(&mut self, labels: Labels<'_>, value: f64, at: Option<Timestamp>) {
        let Some(metric) = self.series(labels) else { return };
        let value = metric.get_gauge().get_value() + value;
        // The encoder reads the one that matches the family's type.
        let (mut counter, mut gauge) = (proto::Counter::default(), proto::Gauge::default());
        counter.set_value(value);
        gauge.set_value(value);
        metric.set_counter(counter);
        metric.set_gauge(gauge);
        metric.set_timestamp_ms(at.map_or(0, Timestamp::as_millisecond));
    }

    /// Adds an integer sample to a counter or a gauge.
    pub fn count(&mut self, labels: Labels<'_>, value: impl TryInto<i64>) {
        #[expect(clippy::cast_precision_loss, reason = "samples are floats by definition")]
        self.sample(labels, value.try_into().unwrap_or(i64::MAX) as f64, None);
    }

    /// Adds a series to a histogram family.
    pub fn histogram<const N: usize>(&mut self, labels: Labels<'_>, bounds: &[f64; N], observed: &Histogram<N>) {
        let Some(metric) = self.series(labels) else { return };
        let earlier = metric.get_histogram();
        let mut earlier_counts = earlier.get_bucket().iter().map(Bucket::cumulative_count);
        let mut cumulative = 0;
        let buckets = bounds.iter().zip(observed.buckets).map(|(bound, count)| {
            cumulative += count;
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(*bound);
            bucket.set_cumulative_count(cumulative + earlier_counts.next().unwrap_or(0));
            bucket
        });
        let mut histogram = proto::Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(earlier.get_sample_count() + observed.count);
        histogram.set_sample_sum(earlier.get_sample_sum() + observed.sum);
        metric.set_histogram(histogram);
    }

    /// Returns the response body. Families without samples are omitted.
    #[must_use]
    pub fn finish(mut self) -> String {
        self.families.retain(|family| !family.get_metric().is_empty());
        // Encoding fails only for a family without a name or without samples.
        TextEncoder::new().encode_to_string(&self.families).unwrap_or_default()
    }

    /// Returns the current family's series with these labels, which is zero at first.
    fn series(&mut self, labels: Labels<'_>) -> Option<&mut Metric> {
        debug_assert!(!self.families.is_empty(), "a sample needs a family");
        let all = self.families.last_mut()?.mut_metric();
        let key = labels.iter().flat_map(|(name, value)| [*name, "=", *value, "\0"]).collect();
        let position = *self.positions.entry(key).or_insert_with(|| {
            all.push(metric(labels));
            all.len() - 1
        });
        all.get_mut(position)
    }
}

fn metric(labels: Labels<'_>) -> Metric {
    let pair = |(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    };
    Metric::from_label(labels.iter().map(pair).collect())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn output_has_escaped_labels_timestamps_and_integer_bucket_bounds() {
        let mut out = Exposition::default();
        out.family("empty", MetricType::Gauge, "Omitted");
        out.family("requests_total", MetricType::Counter, "Requests");
        out.count(&[("path", "x\"y\\z\n")], 7_u64);
        out.family("requests_total", MetricType::Counter, "Requests");
        out.sample(&[], 1.5, Timestamp::from_second(100).ok());
        out.family("seconds", MetricType::Histogram, "Durations");
        let (bounds, mut observed) = ([0.5, 1.0], Histogram::default());
        for value in [0.25, 1.0, 4.0] {
            observed.observe(&bounds, value);
        }
        out.histogram(&[("verb", "GET")], &bounds, &observed);
        expect![[r#"
            # HELP requests_total Requests
            # TYPE requests_total counter
            requests_total{path="x\"y\\z\n"} 7
            requests_total 1.5 100000
            # HELP seconds Durations
            # TYPE seconds histogram
            seconds_bucket{verb="GET",le="0.5"} 1
            seconds_bucket{verb="GET",le="1"} 2
            seconds_bucket{verb="GET",le="+Inf"} 3
            seconds_sum{verb="GET"} 5.25
            seconds_count{verb="GET"} 3
        "#]]
        .assert_eq(&out.finish());
    }

    #[test]
    fn samples_with_the_same_labels_are_added_up() {
        let mut out = Exposition::default();
        out.family("requests_total", MetricType::Counter, "Requests");
        for (verb, count) in [("GET", 1), ("PUT", 2), ("GET", 4)] {
            out.count(&[("verb", verb)], count);
        }
        out.family("seconds", MetricType::Histogram, "Durations");
        for value in [0.25, 0.75] {
            let (bounds, mut observed) = ([0.5, 1.0], Histogram::default());
            observed.observe(&bounds, value);
            out.histogram(&[("verb", "GET")], &bounds, &observed);
        }
        expect![[r#"
            # HELP requests_total Requests
            # TYPE requests_total counter
            requests_total{verb="GET"} 5
            requests_total{verb="PUT"} 2
            # HELP seconds Durations
            # TYPE seconds histogram
            seconds_bucket{verb="GET",le="0.5"} 1
            seconds_bucket{verb="GET",le="1"} 2
            seconds_bucket{verb="GET",le="+Inf"} 2
            seconds_sum{verb="GET"} 1
            seconds_count{verb="GET"} 2
        "#]]
        .assert_eq(&out.finish());
    }
}
