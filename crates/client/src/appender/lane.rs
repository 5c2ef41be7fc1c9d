//! The appender's view of one segment: what it has, what is in flight, what to send next. No I/O, no clock.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorum::follow::LossBound;
use quorum::quota::QuotaReport;
use types::{Lsn, Share};

use super::AppendLimits;
use crate::Fenced;

/// How long a segment may lack WAL and make none durable before it counts as stalled, because its disk is full or
/// hangs.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// The slowest transfer to allow for. Timeouts are extended by the time that the bytes in flight take at this rate,
/// because a record becomes durable only as a whole.
pub(super) const SLOWEST_BYTES_PER_SECOND: usize = 4 << 20;

/// Of this many late acknowledgements in a row, the last [`TRIAL_MESSAGES`] cause no deferral. A segment that has become faster
/// than one of the quorum can then take its place.
const TRIAL_EVERY: u32 = 16;
const TRIAL_MESSAGES: u32 = 2;

/// Replaces [`AppendLimits::vdl_news`] for a segment from which a follower streams.
const FOLLOWER_NEWS: Duration = Duration::from_millis(5);

/// A segment is far if a round trip to it takes at least this long, without any sync.
const FAR: Duration = Duration::from_millis(5);
/// How many small messages to send to a far segment in one round trip. A commit waits this part of it, at most.
const MESSAGES_PER_ROUND_TRIP: u32 = 16;
/// The most messages to send in that way to a segment that does not answer.
const MAX_OVERLAP: usize = 2 * MESSAGES_PER_ROUND_TRIP as usize;

/// The longest latency to record: a minute, in microseconds. Latencies have three significant digits.
const MAX_LATENCY_US: u64 = 60_000_000;

/// The state of the link between the writer and a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LaneState {
    /// No stream is open; the writer is connecting.
    Connecting,
    /// The segment was away when the epoch began and is being brought into it.
    Joining,
    /// A stream is open and the segment accepts what is sent.
    Streaming,
    /// A stream is open and the segment answers, but it makes nothing durable.
    Stalled,
    /// A stream is open, but the writer no longer holds the WAL that the segment lacks. The segment gets it from its
    /// peers.
    CatchingUp,
    /// The segment refuses for a reason that time alone does not resolve.
    Refusing,
    /// The segment has promised a later epoch.
    Fenced,
}

impl std::fmt::Display for LaneState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            LaneState::Connecting => "connecting",
            LaneState::Joining => "joining",
            LaneState::Streaming => "streaming",
            LaneState::Stalled => "stalled",
            LaneState::CatchingUp => "catching up",
            LaneState::Refusing => "refusing",
            LaneState::Fenced => "fenced",
        })
    }
}

/// How far the writer's log reaches.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogEnds {
    pub appended: Lsn,
    pub vdl: Lsn,
}

#[derive(Debug)]
struct Flight {
    end: Lsn,
    bytes: usize,
    sent_at: Instant,
}

#[derive(Debug)]
pub(super) struct Lane {
    pub state: LaneState,
    /// A human-readable reason for the state.
    pub message: String,
    /// The number of the current stream. The feed of an older stream ends when it sees another number.
    pub session: u64,
    /// The segment has reported its SCL on the current stream, so records may be sent.
    pub is_greeted: bool,
    /// The segment has refused records for lack of space, and has taken none since. Each stream then tries one small message.
    pub is_full: bool,
    /// End of what was appended.
    appended: Lsn,
    /// Since when the segment has lacked WAL and made none durable.
    lacks_since: Option<Instant>,
    /// End of what was sent on the current stream.
    pub sent: Lsn,
    pub scl: Lsn,
    /// The LSN up to which the segment can serve pages, as last reported.
    pub indexed: Lsn,
    /// The share of its page store. `None` if that is missing or damaged, or the node does not know shares.
    pub share: Option<Share>,
    /// The version of the membership under which the store may narrow, or 0.
    pub narrow_version: u64,
    /// Whether the segment has asked for an end of ordinary writes.
    pub is_low_on_space: bool,
    pub quota: Option<QuotaReport>,
    /// The highest version of this epoch's memberships that the segment has confirmed as persisted.
    pub membership_version: u64,
    /// The later epoch that the segment has promised.
    pub fenced: Option<Fenced>,
    pub told_vdl: Lsn,
    /// The writer's VDL.
    vdl: Lsn,
    /// If a follower streams from the segment, how long a new VDL may wait for a message. Such a segment is never deferred.
    pub follower_news: Option<Duration>,
    pub last_sent_at: Option<Instant>,
    pub last_heard_at: Option<Instant>,
    /// Set to send a message without records immediately.
    pub is_heartbeat_due: bool,
    /// Until when the next message waits, because the segment's last acknowledgement was not needed for the quorum.
    pub deferred_until: Option<Instant>,
    /// How many acknowledgements in a row were not needed, modulo [`TRIAL_EVERY`].
    late_acks: u32,
    pub waker: Option<Waker>,
    in_flight: VecDeque<Flight>,
    in_flight_bytes: usize,
    /// The shortest round trip on the current stream. That of the greeting includes no sync.
    distance: Duration,
    last_latency: Duration,
    pub latency_us: Histogram<u64>,
    pub messages: u64,
    pub bytes: u64,
    pub retransmitted_bytes: u64,
    /// The highest end ever sent, to distinguish retransmissions from new records.
    ever_sent: Lsn,
}

