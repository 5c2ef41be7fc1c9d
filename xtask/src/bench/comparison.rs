//! pg_quorum and its peers side by side, measured in turns.

use std::io::Write;
use std::process::Stdio;

use anyhow::{Context, Result};

use super::figure::{Figures, median};
use super::kernel::wait_until_quiet;
use super::peers::{Conditions, Peer};
use super::psql::{fill, psql_command};
use super::setup::{Bench, Rig};
use crate::report;

pub struct Comparison {
    /// pg_quorum comes first.
    pub rigs: Vec<(Peer, Rig)>,
    rounds: u32,
}

/// Returns pg_quorum, those of `others` that are chosen, and the baseline if there is one.
pub fn lineup(bench: &Bench<'_>, others: &[Peer]) -> Vec<Peer> {
    let baseline = bench.options.baseline.as_ref().map(|_| Peer::Baseline);
    [Peer::Quorum]
        .iter()
        .chain(others.iter().filter(|peer| bench.options.peers.contains(peer)))
        .copied()
        .chain(baseline)
        .collect()
}

impl Comparison {
    /// Starts the [`lineup`] with empty databases.
    pub fn start(bench: &Bench<'_>, others: &[Peer], conditions: Conditions) -> Result<Comparison> {
        let rigs = lineup(bench, others)
            .into_iter()
            .map(|peer| Ok((peer, peer.start(bench, conditions)?)));
        Ok(Comparison {
            rigs: rigs.collect::<Result<_>>()?,
            rounds: bench.options.rounds,
        })
    }

    /// Starts the [`lineup`] with pgbench's tables.
    pub fn filled(bench: &Bench<'_>, others: &[Peer], conditions: Conditions) -> Result<Comparison> {
        let mut comparison = Comparison::start(bench, others, conditions)?;
        for (peer, rig) in &mut comparison.rigs {
            report::detail(&format!("filling {}", peer.name()));
            fill(&rig.server, bench.options.scale)?;
            keep_awake(rig)?;
        }
        Ok(comparison)
    }

    /// Measures each peer in each round, and reports the ratios. Returns each peer's median.
    pub fn measure(
        &self,
        figures: &mut Figures,
        name: &str,
        unit: &str,
        mut run: impl FnMut(Peer, &Rig) -> Result<f64>,
    ) -> Result<Vec<f64>> {
        let peers: Vec<Peer> = self.rigs.iter().map(|(peer, _)| *peer).collect();
        in_turns(&peers, self.rounds, figures, name, unit, |index| {
            run(peers[index], &self.rigs[index].1)
        })
    }
}

/// Calls `run` with the index of each peer in each round, and reports the first peer's ratios to the others. Returns each
/// peer's median.
pub fn in_turns(
    peers: &[Peer],
    rounds: u32,
    figures: &mut Figures,
    name: &str,
    unit: &str,
    mut run: impl FnMut(usize) -> Result<f64>,
) -> Result<Vec<f64>> {
    let mut values = vec![Vec::new(); peers.len()];
    for _ in 0..rounds {
        for (index, values) in values.iter_mut().enumerate() {
            wait_until_quiet()?;
            values.push(run(index)?);
        }
    }
    for (peer, theirs) in peers.iter().zip(&values).skip(1) {
        figures.compare_rounds(
            &format!("{name}_against_{}", peer.name()),
            &values[0],
            theirs,
            unit,
        )?;
    }
    if let [only] = &values[..] {
        figures.report(name, median(only.clone()), unit)?;
    }
    Ok(values.into_iter().map(median).collect())
}

/// Commits every few seconds. Nodes that are idle build pages, which would take processor time from a peer's turn.
fn keep_awake(rig: &mut Rig) -> Result<()> {
    let mut psql = psql_command(&rig.server, "postgres")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let input = psql.stdin.take();
    rig.processes.push(psql);
    Ok(writeln!(
        input.context("psql has no input")?,
        "SELECT pg_logical_emit_message(true, '', '') \\watch 3"
    )?)
}
