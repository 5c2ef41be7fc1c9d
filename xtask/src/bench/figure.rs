//! A figure: ours, the peer's, and the ratio.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use serde::Serialize;
use types::PgMajor;

/// One line of the result. `peer` is the value that `name` is compared with. A ratio above 1 is in our favor where more
/// is better, and a plain quotient elsewhere.
#[derive(Serialize)]
pub struct Figure<'a> {
    pub name: &'a str,
    pub ours: f64,
    pub peer: Option<f64>,
    pub ratio: Option<f64>,
    pub unit: &'a str,
    pub postgres: Option<PgMajor>,
}

/// The destination of the figures: standard output, and a file if one was named.
pub struct Figures {
    file: Option<File>,
    /// The version that is being measured.
    pub postgres: Option<PgMajor>,
    /// The ratio of each figure on the first version that was measured.
    first_ratios: BTreeMap<String, (PgMajor, f64)>,
}

impl Figures {
    pub fn to(path: Option<&Path>) -> Result<Figures> {
        let open = |path: &Path| {
            File::options()
                .create(true)
                .append(true)
                .open(path)
                .with_context(|| format!("open {}", path.display()))
        };
        Ok(Figures {
            file: path.map(open).transpose()?,
            postgres: None,
            first_ratios: BTreeMap::new(),
        })
    }

    /// Reports a figure with a peer. The ratio is ours divided by the peer's. If another version has reported this
    /// figure before, a further line compares the two ratios.
    pub fn compare(&mut self, name: &str, ours: f64, peer: f64, unit: &str) -> Result<()> {
        self.write_with_peer(name, ours, peer, unit)?;
        let Some(major) = self.postgres.filter(|_| peer != 0.0) else {
            return Ok(());
        };
        let (first, ratio) = *self
            .first_ratios
            .entry(name.to_owned())
            .or_insert((major, ours / peer));
        if first != major {
            self.write_with_peer(
                &format!("{name}_relative_to_{first}"),
                ours / peer,
                ratio,
                "ratio",
            )?;
        }
        Ok(())
    }

    fn write_with_peer(&mut self, name: &str, ours: f64, peer: f64, unit: &str) -> Result<()> {
        self.write(&Figure {
            name,
            ours: rounded(ours),
            peer: Some(rounded(peer)),
            ratio: (peer != 0.0).then(|| rounded(ours / peer)),
            unit,
            postgres: self.postgres,
        })
    }

    /// Reports a figure without a peer.
    pub fn report(&mut self, name: &str, ours: f64, unit: &str) -> Result<()> {
        self.write(&Figure {
            name,
            ours: rounded(ours),
            peer: None,
            ratio: None,
            unit,
            postgres: self.postgres,
        })
    }

    fn write(&mut self, figure: &Figure<'_>) -> Result<()> {
        let line = serde_json::to_string(figure)?;
        println!("{line}");
        if let Some(file) = &mut self.file {
            writeln!(file, "{line}")?;
        }
        Ok(())
    }
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// Returns the middle value, or the lower of the two middle values.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values
        .get(values.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(0.0)
}

/// Returns the lowest value that is at or above `percent` percent of all values.
pub fn quantile(values: &mut [f64], percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    let rank = (values.len() * percent).div_ceil(100);
    values.get(rank.saturating_sub(1)).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_one() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.0);
        assert_eq!(median(Vec::new()), 0.0);
    }
}