impl Lane {
    pub fn new() -> Lane {
        Lane {
            state: LaneState::Connecting,
            message: String::new(),
            session: 0,
            is_greeted: false,
            is_full: false,
            appended: Lsn::INVALID,
            lacks_since: None,
            sent: Lsn::INVALID,
            scl: Lsn::INVALID,
            indexed: Lsn::INVALID,
            share: None,
            narrow_version: 0,
            is_low_on_space: false,
            quota: None,
            membership_version: 0,
            fenced: None,
            told_vdl: Lsn::INVALID,
            vdl: Lsn::INVALID,
            follower_news: None,
            last_sent_at: None,
            last_heard_at: None,
            is_heartbeat_due: false,
            deferred_until: None,
            late_acks: 0,
            waker: None,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            distance: Duration::ZERO,
            last_latency: Duration::ZERO,
            latency_us: Histogram::new_with_max(MAX_LATENCY_US, 3).expect("constant bounds"),
            messages: 0,
            bytes: 0,
            retransmitted_bytes: 0,
            ever_sent: Lsn::INVALID,
        }
    }

    /// Begins a new stream and returns its number. What was in flight may be lost.
    pub fn open(&mut self) -> u64 {
        self.session += 1;
        self.is_greeted = false;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.wake();
        self.session
    }

    /// Returns `indexed`, unless the store lacks pages of this share.
    pub fn indexed_for(&self, share: Share) -> Lsn {
        match self.share.map_or(share.is_whole(), |store| store.covers(share)) {
            true => self.indexed,
            false => Lsn::INVALID,
        }
    }

    /// Ends the current stream.
    pub fn close(&mut self, state: LaneState, message: String) {
        self.session += 1;
        self.is_greeted = false;
        self.state = state;
        self.message = message;
        self.wake();
    }

    pub fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Called when WAL up to `end` has been appended.
    pub fn on_appended(&mut self, end: Lsn, now: Instant) {
        self.appended = end;
        self.lacks_since.get_or_insert(now);
        self.wake();
    }

    /// Called when the writer holds what the segment lacks.
    pub fn on_source(&mut self) {
        if self.state == LaneState::CatchingUp {
            self.state = LaneState::Streaming;
            self.message.clear();
        }
    }

    /// Returns the state to display, and why the segment is not streaming.
    pub fn condition(&self, now: Instant) -> (LaneState, String) {
        let transfer = Duration::from_secs((self.in_flight_bytes / SLOWEST_BYTES_PER_SECOND) as u64);
        let lacks_for = self.lacks_since.map(|since| now.saturating_duration_since(since));
        match lacks_for.filter(|lacks_for| *lacks_for >= STALLED_AFTER + transfer) {
            // A hanging sync ends the stream that waits for it. The next stream is answered, and remains unproven.
            Some(lacks_for)
                if self.is_greeted && matches!(self.state, LaneState::Streaming | LaneState::Connecting) =>
            {
                (
                    LaneState::Stalled,
                    format!("has made nothing durable for {} s", lacks_for.as_secs()),
                )
            }
            _ => (self.state, self.message.clone()),
        }
    }

    /// Called for an acknowledgement that moves the SCL. It is late if the quorum was complete without it.
    pub fn on_progress(&mut self, is_late: bool, limits: &AppendLimits, now: Instant) {
        // Far segments take turns in completing the quorum, so the next commit may need this one.
        let is_deferred = is_late && !self.is_far() && self.late_acks < TRIAL_EVERY - TRIAL_MESSAGES;
        self.deferred_until = is_deferred.then(|| now + limits.deferral);
        self.late_acks = if is_late {
            (self.late_acks + 1) % TRIAL_EVERY
        } else {
            0
        };
    }

