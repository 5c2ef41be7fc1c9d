//! Derives the listing and the reference of a build, both from the same two clusters.

use std::path::Path;
use std::process::Command;

use deployment::capture;

use super::build::{Build, entries};
use super::chart::Chart;
use super::listing::Listing;
use super::metrics::Metrics;
use super::reference::{self, Page};
use super::{command_lines, databases, volumes, wire};

#[derive(Default)]
pub struct Survey {
    pub listing: Listing,
    pub metrics: Metrics,
    pub pages: Vec<Page>,
}

impl Survey {
    pub fn of(build: &Build) -> Survey {
        let mut survey = Survey::default();
        command_lines::list(build, &mut survey.listing);
        wire::list(build, &mut survey.listing);
        for file in entries(&build.source.join("sql")) {
            if file.extension().is_some_and(|extension| extension == "sql") {
                survey.listing.add(script_line(&file));
            }
        }
        volumes::survey(build, &mut survey);
        if survey.listing.offers("command quorumctl database") {
            databases::survey(build, &mut survey);
            survey.metrics.read_operator(build);
            let chart = Chart::read(build);
            chart.list(&mut survey.listing);
            survey.pages.extend([
                reference::commands(build),
                reference::resource(&chart),
                reference::chart(&chart),
                reference::metrics(&survey.metrics),
            ]);
        }
        survey.metrics.list(&mut survey.listing);
        survey
    }
}

pub fn script_line(script: &Path) -> String {
    let sum = capture(Command::new("sha256sum").arg(script)).unwrap();
    format!(
        "sql script {}: sha256 {}",
        script.file_name().unwrap().display(),
        &sum[..64]
    )
}
