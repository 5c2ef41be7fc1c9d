//! An exhaustive check of the protocol between redo, readers and eviction, for two pages and a few records. Each access to
//! shared memory is a step, and the steps are tried in all orders.
//!
//! Positions count records: record 1 ends at position 1. The version of a page is the last record that is in it.
//!
//! Pages in local files do not affect each other, so one page at a time may be in a file (module `file`).

mod file;

use std::iter::successors;
use std::ops::ControlFlow;

use rustc_hash::FxHashMap;

use self::file::{File, Install};

const PAGES: usize = 2;
/// The first reader scans, and fetches the other page as well.
const READERS: usize = 2;
/// The startup process reads pages, too.
const STARTUP: usize = READERS;

#[derive(Clone, Copy, Debug)]
struct Record {
    /// In the order in which redo changes them.
    pages: &'static [usize],
    /// See [`wal::has_independent_pages`].
    is_independent: bool,
}

const FIRST: Record = Record {
    pages: &[0],
    is_independent: true,
};
const SECOND: Record = Record {
    pages: &[1],
    is_independent: true,
};
const INDEPENDENT: Record = Record {
    pages: &[0, 1],
    is_independent: true,
};
const DEPENDENT: Record = Record {
    pages: &[1, 0],
    is_independent: false,
};

/// The protocol's rules. Without any one of them, a page is wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// Readers wait while a decision is undecided.
    DecisionsAreAwaited,
    /// A reader looks again if a decision began or was made while it looked.
    LooksAreRepeated,
    /// A reader's buffer is in the mapping before it looks for the last change.
    BuffersAreMappedFirst,
    /// A page that leaves the buffers with the change of the record that is being replayed is marked.
    ChangedPagesAreMarked,
    /// A page that leaves without this change is not marked.
    OtherPagesAreNotMarked,
    /// A replayed record's changes are noted before its marks are removed.
    ChangesAreNotedFirst,
    /// A page that was fetched ahead is used only if it has not changed in the meantime.
    FetchedPagesAreChecked,
    /// Several pages are fetched together only as of a position that was replayed when the fetch began.
    ScansReadReplayedPositions,
    /// Redo marks pages in files as outdated only after its decision has begun.
    FilesAreMarkedInDecisions,
    /// Redo marks them before it looks for buffers.
    FilesAreMarkedBeforeLookups,
    /// An install looks for changes after it has removed the mark, and not only before.
    InstallsLookAfterwards,
    /// An install waits while a decision is undecided.
    InstallsAwaitDecisions,
    /// A page of the record that is being replayed stays outdated.
    ReplayedPagesStayOutdated,
    /// A written buffer is as of the last finished record, and not of the one that redo has begun.
    BuffersAreAsOfFinishedRecords,
    /// No process reads the file during an install.
    InstallsExcludeReaders,
    /// A takeover keeps no page of a chunk that was held.
    HeldPagesAreNotKept,
    /// A takeover keeps no outdated page.
    OutdatedPagesAreNotKept,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Buffer {
    Absent,
    /// In the mapping, but its read has failed.
    Invalid,
    /// This process reads it.
    Reading(u8),
    Valid {
        version: u8,
        is_dirty: bool,
    },
}

/// The number is an index into the record's pages. `found` has a bit for each page that was in the mapping.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Redo {
    Next,
    MarkFile,
    Look { index: u8, found: u8 },
    PassOver { index: u8, found: u8 },
    List { index: u8 },
    ChangeAll { index: u8 },
    ChangeFound { index: u8, found: u8 },
    NoteChanges { index: u8 },
    RemoveMarks { index: u8 },
    Publish,
}

/// Steps of [`super::Replay::last_change`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Look {
    Decisions,
    UnderWay { decisions: u8 },
    Mark { decisions: u8, under_way: u8 },
    Change { decisions: u8, marked: u8 },
    Repeat { decisions: u8, found: u8 },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Purpose {
    /// To fetch the page.
    Fetch { replayed: u8 },
    /// To fetch the other page as well. `change` is the first one's.
    FetchAhead { replayed: u8, change: u8 },
    /// To use the page that was fetched ahead.
    UseFetched,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Reader {
    Idle,
    Looks { page: u8, purpose: Purpose, look: Look },
    Asks { page: u8, as_of: u8, is_ahead: bool },
    Has { page: u8, version: u8 },
}

/// A page in the memory of the process that scans.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Fetched {
    page: u8,
    as_of: u8,
    version: u8,
}

