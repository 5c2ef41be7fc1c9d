//! The rules for every command, judged by the true state of the world.

use std::time::Duration;

use agent::messages::{Order, Phase, StartAs};
use supervisor::decide::{Command, Lease};
use testkit::seeds::violation;

use crate::world::{MAX_REPLICAS, World};

pub fn check(world: &World, command: Command) {
    let require = |holds: bool, rule| {
        if !holds {
            violation(
                rule,
                format!(
                    "{command:?} at {:?}: {:#?} {:#?}",
                    world.now, world.computes, world.planner
                ),
            );
        }
    };
    match command {
        Command::Start(slot, role) => {
            require(world.may_run, "a stopped database starts nothing");
            require(!world.computes.contains_key(&slot), "a slot has one compute");
            require(
                world.computes.len() <= 2 * MAX_REPLICAS + 2,
                "computes are bounded",
            );
            match (role, world.writer()) {
                (StartAs::Writer, writer) => require(
                    writer.is_none_or(|writer| {
                        writer.is_cut_off && !matches!(world.known_lease, Lease::Own(_))
                    }),
                    "a running writer gets no rival",
                ),
                (StartAs::FollowerReplica, _) => require(false, "a primary's replica follows its writer"),
                (StartAs::Replica { limits }, writer) => {
                    require(
                        writer.is_some_and(|writer| writer.state.limits == limits),
                        "a replica gets its writer's limits",
                    );
                }
            }
        }
        Command::Order(slot, Order::Promote) => {
            let successor = &world.computes[&slot];
            require(
                successor.is(Phase::Replica) && successor.drained_at.is_none(),
                "only a serving replica is promoted",
            );
            require(
                world
                    .computes
                    .values()
                    .all(|compute| compute.state.is_outdated == compute.is(Phase::Writer)),
                "only an outdated writer is replaced, and after its replicas",
            );
        }
        Command::Order(slot, order) => {
            let compute = &world.computes[&slot];
            if compute.is(Phase::Writer) && !compute.is_cut_off {
                require(order != Order::Drain, "the writer is not drained");
                require(world.computes.len() == 1, "the writer stops last");
                require(
                    order == Order::Stop || !(world.is_client_waiting || world.has_job),
                    "a database in use stays awake",
                );
            }
            require(
                order != Order::Drain || world.replicas() > world.policy.replicas.min,
                "a drain leaves the minimum of replicas",
            );
            let is_drained = compute
                .drained_at
                .is_some_and(|since| since.until(world.now) >= Duration::from_mins(5));
            let is_paused = world
                .writer()
                .is_some_and(|writer| writer.state.limits > compute.state.limits);
            let has_reason = !world.may_run || world.is_restarting || is_drained || is_paused;
            require(
                order != Order::Stop || has_reason,
                "sessions end only for a reason",
            );
        }
        Command::Kill(slot) => {
            let compute = &world.computes[&slot];
            let seems_lost = compute.is_cut_off
                && (world.known_lease == Lease::Free
                    || world.writer().is_some_and(|writer| !writer.is_cut_off));
            require(
                seems_lost || !(compute.is(Phase::Writer) || compute.is(Phase::Replica)),
                "a working compute is not killed",
            );
        }
        Command::Remove(slot) => require(
            world.computes[&slot].is(Phase::Ended),
            "only an ended compute is removed",
        ),
    }
}
