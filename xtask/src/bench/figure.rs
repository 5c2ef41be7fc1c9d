//! A figure: ours, the peer's, and the ratio.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use serde::Serialize;
use serde_json::json;
use types::PgMajor;

/// One line of the result. `peer` is the value that `name` is compared with. A ratio above 1 is in our favor where more
/// is better, and a plain quotient elsewhere.
#[derive(Serialize)]
pub struct Figure<'a> {
    pub name: &'a str,
    pub ours: f64,
    pub peer: Option<f64>,
    pub ratio: Option<f64>,
    /// Unlike the median of the rounds' ratios, this includes stalls that affect only a few rounds.
    pub ratio_of_means: Option<f64>,
    /// The lowest and the highest ratio of any round.
    pub spread: Option<[f64; 2]>,
    /// The 95 % confidence interval of `ratio`, if the rounds are independent. It takes six of them.
    pub interval: Option<[f64; 2]>,
    pub rounds: Option<usize>,
    pub unit: &'a str,
    pub postgres: Option<PgMajor>,
}

/// The title of a plot, and the names of its axes.
#[derive(Serialize, Clone, Copy)]
pub struct Plot<'a> {
    pub title: &'a str,
    pub x: &'a str,
    pub y: &'a str,
}

/// The processor time that one kind of thread takes for one unit of work.
#[derive(Serialize)]
pub struct ProfileLine<'a> {
    pub work: &'a str,
    pub peer: &'a str,
    pub threads: &'a str,
    pub microseconds: f64,
    /// The part of `microseconds` in the kernel.
    pub kernel_microseconds: Option<f64>,
    /// How often a thread was given a processor.
    pub switches: Option<f64>,
}