/// Steps of a write of a dirty page, during which the page is locked.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Writer {
    Idle,
    Begins { page: u8 },
    Marks { page: u8, under_way: u8 },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Mark {
    record: u8,
    has_left: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct State {
    /// The record that is replayed now or next.
    record: u8,
    redo: Redo,
    decisions: u8,
    under_way: u8,
    marks: [Option<Mark>; PAGES],
    changed: [u8; PAGES],
    replayed: u8,
    buffers: [Buffer; PAGES],
    readers: [Reader; READERS + 1],
    fetched: Option<Fetched>,
    writer: Writer,
    file: File,
    install: Install,
}

const BEGIN: State = State {
    record: 1,
    redo: Redo::Next,
    decisions: 0,
    under_way: 0,
    marks: [None; PAGES],
    changed: [0; PAGES],
    replayed: 0,
    buffers: [Buffer::Absent; PAGES],
    readers: [Reader::Idle; READERS + 1],
    fetched: None,
    writer: Writer::Idle,
    file: File::Absent,
    install: Install::Idle,
};

struct Model<'a> {
    log: &'a [Record],
    /// Whether the pages have the same place in the table of last changes.
    share_place: bool,
    /// The page that may be in a local file. To keep the states few, only the scan and redo read then, and a page that is
    /// fetched ahead goes only to the file.
    in_file: Option<usize>,
    broken: Option<Rule>,
}

