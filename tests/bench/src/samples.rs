//! Benchmark samples, percentiles and the result table.

use anyhow::Context as _;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

/// Samples in measurement order; times are in milliseconds.
#[derive(Clone, Debug, Default)]
pub struct Samples(Vec<f64>);

impl Samples {
    pub fn add(&mut self, took: Duration) {
        self.0.push(took.as_secs_f64() * 1000.0);
    }

    /// Returns the nearest-rank percentile for `share` (0 to 1), or zero without samples.
    fn percentile(&self, share: f64) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let rank = (share * sorted.len() as f64).ceil().max(1.0) as usize;
        sorted.get(rank - 1).copied().unwrap_or(0.0)
    }
}

/// The result table, with one row per quantity.
#[derive(Default)]
pub struct ResultTable {
    lines: Vec<[String; 5]>,
    figures: BTreeMap<String, f64>,
}

impl ResultTable {
    /// Records a number for scripts, without a row.
    pub fn figure(&mut self, name: &str, value: f64) {
        self.figures.insert(name.into(), value);
    }

    /// Appends the figures to a file, as one line of JSON.
    pub fn append_figures(&self, path: &Path) -> anyhow::Result<()> {
        let line = skiff_json::to_string(&self.figures)?;
        let file = std::fs::File::options().create(true).append(true).open(path);
        file.and_then(|mut file| writeln!(file, "{line}")).with_context(|| format!("writing {}", path.display()))
    }

    /// Adds a row of percentiles, and its median in milliseconds as a figure.
    pub fn times(&mut self, what: &str, samples: &Samples) {
        self.figure(what, samples.percentile(0.5));
        let ms = |share: f64| match samples.percentile(share) {
            ms @ ..20.0 => format!("{ms:.1} ms"),
            ms => format!("{ms:.0} ms"),
        };
        self.line([what.into(), samples.0.len().to_string(), ms(0.5), ms(0.99), ms(1.0)]);
    }

    /// Adds a row with a single measurement.
    pub fn once(&mut self, what: &str, measured: String) {
        self.line([what.into(), "1".into(), measured, String::new(), String::new()]);
    }

    fn line(&mut self, line: [String; 5]) {
        outln!("    {}: n={} p50 {} p99 {} max {}", line[0], line[1], line[2], line[3], line[4]);
        self.lines.push(line);
    }

    pub fn print(&self) {
        let width = self.lines.iter().map(|row| row[0].chars().count()).max().unwrap_or(0);
        outln!("\n{:<width$}  {:>4}  {:>20}  {:>9}  {:>9}", "MEASURED", "N", "P50", "P99", "MAX");
        for [what, n, p50, p99, max] in &self.lines {
            outln!("{what:<width$}  {n:>4}  {p50:>20}  {p99:>9}  {max:>9}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_samples() {
        let check = |values: &[f64], share: f64, expect: f64| {
            assert_eq!(Samples(values.to_vec()).percentile(share), expect, "{values:?} at {share}");
        };
        check(&[], 0.5, 0.0);
        check(&[7.0], 0.99, 7.0);
        check(&[3.0, 1.0, 2.0], 0.5, 2.0);
        check(&[4.0, 1.0, 2.0, 3.0], 0.5, 2.0);
        check(&(1..=100).map(f64::from).collect::<Vec<_>>(), 0.99, 99.0);
        check(&(1..=100).map(f64::from).collect::<Vec<_>>(), 1.0, 100.0);
    }
}
