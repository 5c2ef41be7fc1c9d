//! What has happened to a database, and why. The last events are in a file beside its usage.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use agent::messages::{LACK_OF_MEMORY, Phase};
use api::{Event, EventKind};

use super::database::{Status, compute_name};
use super::meter::now_ms;
use crate::decide::Slot;
use crate::record::{Record, Stage};

/// Wakes and sleeps have a limit of their own, so that they displace no other event.
const MAX_EVENTS: usize = 100;
const MAX_MESSAGE_BYTES: usize = 500;
/// How long an announced cause explains an event.
const CAUSE_LIFETIME: Duration = Duration::from_mins(5);

pub(super) struct Events {
    path: PathBuf,
    pub all: VecDeque<Event>,
    /// Since this supervisor's start.
    pub counts: BTreeMap<EventKind, u64>,
    is_saved: bool,
    causes: BTreeMap<EventKind, (String, Instant)>,
    /// Whether the database was awake or had computes in the last round. `None` before the first one.
    was_up: Option<bool>,
    /// The last one since the wake. No compute has the slot 0.
    writer: Option<Slot>,
}

fn is_routine(event: &Event) -> bool {
    matches!(event.kind, EventKind::Wake | EventKind::Sleep)
}

impl Events {
    pub fn load(path: PathBuf) -> Events {
        let saved = std::fs::read(&path)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Events {
            path,
            all: saved.unwrap_or_default(),
            counts: BTreeMap::new(),
            is_saved: true,
            causes: BTreeMap::new(),
            was_up: None,
            writer: None,
        }
    }

    pub fn remove(&mut self) {
        // The file is missing if nothing has happened.
        drop(std::fs::remove_file(&self.path));
    }

    /// Takes over the events of the database's former volume.
    pub fn continue_from(&mut self, former: VecDeque<Event>) {
        (self.all, self.is_saved) = (former, false);
    }

    /// Notes the cause for the next event of this kind.
    pub fn expect(&mut self, kind: EventKind, cause: impl Into<String>) {
        self.causes.insert(kind, (cause.into(), Instant::now()));
    }

    pub fn retract(&mut self, kind: EventKind) -> Option<String> {
        let cause = self.causes.remove(&kind);
        cause
            .filter(|(_, at)| at.elapsed() < CAUSE_LIFETIME)
            .map(|(cause, _)| cause)
    }

    pub fn add(&mut self, kind: EventKind, message: String) {
        self.insert(Event {
            time_ms: now_ms(),
            kind,
            message,
        });
    }

    pub fn insert(&mut self, mut event: Event) {
        event
            .message
            .truncate(event.message.floor_char_boundary(MAX_MESSAGE_BYTES));
        *self.counts.entry(event.kind).or_default() += 1;
        let alike = |other: &Event| is_routine(other) == is_routine(&event);
        if self.all.iter().filter(|other| alike(other)).count() >= MAX_EVENTS {
            self.all.remove(self.all.iter().position(alike).unwrap_or(0));
        }
        let place = self.all.partition_point(|other| other.time_ms <= event.time_ms);
        self.all.insert(place, event);
        self.is_saved = false;
    }

    pub fn save(&mut self) {
        if !std::mem::replace(&mut self.is_saved, true) {
            let content = serde_json::to_vec(&self.all).expect("events have a JSON form");
            if let Err(error) = pgdata::write_atomically(&self.path, &content) {
                tracing::warn!(%error, "cannot save a database's events");
            }
        }
    }

    /// Notes a compute that has ended without an order.
    pub fn note_end(&mut self, record: &Record, slot: Slot, problem: &str) {
        let is_for_memory = problem.contains(LACK_OF_MEMORY) || problem.contains("OOMKilled");
        let kind = if is_for_memory {
            EventKind::OutOfMemory
        } else {
            EventKind::Crash
        };
        self.add(kind, format!("{}: {problem}", compute_name(record, slot)));
        if self.writer == Some(slot) {
            self.expect(EventKind::Failover, "the former one has failed");
        }
    }

    /// Derives the events of a round from its status.
    pub fn follow(&mut self, record: &Record, status: &Status, is_wanted: bool) {
        let has_computes = !status.computes.is_empty();
        let is_up = status.is_awake || has_computes;
        match self.was_up.replace(is_up) {
            // A supervisor that has restarted adopts computes.
            None if has_computes => {}
            None | Some(false) if is_up => {
                let otherwise = match (is_wanted, record.policy.sleep_after_ms) {
                    (true, _) => "a command needs it",
                    (false, 0) => "its policy never lets it sleep",
                    (false, _) => "it was awake before the supervisor's start, or has become the primary",
                };
                let cause = self
                    .retract(EventKind::Wake)
                    .unwrap_or_else(|| otherwise.to_owned());
                self.add(EventKind::Wake, format!("woke, because {cause}"));
            }
            Some(true) if !is_up => {
                self.writer = None;
                self.causes.clear();
                match record.stage {
                    Stage::Ready if status.may_run => {
                        self.add(EventKind::Sleep, "fell asleep, because it was idle".to_owned())
                    }
                    Stage::Ready if record.policy.is_managed => {
                        self.add(EventKind::Stop, "stopped for an operation".to_owned())
                    }
                    _ => self.add(EventKind::Stop, "stopped on request".to_owned()),
                }
            }
            _ => {}
        }
        if let Some(writer) = status.writer {
            let (former, name) = (self.writer.replace(writer), compute_name(record, writer));
            self.retract(EventKind::Wake);
            if former.is_some_and(|former| former != writer) {
                let cause = self.retract(EventKind::Failover);
                let cause =
                    cause.unwrap_or_else(|| "the former one has given way, or has lost its lease".to_owned());
                self.add(
                    EventKind::Failover,
                    format!("{name} became the writer, because {cause}"),
                );
            }
        } else if self
            .writer
            .is_some_and(|it| status.computes.get(&it).is_none_or(|it| it.phase == Phase::Ended))
        {
            // Its successor may get the same slot.
            self.writer = self.causes.contains_key(&EventKind::Failover).then_some(0);
        }
        // A wake waits for no disk.
        if !is_up || status.ready.is_some() || status.problem.is_some() {
            self.save();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakes_are_bounded_and_displace_no_crash() {
        let directory = tempfile::tempdir().unwrap();
        let mut events = Events::load(directory.path().join("events"));
        events.add(EventKind::Crash, "é".repeat(MAX_MESSAGE_BYTES));
        (0..3 * MAX_EVENTS).for_each(|_| events.add(EventKind::Wake, String::new()));
        events.save();
        let saved = Events::load(directory.path().join("events")).all;
        assert_eq!(
            (saved.len(), saved[0].kind, saved[0].message.len()),
            (MAX_EVENTS + 1, EventKind::Crash, MAX_MESSAGE_BYTES)
        );
    }
}
