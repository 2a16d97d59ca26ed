//! A parser for the metrics page.

use std::fmt;

/// A page of one node.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) metrics: Vec<Metric>,
    samples: Vec<Sample>,
}

#[derive(Debug)]
struct Sample {
    name: String,
    labels: String,
    value: f64,
}

/// A metric's metadata, corresponding to one row in the documentation.
#[derive(Debug)]
pub(crate) struct Metric {
    name: String,
    kind: String,
    /// The label that tells its samples apart, if one does.
    label: Option<String>,
    help: String,
}

impl Page {
    pub(crate) fn parse(text: &str) -> Self {
        let mut page = Self { metrics: Vec::new(), samples: Vec::new() };
        for line in text.lines().filter(|line| *line != "# EOF") {
            if let Some(line) = line.strip_prefix("# HELP ") {
                let (name, help) = line.split_once(' ').unwrap();
                let [name, help] = [name, help].map(str::to_owned);
                page.metrics.push(Metric { name, kind: String::new(), label: None, help });
            } else if let Some(line) = line.strip_prefix("# TYPE ") {
                let metric = page.metrics.last_mut().unwrap();
                metric.kind = line.split_once(' ').unwrap().1.to_owned();
                // The metadata lines omit a counter's `_total` suffix.
                metric.name += if metric.kind == "counter" { "_total" } else { "" };
            } else {
                page.add_sample(line);
            }
        }
        page
    }

    fn add_sample(&mut self, line: &str) {
        let (name, rest) = line.split_once('{').unwrap();
        let (labels, value) = rest.split_once("} ").unwrap();
        let labels = labels.split(',').filter(|label| !label.starts_with("node="));
        let labels: Vec<_> = labels.filter(|label| !label.starts_with("le=")).collect();
        if let Some(label) = labels.first() {
            self.metrics.last_mut().unwrap().label = Some(label.split_once('=').unwrap().0.to_owned());
        }
        let (name, labels) = (name.to_owned(), labels.join(","));
        self.samples.push(Sample { name, labels, value: value.parse().unwrap() });
    }

    /// Returns the value of the first sample with this name and these labels, ignoring `node` and `le`.
    pub(crate) fn value(&self, name: &str, labels: &str) -> Option<f64> {
        let is_it = |sample: &&Sample| sample.name == name && sample.labels == labels;
        self.samples.iter().find(is_it).map(|sample| sample.value)
    }

    /// Describes the counters that are lower than on an `earlier` page.
    pub(crate) fn fallen_since(&self, earlier: &Self) -> Vec<String> {
        let mut fallen = Vec::new();
        for Sample { name, labels, value } in earlier.samples.iter().filter(|it| it.name.ends_with("_total"))
        {
            if let Some(now) = self.value(name, labels).filter(|now| now < value) {
                fallen.push(format!("{name} {labels} from {value} to {now}"));
            }
        }
        fallen
    }

    /// The values of all samples with this name, from top to bottom.
    pub(crate) fn all(&self, name: &str) -> Vec<f64> {
        self.samples.iter().filter(|sample| sample.name == name).map(|sample| sample.value).collect()
    }
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = self.label.as_ref().map(|label| format!("`{label}` ")).unwrap_or_default();
        write!(f, "| `{}` | {} | {label}| {} |", self.name, self.kind, self.help)
    }
}