impl Model<'_> {
    fn holds(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    fn place(&self, page: usize) -> usize {
        if self.share_place { 0 } else { page }
    }

    /// The page's version as of a position.
    fn version(&self, page: usize, position: u8) -> u8 {
        let changes = |record: &u8| self.log[usize::from(*record) - 1].pages.contains(&page);
        (1..=position).rev().find(changes).unwrap_or(0)
    }

    /// Tries all orders of steps, and returns the number of states. The error has the fewest steps that lead to a wrong page,
    /// or to a state from which redo cannot reach the end of the log.
    fn explore(&self) -> Result<usize, Vec<State>> {
        let mut states = vec![BEGIN];
        let mut numbers = FxHashMap::from_iter([(BEGIN, 0_u32)]);
        // For each state, those that lead to it. The first one is on a shortest way there.
        let mut sources: Vec<Vec<u32>> = vec![Vec::new()];
        let way_to = |number: usize, states: &[State], sources: &[Vec<u32>]| {
            let before = |number: &usize| (*number > 0).then(|| sources[*number][0] as usize);
            let mut way: Vec<State> = successors(Some(number), before)
                .map(|number| states[number])
                .collect();
            way.reverse();
            way
        };
        let (mut current, mut next) = (0, Vec::new());
        while let Some(state) = states.get(current).copied() {
            if !self.is_right(&state) {
                return Err(way_to(current, &states, &sources));
            }
            self.steps(&state, &mut next);
            for following in next.drain(..) {
                let number = *numbers.entry(following).or_insert_with(|| {
                    states.push(following);
                    sources.push(Vec::new());
                    states.len() as u32 - 1
                });
                sources[number as usize].push(current as u32);
            }
            current += 1;
        }
        match self.find_dead_end(&states, &sources) {
            Some(number) => Err(way_to(number, &states, &sources)),
            None => Ok(states.len()),
        }
    }

    /// Returns the first state from which no steps lead to the end of the log.
    fn find_dead_end(&self, states: &[State], sources: &[Vec<u32>]) -> Option<usize> {
        let is_end = |state: &State| usize::from(state.record) > self.log.len();
        let mut can_end: Vec<bool> = states.iter().map(is_end).collect();
        let mut open: Vec<usize> = (0..states.len()).filter(|number| can_end[*number]).collect();
        while let Some(number) = open.pop() {
            for &source in &sources[number] {
                if !std::mem::replace(&mut can_end[source as usize], true) {
                    open.push(source as usize);
                }
            }
        }
        can_end.iter().position(|can_end| !can_end)
    }

    /// Whether each valid buffer has the version that a standby's buffer has at this moment.
    fn is_right(&self, state: &State) -> bool {
        let is_right = |(page, buffer): (usize, &Buffer)| match buffer {
            Buffer::Valid { version, .. } => self.expected(state, page).contains(version),
            _ => true,
        };
        state.buffers.iter().enumerate().all(is_right) && self.is_takeover_right(state)
    }

    fn expected(&self, state: &State, page: usize) -> Vec<u8> {
        let before = self.version(page, state.record - 1);
        let pages = self
            .log
            .get(usize::from(state.record) - 1)
            .map_or(&[][..], |record| record.pages);
        let Some(place) = pages.iter().position(|changed| *changed == page) else {
            return vec![before];
        };
        match state.redo {
            Redo::Next | Redo::MarkFile | Redo::Look { .. } | Redo::PassOver { .. } | Redo::List { .. } => {
                vec![before]
            }
            Redo::ChangeAll { index } if place >= usize::from(index) => vec![before],
            Redo::ChangeFound { index, found } if place >= usize::from(index) && has(found, page) => {
                vec![before, state.record]
            }
            _ => vec![state.record],
        }
    }

    fn steps(&self, state: &State, next: &mut Vec<State>) {
        self.redo(*state, next);
        for process in 0..=READERS {
            self.reader(*state, process, next);
        }
        self.eviction(*state, next);
        self.file(*state, next);
    }

    fn redo(&self, mut state: State, next: &mut Vec<State>) {
        let end = state.record;
        let Some(record) = self.log.get(usize::from(end) - 1) else {
            return;
        };
        let page = |index: u8| record.pages.get(usize::from(index)).copied();
        let has_looked = matches!(state.redo, Redo::Look { index, .. } if page(index).is_none());
        if has_looked && !self.holds(Rule::FilesAreMarkedBeforeLookups) {
            self.mark_file(&mut state, record);
        }
        state.redo = match state.redo {
            Redo::Next if self.in_file.is_none() => {
                state.decisions += 1;
                Redo::Look { index: 0, found: 0 }
            }
            Redo::Next | Redo::MarkFile => {
                let is_first_step = state.redo == Redo::Next;
                if is_first_step == self.holds(Rule::FilesAreMarkedInDecisions) {
                    state.decisions += 1;
                } else if self.holds(Rule::FilesAreMarkedBeforeLookups) {
                    self.mark_file(&mut state, record);
                }
                if is_first_step {
                    Redo::MarkFile
                } else {
                    Redo::Look { index: 0, found: 0 }
                }
            }
            Redo::Look { index, found } => match page(index) {
                Some(page) => Redo::Look {
                    index: index + 1,
                    found: found | u8::from(state.buffers[page] != Buffer::Absent) << page,
                },
                None if found == 0 => Redo::PassOver { index: 0, found },
                None if record.is_independent && found.count_ones() < record.pages.len() as u32 => {
                    Redo::PassOver { index: 0, found }
                }
                None => {
                    state.under_way = end;
                    Redo::List { index: 0 }
                }
            },
            Redo::PassOver { index, found } => match page(index) {
                Some(page) => {
                    state.changed[self.place(page)] = end;
                    Redo::PassOver {
                        index: index + 1,
                        found,
                    }
                }
                None => {
                    state.decisions += 1;
                    Redo::ChangeFound { index: 0, found }
                }
            },
            Redo::List { index } => match page(index) {
                Some(page) => {
                    state.marks[page] = Some(Mark {
                        record: end,
                        has_left: false,
                    });
                    Redo::List { index: index + 1 }
                }
                None => {
                    state.decisions += 1;
                    Redo::ChangeAll { index: 0 }
                }
            },
            Redo::ChangeFound { index, found } => match page(index) {
                Some(page) => {
                    let is_there = matches!(state.buffers[page], Buffer::Valid { .. } | Buffer::Reading(_));
                    if has(found, page) && is_there && !change(&mut state, page) {
                        return;
                    }
                    Redo::ChangeFound {
                        index: index + 1,
                        found,
                    }
                }
                None => Redo::Publish,
            },
            Redo::ChangeAll { index } => match page(index) {
                Some(page) if matches!(state.buffers[page], Buffer::Absent | Buffer::Invalid) => {
                    self.begin_read(&mut state, STARTUP, page);
                    state.redo
                }
                Some(page) => {
                    if !change(&mut state, page) {
                        return;
                    }
                    Redo::ChangeAll { index: index + 1 }
                }
                None if self.holds(Rule::ChangesAreNotedFirst) => Redo::NoteChanges { index: 0 },
                None => Redo::RemoveMarks { index: 0 },
            },
            Redo::NoteChanges { index } => match page(index) {
                Some(page) => {
                    state.changed[self.place(page)] = end;
                    Redo::NoteChanges { index: index + 1 }
                }
                None if self.holds(Rule::ChangesAreNotedFirst) => Redo::RemoveMarks { index: 0 },
                None => Redo::Publish,
            },
            Redo::RemoveMarks { index } => match page(index) {
                Some(page) => {
                    state.marks[page] = None;
                    Redo::RemoveMarks { index: index + 1 }
                }
                None if self.holds(Rule::ChangesAreNotedFirst) => Redo::Publish,
                None => Redo::NoteChanges { index: 0 },
            },
            Redo::Publish => {
                state.replayed = end;
                state.record += 1;
                Redo::Next
            }
        };
        next.push(state);
    }

    fn begin_read(&self, state: &mut State, process: usize, page: usize) {
        if self.holds(Rule::BuffersAreMappedFirst) {
            state.buffers[page] = Buffer::Reading(process as u8);
        }
        let is_fetched = process == 0
            && state
                .fetched
                .is_some_and(|fetched| usize::from(fetched.page) == page);
        let purpose = match is_fetched {
            true => Purpose::UseFetched,
            false => Purpose::Fetch {
                replayed: state.replayed,
            },
        };
        state.readers[process] = Reader::Looks {
            page: page as u8,
            purpose,
            look: Look::Decisions,
        };
    }

    fn reader(&self, state: State, process: usize, next: &mut Vec<State>) {
        match state.readers[process] {
            Reader::Idle if process == STARTUP || process > 0 && self.in_file.is_some() => {}
            Reader::Idle => {
                for page in 0..PAGES {
                    if matches!(state.buffers[page], Buffer::Absent | Buffer::Invalid) {
                        let mut state = state;
                        self.begin_read(&mut state, process, page);
                        next.push(state);
                    }
                }
            }
            Reader::Looks { page, purpose, look } => {
                if matches!((purpose, look), (Purpose::Fetch { .. }, Look::Decisions)) {
                    next.extend(self.read_file(state, process, page));
                }
                let mut state = state;
                let other = PAGES - 1 - usize::from(page);
                let looked_up = match purpose {
                    Purpose::FetchAhead { .. } => other,
                    _ => usize::from(page),
                };
                state.readers[process] = match self.look(&state, looked_up, look) {
                    ControlFlow::Continue(look) => Reader::Looks { page, purpose, look },
                    ControlFlow::Break(change) => self.looked(&mut state, process, page, purpose, change),
                };
                next.push(state);
            }
            Reader::Asks {
                page,
                as_of,
                is_ahead,
            } => {
                // Storage chooses the position.
                for position in as_of..=state.replayed.max(as_of) {
                    let mut state = state;
                    let other = PAGES as u8 - 1 - page;
                    if process == 0 && self.in_file.is_none() {
                        state.fetched = is_ahead.then(|| Fetched {
                            page: other,
                            as_of,
                            version: self.version(usize::from(other), position),
                        });
                    }
                    let version = self.version(usize::from(page), position);
                    state.readers[process] = Reader::Has { page, version };
                    next.push(state);
                    if let Some(page) = self
                        .in_file
                        .filter(|in_file| is_ahead || *in_file == usize::from(page))
                    {
                        next.extend(file::begin_install(state, self.version(page, position), as_of));
                    }
                }
                if process != STARTUP && self.holds(Rule::BuffersAreMappedFirst) {
                    let mut state = state;
                    state.buffers[usize::from(page)] = Buffer::Invalid;
                    state.readers[process] = Reader::Idle;
                    next.push(state);
                }
            }
            Reader::Has { page, version } => {
                let mut state = state;
                state.readers[process] = Reader::Idle;
                let buffer = &mut state.buffers[usize::from(page)];
                if *buffer == Buffer::Reading(process as u8) || *buffer == Buffer::Absent {
                    *buffer = Buffer::Valid {
                        version,
                        is_dirty: false,
                    };
                }
                next.push(state);
            }
        }
    }

    /// Takes a step of [`super::Replay::last_change`], which breaks with the last change.
    fn look(&self, state: &State, page: usize, look: Look) -> ControlFlow<u8, Look> {
        ControlFlow::Continue(match look {
            Look::Decisions if state.decisions % 2 == 1 && self.holds(Rule::DecisionsAreAwaited) => look,
            Look::Decisions => Look::UnderWay {
                decisions: state.decisions,
            },
            Look::UnderWay { decisions } => Look::Mark {
                decisions,
                under_way: state.under_way,
            },
            Look::Mark { decisions, under_way } => {
                let marked = Some(Mark {
                    record: under_way,
                    has_left: true,
                });
                Look::Change {
                    decisions,
                    marked: if state.marks[page] == marked { under_way } else { 0 },
                }
            }
            Look::Change { decisions, marked } => Look::Repeat {
                decisions,
                found: marked.max(state.changed[self.place(page)]),
            },
            Look::Repeat { decisions, found }
                if decisions == state.decisions || !self.holds(Rule::LooksAreRepeated) =>
            {
                return ControlFlow::Break(found);
            }
            Look::Repeat { .. } => Look::Decisions,
        })
    }

    /// Continues with the last change of the page that the reader has looked up.
    fn looked(&self, state: &mut State, process: usize, page: u8, purpose: Purpose, change: u8) -> Reader {
        match purpose {
            Purpose::Fetch { replayed } if process == 0 => Reader::Looks {
                page,
                purpose: Purpose::FetchAhead { replayed, change },
                look: Look::Decisions,
            },
            Purpose::Fetch { .. } => Reader::Asks {
                page,
                as_of: change,
                is_ahead: false,
            },
            Purpose::FetchAhead {
                replayed,
                change: first,
            } => {
                let latest = first.max(change);
                let is_ahead = latest <= replayed || !self.holds(Rule::ScansReadReplayedPositions);
                Reader::Asks {
                    page,
                    as_of: if is_ahead { latest } else { first },
                    is_ahead,
                }
            }
            Purpose::UseFetched => match state.fetched.take() {
                Some(fetched) if change <= fetched.as_of || !self.holds(Rule::FetchedPagesAreChecked) => {
                    Reader::Has {
                        page,
                        version: fetched.version,
                    }
                }
                _ => Reader::Looks {
                    page,
                    purpose: Purpose::Fetch {
                        replayed: state.replayed,
                    },
                    look: Look::Decisions,
                },
            },
        }
    }

    fn eviction(&self, state: State, next: &mut Vec<State>) {
        match state.writer {
            Writer::Idle => {
                for page in 0..PAGES {
                    let mut state = state;
                    match state.buffers[page] {
                        Buffer::Valid { is_dirty: true, .. } => {
                            state.writer = Writer::Begins { page: page as u8 }
                        }
                        Buffer::Valid { .. } | Buffer::Invalid => state.buffers[page] = Buffer::Absent,
                        _ => continue,
                    }
                    next.push(state);
                }
            }
            Writer::Begins { page } => {
                let under_way = state.under_way;
                let writer = Writer::Marks { page, under_way };
                next.push(State { writer, ..state });
            }
            Writer::Marks { page, under_way } => {
                let mut state = state;
                let page = usize::from(page);
                if let Buffer::Valid { version, is_dirty } = &mut state.buffers[page] {
                    *is_dirty = false;
                    let is_changed = *version >= under_way || !self.holds(Rule::OtherPagesAreNotMarked);
                    if let Some(mark) = &mut state.marks[page]
                        && mark.record == under_way
                        && is_changed
                        && self.holds(Rule::ChangedPagesAreMarked)
                    {
                        mark.has_left = true;
                    }
                }
                state.writer = Writer::Idle;
                next.extend(self.install_buffer(state, page));
                next.push(state);
            }
        }
    }
}