    /// Notes whether a follower streams from the segment. If every commit waits for a follower, a new VDL is sent immediately.
    pub fn set_followed(&mut self, is_followed: bool, bound: Option<LossBound>) {
        let pause = bound.map_or(FOLLOWER_NEWS, |bound| bound.max_loss.min(FOLLOWER_NEWS));
        self.follower_news = is_followed.then_some(pause);
    }

    /// Returns when the VDL is due, if a follower waits for it.
    fn follower_news_due(&self) -> Option<Instant> {
        let pause = self.follower_news.filter(|_| self.told_vdl < self.vdl)?;
        Some(self.last_sent_at? + pause)
    }

    /// Called when the VDL has moved, which may end a deferral, or be news for a follower.
    pub fn on_durable(&mut self, vdl: Lsn, limits: &AppendLimits, now: Instant) {
        self.vdl = self.vdl.max(vdl);
        let log = LogEnds {
            appended: self.appended,
            vdl,
        };
        if self.follower_news.is_some() || (self.deferred_until.is_some() && self.may_send(log, limits, now))
        {
            self.wake();
        }
    }

    /// Whether another batch may be sent.
    pub fn may_send(&self, log: LogEnds, limits: &AppendLimits, now: Instant) -> bool {
        let is_much = log.appended.bytes_since(self.sent) >= limits.pipelined_bytes as u64;
        let most = match is_much && !self.is_full {
            true => limits.messages_in_flight,
            false => 1,
        };
        self.is_greeted
            && (self.in_flight.len() < most || self.overlap_due().is_some_and(|due| due <= now))
            && self.in_flight_bytes < limits.bytes_in_flight
            && !self.is_deferred(log, limits, now)
    }

    pub fn is_far(&self) -> bool {
        self.distance >= FAR
    }

    /// Returns when a far segment may get another message, without waiting for an acknowledgement. It syncs each message by itself, so the
    /// pause grows when they queue for its disk.
    fn overlap_due(&self) -> Option<Instant> {
        let may_overlap = self.is_far() && !self.is_full && self.in_flight.len() < MAX_OVERLAP;
        let queued = self.last_latency.saturating_sub(self.distance);
        let pause = (self.distance / MESSAGES_PER_ROUND_TRIP).max(queued / 2);
        Some(self.in_flight.back().filter(|_| may_overlap)?.sent_at + pause)
    }

    /// A deferral ends after its time, or when there is much to send. While a commit waits for the quorum, both limits are twice as
    /// high, so that the message usually leaves between two commits. A bulk load defers nothing.
    fn is_deferred(&self, log: LogEnds, limits: &AppendLimits, now: Instant) -> bool {
        let (unsent, much) = (log.appended.bytes_since(self.sent), limits.pipelined_bytes as u64);
        self.deferred_until
            .is_some_and(|until| match log.appended.bytes_since(log.vdl) {
                0 => now < until && unsent < much,
                undurable => undurable < much && now < until + limits.deferral && unsent < 2 * much,
            })
    }

    /// Returns the size of the next batch, which only a single record or appended batch exceeds.
    pub fn batch_bytes(&self, limits: &AppendLimits) -> usize {
        match self.is_full {
            true => limits.pipelined_bytes,
            false => limits.message_bytes,
        }
    }

    /// Returns the time of the last reply, or of the oldest unacknowledged message if that is later.
    pub fn silent_since(&self) -> Option<Instant> {
        self.last_heard_at
            .max(self.in_flight.front().map(|flight| flight.sent_at))
    }

    /// Bytes of messages that are not acknowledged.
    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    pub fn on_sent(&mut self, end: Lsn, bytes: usize, now: Instant) {
        self.in_flight.push_back(Flight {
            end,
            bytes,
            sent_at: now,
        });
        self.in_flight_bytes += bytes;
        self.messages += 1;
        self.bytes += bytes as u64;
        if end <= self.ever_sent {
            self.retransmitted_bytes += bytes as u64;
        }
        self.ever_sent = self.ever_sent.max(end);
        self.sent = end;
        self.deferred_until = None;
        self.last_sent_at = Some(now);
    }

    pub fn on_membership(&mut self, version: u64) {
        self.membership_version = self.membership_version.max(version);
    }

