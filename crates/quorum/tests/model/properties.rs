//! The properties that every state must have, and those that some state must have if the search is to mean anything.

use stateright::Property;

use crate::protocol::Protocol;
use crate::state::{Life, Position, Segment, Set, State};

pub fn of(protocol: &Protocol) -> Vec<Property<Protocol>> {
    let mut properties = vec![
        Property::always("nothing lost", later_epochs_have_all_that_was_acknowledged),
        Property::always("enough copies", records_and_pages_have_a_quorum_of_copies),
        Property::always("right log", logs_match_their_histories),
        Property::always("right pages", pages_are_durable_and_reach_the_log),
        Property::always("no member retired", no_member_is_retired),
        Property::sometimes(
            "the last epoch holds all records",
            |protocol: &Protocol, state: &State| {
                state.epochs().any(|(epoch, writer)| {
                    epoch + 1 == protocol.epochs && writer.vdl == Some(protocol.records)
                })
            },
        ),
    ];
    if protocol.changes >= 2 {
        properties.push(Property::sometimes(
            "a member is replaced",
            |protocol: &Protocol, state: &State| {
                state
                    .epochs()
                    .any(|(epoch, writer)| writer.membership.old != 1 && protocol.is_persisted(state, epoch))
            },
        ));
    }
    properties
}

/// This includes what a fenced writer acknowledges after a later epoch has chosen its log.
fn later_epochs_have_all_that_was_acknowledged(_: &Protocol, state: &State) -> bool {
    state.epochs().all(|(epoch, writer)| {
        let lsn = writer.vdl.unwrap_or(0);
        state
            .epochs()
            .all(|(later, _)| later <= epoch || state.common_end(Position { epoch, lsn }, later) == lsn)
    })
}

/// Only a wiped directory may reduce the copies below a write quorum.
fn records_and_pages_have_a_quorum_of_copies(protocol: &Protocol, state: &State) -> bool {
    let needed = protocol.quorum() - usize::from(state.wipes);
    let are_records_kept = state.epochs().all(|(epoch, writer)| {
        (0..writer.vdl.unwrap_or(0)).all(|lsn| {
            let record = Some(state.epoch_at(epoch, lsn));
            let has_copy = |segment: &Segment| {
                segment.records[usize::from(lsn)] == record
                    && (lsn >= segment.log_begin || Some(lsn) < segment.applied)
            };
            state.count(Set::MAX, has_copy) >= needed
        })
    });
    are_records_kept && state.count(Set::MAX, |segment| segment.applied.is_some()) >= needed
}

fn logs_match_their_histories(_: &Protocol, state: &State) -> bool {
    state.segments.iter().all(|segment| {
        let end = segment.end.unwrap_or_default();
        (0..end.lsn).all(|lsn| segment.records[usize::from(lsn)] == Some(state.epoch_at(end.epoch, lsn)))
    })
}

/// A cut never undoes what is in the pages, and the log continues them without a gap.
fn pages_are_durable_and_reach_the_log(_: &Protocol, state: &State) -> bool {
    state.segments.iter().all(|segment| {
        (segment.log_begin..=segment.scl()).contains(&segment.applied.unwrap_or(segment.log_begin))
    })
}

/// The highest membership on any segment is the one with which the next writer ends up.
fn no_member_is_retired(protocol: &Protocol, state: &State) -> bool {
    let highest = state
        .segments
        .iter()
        .map(|segment| segment.membership)
        .max_by_key(|known| protocol.rank(*known))
        .unwrap_or_default();
    state.count(highest.old | highest.new, |segment| segment.life == Life::Retired) == 0
}