fn has(pages: u8, page: usize) -> bool {
    pages & 1 << page != 0
}

/// Lets redo change a page in the buffers. Returns false if it has to wait.
fn change(state: &mut State, page: usize) -> bool {
    let is_locked = match state.writer {
        Writer::Idle => false,
        Writer::Begins { page: locked } | Writer::Marks { page: locked, .. } => usize::from(locked) == page,
    };
    match &mut state.buffers[page] {
        Buffer::Valid { version, is_dirty } if !is_locked => {
            if *version < state.record {
                (*version, *is_dirty) = (state.record, true);
            }
            true
        }
        _ => false,
    }
}

/// All logs of `length` records.
fn logs(length: usize) -> Vec<Vec<Record>> {
    let mut logs = vec![Vec::new()];
    for _ in 0..length {
        let longer = |log: &Vec<Record>| {
            [FIRST, SECOND, INDEPENDENT, DEPENDENT].map(|record| [&log[..], &[record]].concat())
        };
        logs = logs.iter().flat_map(longer).collect();
    }
    logs
}

#[test]
fn no_order_of_steps_leads_to_a_wrong_page_or_a_deadlock() {
    let mut states = 0;
    for log in logs(2) {
        for (in_file, share_place) in [(None, false), (None, true), (Some(0), false), (Some(1), true)] {
            let model = Model {
                log: &log,
                share_place,
                in_file,
                broken: None,
            };
            states += model
                .explore()
                .unwrap_or_else(|steps| panic!("{log:?}: {steps:#?}"));
        }
    }
    println!("{states} states");
}

