//! The rules for every command, judged by the true state of the world.

use std::time::Duration;

use agent::messages::{Order, Phase, StartAs};
use supervisor::decide::Command;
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
                (StartAs::Writer, writer) => require(writer.is_none(), "a running writer gets no rival"),
                (StartAs::Replica { limits }, writer) => {
                    require(
                        writer.is_some_and(|writer| writer.state.limits == limits),
                        "a replica gets its writer's limits",
                    );
                }
            }
        }
        Command::Order(slot, order) => {
            let compute = &world.computes[&slot];
            if compute.is(Phase::Writer) {
                require(order != Order::Drain, "the writer is not drained");
                require(world.computes.len() == 1, "the writer stops last");
                require(
                    order == Order::Stop || !(world.is_client_waiting || world.has_job),
                    "a database in use stays awake",
                );
            }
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
            require(
                !compute.is(Phase::Writer) && !compute.is(Phase::Replica),
                "a working compute is not killed",
            );
        }
        Command::Remove(slot) => require(
            world.computes[&slot].is(Phase::Ended),
            "only an ended compute is removed",
        ),
    }
}