/// The destination of the figures: standard output, and a file if one was named.
pub struct Figures {
    file: Option<File>,
    lines: Vec<String>,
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
            // A page also shows what earlier runs have put into the file.
            lines: path
                .map(std::fs::read_to_string)
                .transpose()?
                .unwrap_or_default()
                .lines()
                .map(str::to_owned)
                .collect(),
            postgres: None,
            first_ratios: BTreeMap::new(),
        })
    }

    /// Reports a figure with a peer. The ratio is ours divided by the peer's. If another version has reported this
    /// figure before, a further line compares the two ratios.
    pub fn compare(&mut self, name: &str, ours: f64, peer: f64, unit: &str) -> Result<()> {
        self.compare_rounds(name, &[ours], &[peer], unit)
    }

    /// Like [`Figures::compare`], for values of several rounds. Reports the median of the rounds' ratios.
    pub fn compare_rounds(&mut self, name: &str, ours: &[f64], peer: &[f64], unit: &str) -> Result<()> {
        let (Some(ratio), Some(major)) = (self.write_with_peer(name, ours, peer, unit)?, self.postgres)
        else {
            return Ok(());
        };
        let (first, first_ratio) = *self.first_ratios.entry(name.to_owned()).or_insert((major, ratio));
        if first != major {
            self.write_with_peer(
                &format!("{name}_relative_to_{first}"),
                &[ratio],
                &[first_ratio],
                "ratio",
            )?;
        }
        Ok(())
    }

    /// Returns the ratio.
    fn write_with_peer(&mut self, name: &str, ours: &[f64], peer: &[f64], unit: &str) -> Result<Option<f64>> {
        let mut ratios: Vec<f64> = ours
            .iter()
            .zip(peer)
            .map(|(ours, peer)| ours / peer)
            .filter(|ratio| ratio.is_finite())
            .collect();
        let ratio = (!ratios.is_empty()).then(|| median(ratios.clone()));
        self.write(&Figure {
            name,
            ours: rounded(median(ours.to_vec())),
            peer: Some(rounded(median(peer.to_vec()))),
            ratio: ratio.map(rounded),
            ratio_of_means: (ratios.len() > 1)
                .then(|| rounded(ours.iter().sum::<f64>() / peer.iter().sum::<f64>())),
            spread: (ratios.len() > 1)
                .then(|| [0, 100].map(|percent| rounded(quantile(&mut ratios, percent)))),
            interval: interval_of_median(&mut ratios).map(|ends| ends.map(rounded)),
            rounds: Some(ratios.len()),
            unit,
            postgres: self.postgres,
        })?;
        Ok(ratio)
    }

    /// Reports a fact about the machine or the configuration.
    pub fn fact(&mut self, fact: &str, text: &str) -> Result<()> {
        self.write(&json!({ "fact": fact, "text": text }))
    }

    /// Reports one line of a profile.
    pub fn profile(&mut self, line: &ProfileLine<'_>) -> Result<()> {
        self.write(&json!({ "profile": line, "postgres": self.postgres }))
    }

    /// Reports one curve of a plot, unless it has no points.
    pub fn curve(&mut self, plot: Plot<'_>, curve: &str, points: &[(f64, f64)]) -> Result<()> {
        if points.is_empty() {
            return Ok(());
        }
        let points: Vec<_> = points.iter().map(|&(x, y)| (x, rounded(y))).collect();
        self.write(&json!({ "plot": plot, "curve": curve, "points": points, "postgres": self.postgres }))
    }

    /// Reports percentiles of the values as a curve.
    pub fn distribution(&mut self, plot: Plot<'_>, curve: &str, values: &mut [f64]) -> Result<()> {
        let points =
            [1, 10, 25, 50, 75, 90, 95, 99].map(|percent| (percent as f64, quantile(values, percent)));
        self.curve(plot, curve, &points)
    }

    /// Writes everything that was reported as a self-contained page with plots.
    pub fn write_page(&self, path: &Path) -> Result<()> {
        let lines = self.lines.join(",\n").replace('<', "\\u003c");
        let page = include_str!("page.html").replace("/* LINES */", &lines);
        std::fs::write(path, page).with_context(|| format!("write {}", path.display()))
    }

    /// Reports a figure without a peer.
    pub fn report(&mut self, name: &str, ours: f64, unit: &str) -> Result<()> {
        self.write(&Figure {
            name,
            ours: rounded(ours),
            peer: None,
            ratio: None,
            ratio_of_means: None,
            spread: None,
            interval: None,
            rounds: None,
            unit,
            postgres: self.postgres,
        })
    }

    fn write(&mut self, figure: &impl Serialize) -> Result<()> {
        let line = serde_json::to_string(figure)?;
        println!("{line}");
        if let Some(file) = &mut self.file {
            writeln!(file, "{line}")?;
        }
        self.lines.push(line);
        Ok(())
    }
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// Returns the middle value, or the mean of the two middle values.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        count => values[(count - 1) / 2].midpoint(values[count / 2]),
    }
}

/// Returns the two values between which the true median lies with a confidence of at least 95 %, if there are enough. This inverts the
/// sign test: it assumes independent values, but no distribution.
fn interval_of_median(values: &mut [f64]) -> Option<[f64; 2]> {
    values.sort_by(f64::total_cmp);
    let count = values.len();
    // The chances that exactly, and at most, `below` values are below the median. The logarithm avoids an underflow.
    let (mut log_exactly, mut at_most) = (count as f64 * 0.5f64.ln(), 0.0);
    let is_unlikely = |&below: &usize| {
        at_most += log_exactly.exp();
        log_exactly += ((count - below) as f64 / (below + 1) as f64).ln();
        at_most <= 0.025
    };
    let left_out = (0..count).take_while(is_unlikely).last()?;
    Some([values[left_out], values[count - 1 - left_out]])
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
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(Vec::new()), 0.0);
    }

    #[test]
    fn the_interval_of_the_median_has_the_ranks_of_the_sign_test() {
        let ranks = |count: u32| interval_of_median(&mut Vec::from_iter((1..=count).rev().map(f64::from)));
        assert_eq!(ranks(0), None);
        assert_eq!(ranks(5), None);
        assert_eq!(ranks(6), Some([1.0, 6.0]));
        assert_eq!(ranks(12), Some([3.0, 10.0]));
        assert_eq!(ranks(100), Some([40.0, 61.0]));
        assert_eq!(ranks(2000), Some([956.0, 1045.0]));
    }
}