    pub fn on_told(&mut self, vdl: Lsn, now: Instant) {
        self.told_vdl = vdl;
        self.last_sent_at = Some(now);
        self.is_heartbeat_due = false;
    }

    /// Processes the segment's SCL under this epoch. The first one on a stream determines where sending begins.
    pub fn on_scl(&mut self, scl: Lsn, now: Instant) {
        self.last_heard_at = Some(now);
        let has_all = scl >= self.appended;
        let has_moved = scl > self.scl;
        self.scl = scl;
        self.is_full &= !(has_moved && self.is_greeted);
        if has_all {
            self.lacks_since = None;
        } else if has_moved {
            self.lacks_since = Some(now);
        }
        // A segment that reconnects again and again without accepting anything is not healthy, so the reason stays.
        if (has_all || has_moved) && (!self.is_greeted || self.state != LaneState::CatchingUp) {
            self.state = LaneState::Streaming;
            self.message.clear();
        }
        if !self.is_greeted {
            self.is_greeted = true;
            self.sent = scl;
            self.distance = self
                .last_sent_at
                .map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
            self.last_latency = self.distance;
        }
        // The segment may have received more from its peers than from this writer.
        self.sent = self.sent.max(scl);
        while let Some(flight) = self.in_flight.front()
            && flight.end <= scl
        {
            let latency = now.saturating_duration_since(flight.sent_at);
            (self.distance, self.last_latency) = (self.distance.min(latency), latency);
            self.latency_us.saturating_record(microseconds(latency));
            self.in_flight_bytes -= flight.bytes;
            self.in_flight.pop_front();
        }
    }

    /// Returns when to check again whether a message is due, unless records or a reply arrive before.
    pub fn next_look(&self, limits: &AppendLimits, now: Instant) -> Instant {
        let is_settled = self.told_vdl >= self.appended.max(self.scl) && self.state == LaneState::Streaming;
        let pause = if is_settled {
            limits.heartbeat
        } else {
            limits.vdl_news
        };
        let overdue = self.deferred_until.map(|until| until + limits.deferral);
        let moments = [
            self.deferred_until,
            overdue,
            self.overlap_due().filter(|_| self.sent < self.appended),
            self.follower_news_due(),
            self.last_sent_at.map(|at| at + pause),
        ];
        moments
            .into_iter()
            .flatten()
            .filter(|at| *at > now)
            .min()
            .unwrap_or(now + pause)
    }

    /// Whether to send the segment a message although there are no records for it.
    pub fn wants_heartbeat(&self, vdl: Lsn, limits: &AppendLimits, now: Instant) -> bool {
        let silence = self
            .last_sent_at
            .map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        self.is_heartbeat_due
            || silence >= limits.heartbeat
            || self.follower_news_due().is_some_and(|due| due <= now)
            || (silence >= limits.vdl_news && self.told_vdl < vdl)
            || (silence >= limits.vdl_news && self.state == LaneState::CatchingUp)
    }
}

