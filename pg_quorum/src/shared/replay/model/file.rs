//! The model's local file, as `reads::replica_files` uses it.
//!
//! An install runs by itself, at any time after its page was fetched or written. That includes all orders in which a real
//! process can do it, with or without a buffer.

use super::{Buffer, Model, Reader, Record, Rule, State};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum File {
    /// Or outdated, which is the same to readers and installs.
    Absent,
    Current {
        version: u8,
    },
    /// Used only without [`Rule::OutdatedPagesAreNotKept`].
    Outdated {
        version: u8,
    },
}

/// The steps after `Writes` are those of `Replay::is_unchanged_since`, under the exclusive hold.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Install {
    Idle,
    Writes {
        version: u8,
        as_of: u8,
    },
    Decisions {
        as_of: u8,
    },
    Listed {
        as_of: u8,
        decisions: u8,
    },
    Change {
        as_of: u8,
        decisions: u8,
    },
    Repeat {
        as_of: u8,
        decisions: u8,
        is_latest: bool,
    },
}

impl Install {
    fn has_hold(self) -> bool {
        !matches!(self, Install::Idle | Install::Writes { .. })
    }
}

pub(super) fn begin_install(state: State, version: u8, as_of: u8) -> Option<State> {
    let install = Install::Writes { version, as_of };
    (state.install == Install::Idle).then_some(State { install, ..state })
}

impl Model<'_> {
    pub(super) fn mark_file(&self, state: &mut State, record: &Record) {
        if self.in_file.is_some_and(|page| record.pages.contains(&page)) {
            state.file = match state.file {
                File::Current { version } if !self.holds(Rule::OutdatedPagesAreNotKept) => {
                    File::Outdated { version }
                }
                _ => File::Absent,
            };
        }
    }

    /// One step, because the shared hold keeps the file's content as it is.
    pub(super) fn read_file(&self, mut state: State, process: usize, page: u8) -> Option<State> {
        let File::Current { version } = state.file else {
            return None;
        };
        let must_wait = state.install.has_hold() && self.holds(Rule::InstallsExcludeReaders);
        state.readers[process] = Reader::Has { page, version };
        (self.in_file == Some(usize::from(page)) && !must_wait).then_some(state)
    }

    pub(super) fn install_buffer(&self, state: State, page: usize) -> Option<State> {
        let as_of = if self.holds(Rule::BuffersAreAsOfFinishedRecords) {
            state.replayed
        } else {
            state.record
        };
        match state.buffers[page] {
            Buffer::Valid { version, .. } if self.in_file == Some(page) => {
                begin_install(state, version, as_of)
            }
            _ => None,
        }
    }

    /// Drops the page, or takes a step of the install.
    pub(super) fn file(&self, mut state: State, next: &mut Vec<State>) {
        let Some(page) = self.in_file else { return };
        if state.file != File::Absent && !state.install.has_hold() {
            let file = File::Absent;
            next.push(State { file, ..state });
        }
        let is_undecided = state.decisions % 2 == 1;
        state.install = match state.install {
            Install::Idle => return,
            Install::Writes { .. } if matches!(state.file, File::Current { .. }) => Install::Idle,
            Install::Writes { version, as_of } => {
                state.file = File::Current { version };
                if self.holds(Rule::InstallsLookAfterwards) {
                    Install::Decisions { as_of }
                } else {
                    Install::Idle
                }
            }
            Install::Decisions { .. } if is_undecided && self.holds(Rule::InstallsAwaitDecisions) => return,
            Install::Decisions { as_of } => Install::Listed {
                as_of,
                decisions: state.decisions,
            },
            Install::Listed { as_of, decisions } => {
                if state.marks[page].is_some() && self.holds(Rule::ReplayedPagesStayOutdated) {
                    Install::Repeat {
                        as_of,
                        decisions,
                        is_latest: false,
                    }
                } else {
                    Install::Change { as_of, decisions }
                }
            }
            Install::Change { as_of, decisions } => Install::Repeat {
                as_of,
                decisions,
                is_latest: state.changed[self.place(page)] <= as_of,
            },
            Install::Repeat { as_of, decisions, .. } if decisions != state.decisions => {
                Install::Decisions { as_of }
            }
            Install::Repeat { is_latest, .. } => {
                if !is_latest {
                    state.file = File::Absent;
                }
                Install::Idle
            }
        };
        next.push(state);
    }

    /// Whether a takeover at this moment would keep only a page with the changes of all finished records. Storage reports the
    /// later ones.
    pub(super) fn is_takeover_right(&self, state: &State) -> bool {
        let is_void = state.install.has_hold() && self.holds(Rule::HeldPagesAreNotKept);
        match (self.in_file, state.file) {
            (Some(page), File::Current { version } | File::Outdated { version }) if !is_void => {
                version >= self.version(page, state.replayed)
            }
            _ => true,
        }
    }
}