#[test]
fn without_any_one_of_the_rules_a_page_is_wrong() {
    let rules = [
        Rule::DecisionsAreAwaited,
        Rule::LooksAreRepeated,
        Rule::BuffersAreMappedFirst,
        Rule::ChangedPagesAreMarked,
        Rule::OtherPagesAreNotMarked,
        Rule::ChangesAreNotedFirst,
        Rule::FetchedPagesAreChecked,
        Rule::ScansReadReplayedPositions,
    ];
    assert_are_needed(&rules, None);
}

#[test]
fn without_any_one_of_the_rules_for_files_a_page_is_wrong() {
    let rules = [
        Rule::FilesAreMarkedInDecisions,
        Rule::FilesAreMarkedBeforeLookups,
        Rule::InstallsLookAfterwards,
        Rule::InstallsAwaitDecisions,
        Rule::ReplayedPagesStayOutdated,
        Rule::BuffersAreAsOfFinishedRecords,
        Rule::InstallsExcludeReaders,
        Rule::HeldPagesAreNotKept,
        Rule::OutdatedPagesAreNotKept,
    ];
    assert_are_needed(&rules, Some(0));
}

fn assert_are_needed(rules: &[Rule], in_file: Option<usize>) {
    for &rule in rules {
        let counterexample = |log: &Vec<Record>| {
            let model = Model {
                log,
                share_place: false,
                in_file,
                broken: Some(rule),
            };
            let steps = model.explore().err()?;
            let last = *steps.last()?;
            (!model.is_right(&last)).then_some((steps.len() - 1, last))
        };
        let found = logs(2).iter().find_map(counterexample);
        let (steps, last) = found.unwrap_or_else(|| panic!("{rule:?} is not needed"));
        println!("without {rule:?}, a page is wrong after {steps} steps: {last:?}");
    }
}
