//! A database's whole life under one URI, with PostgreSQL 15 and 18, and two regions.

mod regions;
mod story;
mod upgrades;

use api::{DatabaseDetails, Operation, OperationState};
use deployment::Binaries;
use pg_quorum_tests::service::{Options, Service};
use types::PgMajor;

fn with_both_versions(mut options: Options) -> Options {
    let flag = |major| format!("--postgres={}", Binaries::of(major).postgres.display());
    let others = [PgMajor::V15, PgMajor::V18]
        .into_iter()
        .filter(|it| *it != Binaries::locate().major);
    options.supervisor_flags.extend(others.map(flag));
    options
}

/// Two regions with one authority and one archive, whose supervisors know each other's nodes. The west archives in the east's
/// directory, and so must end first.
pub struct Regions {
    pub west: Service,
    pub east: Service,
}

impl Regions {
    /// `adapt` completes the options of each region.
    pub fn start(name: &str, adapt: fn(Options) -> Options) -> Regions {
        let options = adapt(Options {
            archive: true,
            ..Options::default()
        });
        let mut east = Service::start_with(&format!("{name}-east"), options);
        let region = |name: &str, service: &Service| {
            format!("--region={name}={}", service.cluster.addresses().join(","))
        };
        let options = Options {
            node_flags: vec![format!(
                "--archive={}",
                east.directory().join("archive").display()
            )],
            supervisor_flags: vec![region("east", &east)],
            authority: Some(east.cluster.layout.pki()),
            ..Options::default()
        };
        let west = Service::start_with(&format!("{name}-west"), adapt(options));
        east.options.supervisor_flags.push(region("west", &west));
        east.kill_supervisor();
        east.start_supervisor();
        Regions { west, east }
    }
}

fn operation_of(service: &Service, name: &str) -> Option<Operation> {
    service
        .try_database::<DatabaseDetails>(&["show", name])
        .ok()?
        .lifecycle
        .operation
}

/// Runs a command for `shop`. With `step`, its supervisor is killed as soon as the progress has those words, and the command waits.
/// A step that is too short to be seen for certain is followed by `|` and a later one.
#[track_caller]
fn operate(service: &Service, arguments: &[&str], step: Option<&str>) -> Operation {
    std::thread::scope(|scope| {
        let command = scope.spawn(|| service.database::<Operation>(arguments));
        if let Some(step) = step {
            let is_due = |it: Operation| {
                it.state == OperationState::Running
                    && it
                        .progress
                        .is_some_and(|it| step.split('|').any(|words| it.contains(words)))
            };
            while !operation_of(service, "shop").is_some_and(is_due) {
                assert!(
                    !command.is_finished(),
                    "{arguments:?} has ended without the step {step}"
                );
            }
            service.kill_supervisor();
            service.start_supervisor();
        }
        command.join().unwrap()
    })
}
