//! Formats tables, and numbers in a readable way.

use std::{fmt, time::Duration};

/// Is shown for an unknown value.
const UNKNOWN: &str = "-";

/// Rows of text below headings. If a heading begins with `>`, its column is aligned to the right.
pub(crate) struct Table {
    headings: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new<const N: usize>(headings: [&'static str; N]) -> Self {
        Self { headings: headings.to_vec(), rows: Vec::new() }
    }

    pub(crate) fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(Vec::from(cells));
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headings: Vec<_> = self.headings.iter().map(|heading| heading.trim_start_matches('>')).collect();
        let widths: Vec<_> = (0..headings.len())
            .map(|column| {
                let cells = self.rows.iter().filter_map(|row| row.get(column)).map(String::as_str);
                cells.chain([headings[column]]).map(|cell| cell.chars().count()).max().unwrap_or_default()
            })
            .collect();
        let line = |cells: &mut dyn Iterator<Item = &str>| {
            let mut line = String::new();
            for ((cell, heading), width) in cells.zip(&self.headings).zip(&widths) {
                line += &if heading.starts_with('>') {
                    format!("  {cell:>width$}")
                } else {
                    format!("  {cell:width$}")
                };
            }
            line.trim_end().to_owned()
        };
        f.write_str(&line(&mut headings.iter().copied()))?;
        self.rows.iter().try_for_each(|row| write!(f, "\n{}", line(&mut row.iter().map(String::as_str))))
    }
}

pub(crate) fn or_unknown(text: Option<impl ToString>) -> String {
    text.map(|text| text.to_string()).filter(|text| !text.is_empty()).unwrap_or_else(|| UNKNOWN.to_owned())
}

/// Formats a number with separators for thousands: `1,234,567`.
pub(crate) fn number(number: u64) -> String {
    indicatif::HumanCount(number).to_string()
}

/// Formats a number of bytes with about three digits: `67 MiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let power = (bytes.max(1).ilog2() / 10).min(5);
    let (whole, unit) = (bytes >> (10 * power), units[power as usize]);
    if power > 0 && whole < 10 {
        let tenths = ((bytes >> (10 * (power - 1))) & 1023) * 10 / 1024;
        return format!("{whole}.{tenths} {unit}");
    }
    format!("{whole} {unit}")
}

/// Formats a duration with its two largest units at most: `3d 4h`, `5m`, `12s`.
pub(crate) fn age(age: Duration) -> String {
    let seconds = age.as_secs();
    let units = [(86_400, "d"), (3_600, "h"), (60, "m"), (1, "s")];
    let first = units.iter().position(|(unit, _)| seconds >= *unit).unwrap_or(3);
    let mut text = format!("{}{}", seconds / units[first].0, units[first].1);
    if let Some((unit, name)) = units.get(first + 1) {
        let rest = seconds % units[first].0 / unit;
        if rest > 0 {
            text += &format!(" {rest}{name}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_they_must_be() {
        let mut table = Table::new(["name", ">size", "about"]);
        table.row(["a".to_owned(), "1".to_owned(), String::new()]);
        table.row(["µµµµµ".to_owned(), "12,345".to_owned(), "x".to_owned()]);
        assert_eq!(table.to_string(), "  name     size  about\n  a           1\n  µµµµµ  12,345  x");
    }

    #[test]
    fn numbers_are_short_and_have_units() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(number), ["0", "999", "1,000", "1,234,567"]);
        let sizes = [0, 1_023, 1_024, 1_536, 10 << 20, (1 << 30) - 1, u64::MAX];
        assert_eq!(
            sizes.map(bytes),
            ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "10 MiB", "1023 MiB", "16383 PiB"]
        );
        let ages = [0, 59, 60, 61, 3_600, 90_000, 86_400].map(Duration::from_secs);
        assert_eq!(ages.map(age), ["0s", "59s", "1m", "1m 1s", "1h", "1d 1h", "1d"]);
    }
}