fn microseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MUCH: u64 = AppendLimits::DEFAULT.pipelined_bytes as u64;
    const LIMITS: AppendLimits = AppendLimits {
        messages_in_flight: 2,
        ..AppendLimits::DEFAULT
    };

    /// A log that is durable up to its end.
    fn durable(end: u64) -> LogEnds {
        LogEnds {
            appended: Lsn(end),
            vdl: Lsn(end),
        }
    }

    /// A log whose last byte waits for the quorum.
    fn committing(end: u64) -> LogEnds {
        LogEnds {
            appended: Lsn(end),
            vdl: Lsn(end - 1),
        }
    }

    #[test]
    fn nothing_is_sent_before_the_segment_says_where_it_stands() {
        let now = Instant::now();
        let mut lane = Lane::new();
        lane.open();
        assert!(!lane.may_send(committing(301), &LIMITS, now));
        lane.on_scl(Lsn(100), now);
        assert!(lane.may_send(committing(301), &LIMITS, now));
        assert_eq!(lane.sent, Lsn(100));
    }

    #[test]
    fn a_full_pipe_waits_for_an_acknowledgement() {
        let now = Instant::now();
        let mut lane = Lane::new();
        lane.open();
        lane.on_scl(Lsn(100), now);
        lane.on_sent(Lsn(200), 100, now);
        assert!(
            !lane.may_send(committing(301), &LIMITS, now),
            "little to send waits and becomes more"
        );
        assert!(lane.may_send(committing(300 + MUCH), &LIMITS, now));
        lane.on_sent(Lsn(300), 100, now);
        assert!(!lane.may_send(committing(300 + MUCH), &LIMITS, now));
        lane.on_scl(Lsn(250), now + Duration::from_millis(2));
        assert!(lane.may_send(committing(300 + MUCH), &LIMITS, now));
        assert_eq!(lane.latency_us.len(), 1);
        assert!(lane.latency_us.max() >= 2000);
    }

    /// Returns a lane whose greeting has taken 80 ms, with a message in flight since `now`.
    fn far(now: Instant) -> Lane {
        let mut lane = Lane::new();
        lane.open();
        lane.on_told(Lsn(100), now - Duration::from_millis(80));
        lane.on_scl(Lsn(100), now);
        lane.on_sent(Lsn(200), 100, now);
        lane.on_appended(Lsn(900), now);
        lane
    }

    #[test]
    fn small_messages_overlap_on_a_long_link() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let mut lane = far(now);
        lane.on_progress(true, &LIMITS, now);
        assert!(!lane.may_send(committing(900), &LIMITS, now + ms(4)));
        assert_eq!(lane.next_look(&LIMITS, now), now + ms(5));
        assert!(lane.may_send(committing(900), &LIMITS, now + ms(5)));
        for end in 201..200 + MAX_OVERLAP as u64 {
            lane.on_sent(Lsn(end), 1, now);
        }
        assert!(!lane.may_send(committing(900), &LIMITS, now + ms(5000)));
    }

    #[test]
    fn a_far_segment_with_a_slow_disk_gets_fewer_messages() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let mut lane = far(now);
        lane.on_sent(Lsn(300), 100, now + ms(115));
        lane.on_scl(Lsn(200), now + ms(120));
        assert!(!lane.may_send(committing(900), &LIMITS, now + ms(134)));
        assert!(lane.may_send(committing(900), &LIMITS, now + ms(135)));
    }

    #[test]
    fn a_slow_greeting_does_not_make_a_near_segment_far() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let mut lane = far(now);
        lane.on_scl(Lsn(200), now + ms(1));
        lane.on_sent(Lsn(300), 100, now + ms(1));
        assert!(!lane.may_send(committing(900), &LIMITS, now + ms(100)));
    }

    /// Returns a lane that has the log up to 100, and has acknowledged that late.
    fn deferred(now: Instant) -> Lane {
        let mut lane = Lane::new();
        lane.open();
        lane.on_scl(Lsn(100), now);
        lane.on_progress(true, &LIMITS, now);
        lane
    }

    #[test]
    fn a_deferred_segment_waits_unless_there_is_much_to_send() {
        let now = Instant::now();
        let lane = deferred(now);
        assert!(!lane.may_send(durable(101), &LIMITS, now));
        assert!(lane.may_send(durable(100 + MUCH), &LIMITS, now));
        assert_eq!(lane.next_look(&LIMITS, now), now + LIMITS.deferral);
        assert!(lane.may_send(durable(101), &LIMITS, now + LIMITS.deferral));
    }

    #[test]
    fn a_deferred_segment_gives_way_to_a_commit_up_to_a_limit_but_not_to_a_load() {
        let now = Instant::now();
        let (lane, due) = (deferred(now), now + LIMITS.deferral);
        assert!(!lane.may_send(committing(100 + MUCH), &LIMITS, due));
        assert!(lane.may_send(committing(100 + 2 * MUCH), &LIMITS, now));
        assert_eq!(lane.next_look(&LIMITS, due), due + LIMITS.deferral);
        assert!(lane.may_send(committing(101), &LIMITS, due + LIMITS.deferral));
        let load = LogEnds {
            vdl: Lsn(100),
            ..durable(100 + MUCH)
        };
        assert!(lane.may_send(load, &LIMITS, now));
    }

    #[test]
    fn the_end_of_a_commit_wakes_a_deferred_segment_only_if_its_message_is_due() {
        let now = Instant::now();
        let mut lane = deferred(now);
        lane.on_appended(Lsn(200), now);
        lane.waker = Some(Waker::noop().clone());
        lane.on_durable(Lsn(200), &LIMITS, now);
        assert!(lane.waker.is_some());
        lane.on_durable(Lsn(200), &LIMITS, now + LIMITS.deferral);
        assert!(lane.waker.is_none());
    }

    #[test]
    fn a_segment_that_is_always_late_competes_for_the_quorum_now_and_then() {
        let now = Instant::now();
        let mut lane = deferred(now);
        let trials = (0..3 * TRIAL_EVERY).filter(|_| {
            lane.on_progress(true, &LIMITS, now);
            lane.may_send(committing(101), &LIMITS, now)
        });
        assert_eq!(trials.count(), 3 * TRIAL_MESSAGES as usize);
    }

    #[test]
    fn a_segment_that_refuses_what_it_lacks_is_not_in_order() {
        let now = Instant::now();
        let mut lane = Lane::new();
        lane.open();
        lane.on_scl(Lsn(100), now);
        lane.on_appended(Lsn(200), now);
        for _ in 0..3 {
            lane.close(LaneState::Connecting, "the disk is full".into());
            lane.open();
            lane.on_scl(Lsn(100), now);
            assert_eq!(
                lane.condition(now),
                (LaneState::Connecting, "the disk is full".into())
            );
        }
        lane.on_scl(Lsn(200), now);
        assert_eq!(lane.condition(now), (LaneState::Streaming, String::new()));
    }

    #[test]
    fn a_segment_that_answers_and_makes_nothing_durable_is_stalled() {
        let now = Instant::now();
        let state = |lane: &Lane, at: Instant| lane.condition(at).0;
        let mut lane = Lane::new();
        lane.open();
        lane.on_scl(Lsn(100), now);
        let idle = now + Duration::from_hours(1);
        lane.on_scl(Lsn(100), idle);
        lane.on_appended(Lsn(200), idle);
        lane.on_appended(Lsn(300), idle + STALLED_AFTER / 2);
        assert_eq!(state(&lane, idle + STALLED_AFTER / 2), LaneState::Streaming);
        lane.on_scl(Lsn(100), idle + STALLED_AFTER);
        assert_eq!(state(&lane, idle + STALLED_AFTER), LaneState::Stalled);
        lane.on_scl(Lsn(200), idle + STALLED_AFTER);
        assert_eq!(state(&lane, idle + STALLED_AFTER), LaneState::Streaming);
        assert_eq!(state(&lane, idle + 2 * STALLED_AFTER), LaneState::Stalled);
    }

    #[test]
    fn a_new_stream_starts_again_from_the_segments_scl() {
        let now = Instant::now();
        let mut lane = Lane::new();
        lane.open();
        lane.on_scl(Lsn(100), now);
        lane.on_sent(Lsn(200), 100, now);
        lane.on_sent(Lsn(300), 100, now);
        lane.close(LaneState::Connecting, "reset".into());
        lane.open();
        lane.on_scl(Lsn(200), now);
        assert_eq!(lane.sent, Lsn(200));
        lane.on_sent(Lsn(300), 100, now);
        assert_eq!(lane.retransmitted_bytes, 100);
    }

    #[test]
    fn what_the_peers_brought_is_not_sent_again() {
        let now = Instant::now();
        let mut lane = Lane::new();
        lane.open();
        lane.on_scl(Lsn(100), now);
        lane.on_scl(Lsn(900), now);
        assert_eq!(lane.sent, Lsn(900));
    }

    #[test]
    fn a_segment_with_a_follower_learns_a_new_vdl_within_milliseconds() {
        let now = Instant::now();
        let mut lane = Lane::new();
        lane.open();
        lane.on_scl(Lsn(100), now);
        lane.set_followed(true, None);
        lane.on_sent(Lsn(200), 100, now);
        lane.on_told(Lsn(100), now);
        assert!(!lane.wants_heartbeat(Lsn(100), &LIMITS, now + FOLLOWER_NEWS));
        lane.on_durable(Lsn(200), &LIMITS, now);
        assert_eq!(lane.next_look(&LIMITS, now), now + FOLLOWER_NEWS);
        assert!(!lane.wants_heartbeat(Lsn(200), &LIMITS, now));
        assert!(lane.wants_heartbeat(Lsn(200), &LIMITS, now + FOLLOWER_NEWS));
    }

    #[test]
    fn an_idle_segment_hears_of_the_lease_and_sooner_of_a_new_vdl() {
        let now = Instant::now();
        let mut lane = Lane::new();
        lane.open();
        lane.on_scl(Lsn(100), now);
        lane.on_sent(Lsn(200), 100, now);
        lane.on_told(Lsn(100), now);
        let later = now + LIMITS.vdl_news;
        assert!(!lane.wants_heartbeat(Lsn(100), &LIMITS, later));
        assert!(lane.wants_heartbeat(Lsn(200), &LIMITS, later));
        assert!(lane.wants_heartbeat(Lsn(100), &LIMITS, now + LIMITS.heartbeat));
    }
}
