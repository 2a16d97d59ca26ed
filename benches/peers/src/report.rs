//! Formats comparison results as a table and as one line per ratio.

use std::io::{self, Write};

use serde::Serialize;

/// Whether higher or lower values are better.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Better {
    /// Higher is better, as for throughput.
    Higher,
    /// Lower is better, as for latency.
    Lower,
}

/// The measurements for one case.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Row {
    /// The case name, made of words such as `batch=16` that `--only` can match.
    pub case: String,
    /// The unit, such as `ns/entry`.
    pub unit: &'static str,
    /// Whether higher or lower values are better.
    pub better: Better,
    /// Quorate's measurements, one per round.
    pub ours: Vec<f64>,
    /// The peer's measurements, one per round, in the same order.
    pub theirs: Vec<f64>,
}

/// All results of a comparison with one peer.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Comparison {
    /// As in [`crate::COMPARISONS`].
    pub name: &'static str,
    /// The peer's name and version.
    pub peer: String,
    /// The measurements.
    pub rows: Vec<Row>,
    /// One-line notes, such as absolute latencies, seeds and machine limits.
    pub notes: Vec<String>,
}

/// The median and range of a sample.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Spread {
    /// The median (the upper one for an even count), or NaN if there are no values.
    pub median: f64,
    /// The minimum.
    pub least: f64,
    /// The maximum.
    pub greatest: f64,
}

impl Row {
    /// Creates a row without measurements.
    #[must_use]
    pub fn new(case: String, unit: &'static str, better: Better) -> Self {
        Self { case, unit, better, ours: Vec::new(), theirs: Vec::new() }
    }

    /// Returns the ratio for each round. Values above 1 mean that Quorate is better.
    #[must_use]
    pub fn ratios(&self) -> Vec<f64> {
        self.ours.iter().zip(&self.theirs).map(|(ours, theirs)| self.ratio_of(*ours, *theirs)).collect()
    }

    /// Returns the ratio of the two medians, so that it matches the printed columns, and the range of the rounds'
    /// ratios.
    #[must_use]
    pub fn ratio(&self) -> Spread {
        let median = self.ratio_of(Spread::of(&self.ours).median, Spread::of(&self.theirs).median);
        Spread { median, ..Spread::of(&self.ratios()) }
    }

    fn ratio_of(&self, ours: f64, theirs: f64) -> f64 {
        match self.better {
            Better::Higher => ours / theirs,
            Better::Lower => theirs / ours,
        }
    }
}

impl Comparison {
    /// Writes the table and the notes.
    ///
    /// # Errors
    /// Fails if writing to `output` fails.
    pub fn write_table(&self, output: &mut impl Write) -> io::Result<()> {
        writeln!(output, "{} compared with {}; median (min–max)", self.name, self.peer)?;
        let width = self.rows.iter().map(|row| row.case.chars().count()).max().unwrap_or(0).max(24);
        writeln!(output, "{:<width$} {:>26} {:>26} {:>18}  unit", "case", "quorate", "peer", "ratio")?;
        for row in &self.rows {
            let [ours, theirs] = [&row.ours, &row.theirs].map(|values| Spread::of(values).to_string());
            let ratio = row.ratio().with_decimals(2);
            writeln!(output, "{:<width$} {ours:>26} {theirs:>26} {ratio:>18}  {}", row.case, row.unit)?;
        }
        for note in &self.notes {
            writeln!(output, "  {note}")?;
        }
        Ok(())
    }

    /// Writes one machine-readable line per row, with the ratio and the worst round's ratio.
    ///
    /// # Errors
    /// Fails if writing to `output` fails.
    pub fn write_ratios(&self, output: &mut impl Write) -> io::Result<()> {
        for row in &self.rows {
            let Spread { median, least, .. } = row.ratio();
            writeln!(output, "ratio {} {}: {median:.2}, worst {least:.2}", self.name, row.case)?;
        }
        Ok(())
    }
}

impl Spread {
    /// Computes the median and range of `values`.
    #[must_use]
    pub fn of(values: &[f64]) -> Self {
        let mut sorted = values.to_vec();
        sorted.sort_unstable_by(f64::total_cmp);
        let at = |position: usize| sorted.get(position).copied().unwrap_or(f64::NAN);
        Self { median: at(sorted.len() / 2), least: at(0), greatest: at(sorted.len().saturating_sub(1)) }
    }

    fn with_decimals(self, decimals: usize) -> String {
        let Self { median, least, greatest } = self;
        if least >= greatest {
            return format!("{median:.decimals$}");
        }
        format!("{median:.decimals$} ({least:.decimals$}–{greatest:.decimals$})")
    }
}

/// Prints about three significant digits.
impl std::fmt::Display for Spread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let decimals = match self.median {
            median if median < 10.0 => 2,
            median if median < 100.0 => 1,
            _ => 0,
        };
        f.pad(&self.with_decimals(decimals))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(better: Better, ours: &[f64], theirs: &[f64]) -> Row {
        Row { ours: ours.to_vec(), theirs: theirs.to_vec(), ..Row::new("a case".to_owned(), "units", better) }
    }

    #[test]
    fn ratio_is_above_1_when_quorate_is_better() {
        assert_eq!(row(Better::Lower, &[2.0], &[6.0]).ratios(), [3.0]);
        assert_eq!(row(Better::Higher, &[6.0], &[2.0]).ratios(), [3.0]);
        assert_eq!(row(Better::Higher, &[2.0], &[4.0]).ratios(), [0.5]);
    }

    #[test]
    fn range_of_ratios_is_computed_per_round() {
        // The machine was three times as slow in the second round.
        let ratio = row(Better::Lower, &[1.0, 3.0, 1.0], &[2.0, 6.0, 2.0]).ratio();
        assert_eq!(ratio, Spread { median: 2.0, least: 2.0, greatest: 2.0 });
    }

    #[test]
    fn ratio_equals_its_two_columns() {
        let ratio = row(Better::Higher, &[2.0, 6.0, 8.0], &[2.0, 1.0, 4.0]).ratio();
        assert_eq!(ratio, Spread { median: 3.0, least: 1.0, greatest: 6.0 });
    }

    #[test]
    fn spread_is_printed_with_significant_digits() {
        assert_eq!(Spread::of(&[5.0, 1.0, 3.0]).to_string(), "3.00 (1.00–5.00)");
        assert_eq!(Spread::of(&[1_234.5]).to_string(), "1234");
        assert_eq!(Spread::of(&[]).to_string(), "NaN (NaN–NaN)");
    }
}
