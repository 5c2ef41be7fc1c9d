//! One page store with the keys and the file counts of a terabyte, and with a tenth of them.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use deployment::capture;

use crate::bench::figure::Figures;
use crate::bench::kernel::require_free;
use crate::bench::setup::Bench;
use crate::report;
use crate::setup::build_driver;

const DRIVER: &str = "store_scale";
const PAGES_PER_GB: u32 = (1 << 30) / 8192;
/// The disk space for each GB that is simulated, in GB.
const DISK_SHARE: f64 = 0.03;
/// The figures of the driver, and their units.
const FIGURES: [(&str, &str); 8] = [
    ("longest_pause_seconds", "s"),
    ("longest_step_seconds", "s"),
    ("files_written_in_a_step", "files"),
    ("cpu_microseconds_per_page", "µs"),
    ("written_bytes_per_page", "bytes"),
    ("opening_seconds", "s"),
    ("upkeep_percent", "% of a core"),
    ("stored_per_live_byte", "bytes"),
];

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    require_free(&bench.root, DISK_SHARE * f64::from(bench.options.store_gb))?;
    let (driver, pages) = (build_driver(DRIVER)?, bench.options.store_gb * PAGES_PER_GB);
    let baseline = bench.release.as_ref().map(|release| release.ours.join(DRIVER));
    let mut ours = Vec::new();
    for (size, pages) in [("tenth", pages / 10), ("whole", pages)] {
        report::detail(&format!("{pages} pages"));
        let own = measure(bench, &driver, pages, &[])?;
        let earlier = baseline
            .as_ref()
            .map(|driver| measure(bench, driver, pages, &["--earlier-engine"]));
        let earlier = earlier.transpose()?;
        for (key, unit) in FIGURES {
            let name = format!("terabyte_store_{size}_{key}");
            match &earlier {
                Some(earlier) => figures.compare(&name, own[key], earlier[key], unit)?,
                None => figures.report(&name, own[key], unit)?,
            }
        }
        ours.push(own);
    }
    for (key, unit) in FIGURES.into_iter().filter(|(key, _)| key.ends_with("per_page")) {
        figures.compare(
            &format!("terabyte_store_growth_of_{key}"),
            ours[1][key],
            ours[0][key],
            unit,
        )?;
    }
    Ok(())
}

fn measure(bench: &Bench<'_>, driver: &Path, pages: u32, flags: &[&str]) -> Result<BTreeMap<String, f64>> {
    let directory = tempfile::tempdir_in(&bench.root)?;
    let mut command = Command::new(driver);
    command
        .arg(directory.path().join("store"))
        .arg(format!("--pages={pages}"));
    let text = capture(command.args(flags).stderr(Stdio::inherit()))?;
    serde_json::from_str(&text).with_context(|| format!("{DRIVER} printed no JSON"))
}
