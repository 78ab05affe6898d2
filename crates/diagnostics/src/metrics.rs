//! Builds Prometheus metric families from names, labels and values.

use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};

/// Label names and values of one metric.
pub type Labels = Vec<(&'static str, String)>;

fn pair(name: &str, value: &str) -> LabelPair {
    let mut pair = LabelPair::default();
    pair.set_name(name.into());
    pair.set_value(value.into());
    pair
}

/// Makes a metric that has no value yet.
pub fn metric(labels: &Labels) -> Metric {
    let mut metric = Metric::default();
    metric.set_label(labels.iter().map(|(name, value)| pair(name, value)).collect());
    metric
}

/// Makes a family of metrics.
pub fn family(name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name(name.into());
    family.set_help(help.into());
    family.set_field_type(kind);
    family.set_metric(metrics);
    family
}

/// Makes a family of gauges.
pub fn gauge(name: &str, help: &str, values: Vec<(Labels, f64)>) -> MetricFamily {
    let metrics = values.iter().map(|(labels, value)| {
        let mut gauge = Gauge::default();
        gauge.set_value(*value);
        let mut metric = metric(labels);
        metric.set_gauge(gauge);
        metric
    });
    family(name, help, MetricType::GAUGE, metrics.collect())
}

/// Makes a family of counters.
pub fn counter(name: &str, help: &str, values: Vec<(Labels, u64)>) -> MetricFamily {
    let metrics = values.iter().map(|(labels, value)| {
        let mut counter = Counter::default();
        counter.set_value(*value as f64);
        let mut metric = metric(labels);
        metric.set_counter(counter);
        metric
    });
    family(name, help, MetricType::COUNTER, metrics.collect())
}
