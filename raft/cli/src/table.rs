//! Formats tables and human-readable numbers.

use std::{iter, time::Duration};

/// Placeholder for an unknown value.
const UNKNOWN: &str = "-";

/// Formats `rows` as a table. A heading that starts with `>` right-aligns its column.
pub(crate) fn table<const N: usize>(headings: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let first = headings.map(|heading| heading.trim_start_matches('>').to_owned());
    let rows: Vec<_> = iter::once(first).chain(rows).collect();
    let mut lines = vec![String::new(); rows.len()];
    for (column, heading) in headings.iter().enumerate() {
        let cells = rows.iter().map(|row| &row[column]);
        let width = cells.clone().map(|cell| cell.chars().count()).max().unwrap_or_default();
        let is_right = heading.starts_with('>');
        for (line, cell) in lines.iter_mut().zip(cells) {
            *line += &if is_right { format!("  {cell:>width$}") } else { format!("  {cell:width$}") };
        }
    }
    lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n")
}

pub(crate) fn or_unknown(text: Option<impl ToString>) -> String {
    text.map(|text| text.to_string()).filter(|text| !text.is_empty()).unwrap_or_else(|| UNKNOWN.to_owned())
}

/// Formats a number with thousands separators: `1,234,567`.
pub(crate) fn number(number: u64) -> String {
    indicatif::HumanCount(number).to_string()
}

/// Formats a number of bytes with a unit: `67.50 MiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    indicatif::BinaryBytes(bytes).to_string()
}

/// Formats a duration using at most its two largest units: `3days 4h`, `5m`, `12s`.
pub(crate) fn age(age: Duration) -> String {
    let text = humantime::format_duration(Duration::from_secs(age.as_secs())).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell() {
        let rows = [["a", "1", ""], ["µµµµµ", "12,345", "x"]].map(|row| row.map(str::to_owned));
        let table = table(["name", ">size", "about"], rows.into_iter());
        assert_eq!(table, "  name     size  about\n  a           1\n  µµµµµ  12,345  x");
    }

    #[test]
    fn numbers_are_short_and_have_units() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(number), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([0, 1_023, 1_536].map(bytes), ["0 B", "1023 B", "1.50 KiB"]);
        let ages = [0, 59_999, 60_000, 61_000, 90_061_000].map(Duration::from_millis);
        assert_eq!(ages.map(age), ["0s", "59s", "1m", "1m 1s", "1day 1h"]);
    }
}
