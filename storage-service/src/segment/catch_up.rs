//! Gossip and pulls: log that the writer does not send, or no longer sends, comes from the peers.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use proto::convert::{PeerAnswer, PeerQuestion, PullRequest, WireError, optional_epoch};
use proto::v1;
use proto::v1::peer_client::PeerClient;
use proto::v1::{LogChunk, PullLogRequest};
use quorum::catch_up::{PeerReport, Progress, PullRange};
use quorum::{Refusal, Refused, RequestContext};
use tls::Tls;
use tonic::transport::{Channel, Endpoint};
use types::{Epoch, Lsn, Membership, NodeName, SegmentId, SegmentMember, Share};

use super::Segment;
use crate::log::RecordRun;

/// The largest chunk of log that a peer sends at once, unless a single record is larger.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Decoded messages may be as large as the largest record and its frame.
pub const MAX_MESSAGE_BYTES: usize = 1200 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer may send nothing while a log is pulled from it.
const PULL_PATIENCE: Duration = Duration::from_secs(5);
/// How much pulled log may wait for the disk, so that several chunks share a sync.
const PULLED_AHEAD_BYTES: u64 = 8 << 20;
/// How often to probe a connection while a request waits, and how long to wait for the response. An idle connection is not probed.
const KEEPALIVE: Duration = Duration::from_secs(3);
/// How many rounds of gossip to leave out while all members have the same log and nothing changes.
const SKIPPED_ROUNDS: u32 = 20;

/// The reason why a peer did not provide the requested log.
#[derive(Debug, thiserror::Error)]
pub(super) enum PullError {
    #[error(transparent)]
    Remote(#[from] Box<tonic::Status>),
    #[error("{0}")]
    Refused(Box<Refused>),
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl From<tonic::Status> for PullError {
    fn from(status: tonic::Status) -> PullError {
        PullError::Remote(Box::new(status))
    }
}

/// The last report of a member.
pub(super) struct Peer {
    pub segment: SegmentId,
    pub report: PeerReport,
    /// The most that the member has ever reported.
    pub most: Progress,
    /// The member's log holds nothing below this.
    pub log_begin: Lsn,
    /// The share of its page store. `None` without an intact one.
    pub share: Option<Share>,
}

impl Segment {
    /// Gossips and pulls until the task is aborted.
    pub async fn catch_up(self: Arc<Segment>) {
        let mut clients: HashMap<String, PeerClient<Channel>> = HashMap::new();
        let mut scl_before = Lsn::INVALID;
        let (mut agreed, mut skipped) = (None, 0);
        loop {
            let interval = self.settings.gossip_interval;
            // Members take turns at an archive by their recent reports. While it has work, the segment is not idle.
            let is_archive_settled = || self.archive.own().is_none() || self.clock().is_idle();
            let may_skip = agreed.is_some() && is_archive_settled();
            self.archive.set_resting(may_skip);
            let is_urgent = tokio::select! {
                biased;
                () = self.catch_up_now.notified() => true,
                () = self.clock().tick(interval), if may_skip => false,
                // A growing log needs a whole interval to show that it does not stand still.
                () = tokio::time::sleep(interval), if !may_skip => false,
            };
            let Some(membership) = self.membership() else {
                continue;
            };
            let view = *self.view.borrow();
            let state = Some((view, membership.clone()));
            let has_news =
                self.has_differing_peer.swap(false, Ordering::Relaxed) || is_urgent || !self.is_log_sound();
            if may_skip && is_archive_settled() && state == agreed && !has_news && skipped < SKIPPED_ROUNDS {
                skipped += 1;
                if self.clock().should_disconnect() {
                    clients.clear();
                }
                continue;
            }
            let others = quorum::shares::peers(&membership, self.segment);
            clients.retain(|address, _| others.clone().any(|member| member.address == *address));
            self.peers
                .lock()
                .retain(|peer| others.clone().any(|member| member.segment == peer.segment));
            let peers: Vec<(SegmentMember, PeerClient<Channel>)> = others
                .filter_map(|member| Some((member.clone(), self.client(&mut clients, &member.address)?)))
                .collect();
            let asked = peers.iter().map(|(member, peer)| self.ask(member, peer.clone()));
            let answers: Vec<PeerAnswer> = join_all(asked).await.into_iter().flatten().collect();
            let is_equal = |answer: &PeerAnswer| (answer.scl, answer.vdl) == (view.scl, view.scl);
            let is_settled = view.scl.is_valid() && view.promised == view.started;
            let all_agree = answers.len() == peers.len() && answers.iter().all(is_equal);
            (agreed, skipped) = (state.filter(|_| is_settled && all_agree), 0);
            self.check_for_rollback(&answers);
            self.take_offers(&answers).await;
            let told: Vec<Membership> = answers
                .into_iter()
                .filter_map(|answer| answer.membership)
                .collect();
            self.learn_addresses(&told);
            self.mend_log(&peers).await;
            self.see_whether_left_behind();

            // While the writer is sending, the log grows without a pull.
            let scl = self.with_machine(|machine| machine.scl());
            let stands_still = scl == scl_before;
            scl_before = scl;
            if is_urgent || stands_still {
                self.pull_what_is_wanted(&peers).await;
            }
        }
    }

    fn is_log_sound(&self) -> bool {
        !self.is_log_suspect.load(Ordering::Relaxed) && self.log.holes().is_empty()
    }

    /// Stores a peer's report. Its VDL is trusted if it is under the same history. The peer's log holds nothing below
    /// `log_begin`.
    pub fn hear(&self, sender: SegmentId, report: PeerReport, log_begin: Lsn) {
        self.hear_holder(sender, report, log_begin, None);
    }

    /// Like [`Segment::hear`], with the share of the peer's page store.
    pub fn hear_holder(&self, sender: SegmentId, report: PeerReport, log_begin: Lsn, share: Option<Share>) {
        let mut guarded = self.state.lock();
        guarded.machine.learn_from(&report);
        self.publish(&guarded);
        drop(guarded);
        let has_log = report.scl.is_valid();
        let mut peers = self.peers.lock();
        let before = peers.iter().find(|peer| peer.segment == sender);
        let most = before.map_or_else(Progress::default, |peer| peer.most);
        peers.retain(|peer| peer.segment != sender);
        peers.push(Peer {
            segment: sender,
            most: most.max(report.progress()),
            report,
            log_begin,
            share,
        });
        drop(peers);
        if has_log {
            self.offers.lock().retain(|offer| offer.to != sender);
        }
    }

    /// Returns the SCL that each peer reported last.
    pub fn peers(&self) -> Vec<(NodeName, Lsn)> {
        let membership = self.membership();
        let peers = self.peers.lock();
        let told = peers.iter().filter_map(|peer| {
            let member = membership.as_ref()?.member(peer.segment)?;
            Some((member.node.clone(), peer.report.scl))
        });
        told.collect()
    }

    /// Returns the members that this log can no longer complete.
    pub fn members_left_behind(&self) -> Vec<NodeName> {
        let begin = self.log.begin();
        let peers = self.peers().into_iter();
        peers
            .filter(|(_, scl)| scl.is_valid() && *scl < begin)
            .map(|(node, _)| node)
            .collect()
    }

    /// If this segment can no longer be completed from the peers' logs, returns the reason.
    pub fn left_behind(&self) -> Option<String> {
        self.left_behind.lock().clone()
    }

    /// Refuses a writer whose records this segment can never reach.
    pub fn refuse_if_left_behind(&self) -> Result<(), Box<Refused>> {
        let Some(why) = self.left_behind() else {
            return Ok(());
        };
        let message = format!(
            "node {} does not take part in the quorum: {why}",
            self.settings.node
        );
        let now = self.now();
        Err(self.with_machine(|machine| machine.refuse(Refusal::Damaged, now, message)))
    }

    /// Checks whether this segment is left behind. This is repeated after each round of gossip, because a peer that
    /// comes back may still have the missing log.
    fn see_whether_left_behind(&self) {
        let because = self.why_left_behind();
        let mut known = self.left_behind.lock();
        match (&because, &*known) {
            (Some(why), None) => tracing::error!(node = %self.settings.node, "{why}"),
            (None, Some(_)) => {
                tracing::info!(node = %self.settings.node, "a peer has the missing log")
            }
            _ => {}
        }
        *known = because;
    }

    fn why_left_behind(&self) -> Option<String> {
        let peers = self.peers.lock();
        let scl = self.with_machine(|machine| machine.scl());
        if !scl.is_valid() {
            return None; // its log can begin anywhere
        }
        let wanted = self.with_machine(|machine| {
            let has_more = |peer: &&Peer| machine.wanted_from(&peer.report).is_some();
            peers.iter().filter(has_more).map(|peer| peer.log_begin).min()
        });
        let begin = wanted.filter(|begin| *begin > scl)?;
        Some(format!(
            "this node has been away too long: its log ends at {scl} and can no longer be completed, since its peers' \
             logs begin at {begin}; it must be replaced"
        ))
    }

    /// Stops the segment from voting if two peers have heard more from it than it has. Its directory is then older than
    /// what it has promised and acknowledged: a snapshot of the machine or a backup was restored.
    fn check_for_rollback(&self, answers: &[PeerAnswer]) {
        // Between a Promise and its Start a segment may have less than its peers have heard: an import that is repeated
        // begins again, and a Start that cut the log may not have been completed.
        let own = self.with_machine(|machine| {
            let has_started = machine.promised() == machine.started();
            has_started.then(|| machine.peer_report().progress())
        });
        let Some(own) = own else { return };
        let mut heard: Vec<Progress> = answers.iter().map(|answer| answer.heard).collect();
        heard.sort_unstable();
        let Some(heard) = heard.iter().rev().nth(1).filter(|heard| **heard > own) else {
            return;
        };
        if self.with_machine(|machine| machine.trouble().is_none()) {
            self.set_damaged(format!(
                "its directory is older than what its peers have heard from it (log up to {} in epoch {}, now {} in epoch {}); \
                 it must be replaced",
                heard.scl, heard.epoch, own.scl, own.epoch
            ));
        }
    }

    /// Adopts newer addresses that two peers agree on. A single peer could give its own address in place of the
    /// others'.
    fn learn_addresses(&self, told: &[Membership]) {
        let agreed = (1..)
            .zip(told)
            .filter(|(next, membership)| told[*next..].contains(membership))
            .map(|(_, membership)| membership)
            .max_by_key(|membership| membership.address_revision);
        if let Some(membership) = agreed {
            self.state.lock().machine.learn_addresses(membership);
        }
    }

    /// Returns the context of a request to a peer, or `None` if this segment belongs to no volume.
    fn context_for(&self, receiver: SegmentId) -> Option<RequestContext> {
        self.with_machine(|machine| {
            let assignment = machine.meta().assignment.as_ref()?;
            Some(RequestContext {
                volume: assignment.volume,
                epoch: machine.promised(),
                membership_version: assignment.membership.version,
                segment: receiver,
            })
        })
    }

    /// Returns this segment's report for a peer that asks.
    ///
    /// # Errors
    /// The refusal to reply with, if the question is for another segment.
    pub fn answer_peer(&self, question: &PeerQuestion) -> Result<PeerAnswer, Box<Refused>> {
        let log_begin = self.log.begin();
        let peers = self.peers.lock();
        let asker = peers.iter().find(|peer| Some(peer.segment) == question.asker);
        let heard = asker.map_or_else(Progress::default, |peer| peer.most);
        drop(peers);
        self.check_context(&question.context)?;
        if question.intact != self.log.scl() {
            self.has_differing_peer.store(true, Ordering::Relaxed);
            self.clock().note_activity();
        }
        let offer = question
            .asker
            .filter(|_| question.wants_offer)
            .and_then(|asker| self.offer_log(asker));
        let share = self.derived.get().and_then(|derived| derived.share());
        self.with_machine(|machine| {
            // After a crash the log could begin lower than reported, which would look like a rollback.
            if machine.scl().is_valid() && !self.view.borrow().scl.is_valid() {
                let message = "the beginning of its log is not persisted yet".to_owned();
                return Err(machine.refuse(Refusal::NotStarted, self.now(), message));
            }
            let PeerReport { history, scl, vdl } = machine.peer_report();
            let assignment = machine.meta().assignment.as_ref();
            let membership = assignment.map(|assignment| &assignment.membership);
            Ok(PeerAnswer {
                sender: self.segment,
                history: history.rest_after(&question.landmarks),
                scl,
                vdl,
                log_begin,
                membership: membership
                    .filter(|membership| membership.address_revision > question.address_revision)
                    .cloned(),
                heard,
                offer,
                share,
            })
        })
    }

    /// Returns the client for an address. It connects when it is used, and again after the connection has broken.
    fn client(
        &self,
        clients: &mut HashMap<String, PeerClient<Channel>>,
        address: &str,
    ) -> Option<PeerClient<Channel>> {
        if let Some(client) = clients.get(address) {
            return Some(client.clone());
        }
        let channel = peer_channel(address, self.settings().tls.as_ref())?;
        let client = PeerClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        clients.insert(address.to_owned(), client.clone());
        Some(client)
    }

    /// Asks a member for its report. An answer from any other segment is ignored.
    async fn ask(&self, member: &SegmentMember, mut peer: PeerClient<Channel>) -> Option<PeerAnswer> {
        let node = &self.settings.node;
        let context = self.context_for(member.segment)?;
        let history = self.with_machine(|machine| machine.meta().history.clone());
        let question = PeerQuestion {
            context,
            landmarks: history.landmarks(),
            address_revision: self.membership()?.address_revision,
            asker: Some(self.segment),
            intact: if self.log.holes().is_empty() {
                self.log.scl()
            } else {
                Lsn::INVALID
            },
            wants_offer: self.with_machine(|machine| machine.wants_log_offers()),
        };
        let mut request = tonic::Request::new(v1::PeerQuestion::from(question));
        request.set_timeout(GOSSIP_TIMEOUT);
        let answered = tokio::time::timeout(GOSSIP_TIMEOUT, peer.gossip(request)).await;
        let mut reply = answered.ok()?.ok()?.into_inner();
        let (archive, is_exempt) = (reply.archive.take(), reply.is_archive_exempt);
        if let Some(refused) = reply.refused {
            tracing::debug!(%node, peer = %member.node, "gossip refused: {}", refused.message);
            return None;
        }
        let answer = match PeerAnswer::try_from(reply) {
            Ok(answer) => answer,
            Err(error) => {
                tracing::warn!(%node, peer = %member.node, "invalid gossip: {error}");
                return None;
            }
        };
        if answer.sender != member.segment {
            tracing::warn!(%node, peer = %member.node, "segment {} answers in its place", answer.sender);
            return None;
        }
        if is_exempt {
            self.archive.exempt();
        }
        if let Some(report) = archive {
            self.archive.receive(answer.sender, report.into());
        }
        match answer.report(&history) {
            Some(report) => self.hear_holder(answer.sender, report, answer.log_begin, answer.share),
            None => tracing::warn!(%node, peer = %member.node, "gossip with a history that does not match"),
        }
        Some(answer)
    }

    /// Pulls from the peer that has most of the missing log, and repeats this until nothing is missing or no peer can
    /// help.
    async fn pull_what_is_wanted(&self, peers: &[(SegmentMember, PeerClient<Channel>)]) {
        let mut failed: Vec<SegmentId> = Vec::new();
        loop {
            let demand = Lsn(self.log_demand.load(Ordering::Relaxed));
            let wanted = {
                let peers = self.peers.lock();
                let wanted = peers.iter().filter(|peer| !failed.contains(&peer.segment));
                wanted
                    .filter_map(|peer| {
                        let range =
                            self.with_machine(|machine| machine.wanted_through(&peer.report, demand))?;
                        (peer.log_begin <= range.from).then_some((peer.segment, range))
                    })
                    .max_by_key(|(_, range)| range.until)
            };
            let Some((peer, range)) = wanted else { return };
            let Some((member, client)) = peers.iter().find(|(member, _)| member.segment == peer) else {
                failed.push(peer);
                continue;
            };
            let until = range.until;
            let before = self.with_machine(|machine| machine.scl());
            if let Err(error) = self.pull(peer, range, client.clone()).await {
                tracing::info!(node = %self.settings.node, peer = %member.node, "a pull has failed: {error}");
                failed.push(peer);
            }
            let after = self.with_machine(|machine| machine.scl());
            if after == before {
                failed.push(peer);
            } else {
                tracing::info!(node = %self.settings.node, peer = %member.node, from = %before, to = %after, %until, "caught up");
            }
        }
    }

    /// Fetches all records of `range`, which must be short.
    pub(super) async fn fetch(
        &self,
        peer: SegmentId,
        range: PullRange,
        mut client: PeerClient<Channel>,
    ) -> Result<Vec<RecordRun>, PullError> {
        let Some(context) = self.context_for(peer) else {
            return Ok(Vec::new());
        };
        let request = PullRequest { context, range };
        let reply = client.pull_log(PullLogRequest::from(request));
        let mut chunks = in_time(reply).await?.into_inner();
        let mut runs = Vec::new();
        while let Some(chunk) = in_time(chunks.message()).await? {
            runs.push(run_from_wire(chunk)?);
        }
        Ok(runs)
    }

    async fn pull(
        &self,
        peer: SegmentId,
        range: PullRange,
        mut client: PeerClient<Channel>,
    ) -> Result<(), PullError> {
        let Some(context) = self.context_for(peer) else {
            return Ok(());
        };
        let request = PullRequest { context, range };
        let reply = client.pull_log(PullLogRequest::from(request));
        let mut chunks = in_time(reply).await?.into_inner();
        let (mut epoch, mut end) = (Epoch::NONE, Lsn::INVALID);
        while let Some(chunk) = in_time(chunks.message()).await? {
            let run = run_from_wire(chunk)?;
            // Records of a new epoch are accepted only after the end of the previous epoch is durable and recorded.
            let ahead = if run.epoch == epoch { PULLED_AHEAD_BYTES } else { 0 };
            if !self.wait_synced(Lsn(end.0.saturating_sub(ahead))).await {
                return Ok(());
            }
            (epoch, end) = (run.epoch, run.end);
            tokio::task::block_in_place(|| self.append_from_peer(run)).map_err(PullError::Refused)?;
        }
        self.wait_synced(end).await;
        Ok(())
    }

    /// Waits for a bounded time until the SCL has reached `lsn`. Returns whether it has.
    async fn wait_synced(&self, lsn: Lsn) -> bool {
        let mut view = self.subscribe();
        tokio::time::timeout(GOSSIP_TIMEOUT, view.wait_for(|view| view.scl >= lsn))
            .await
            .is_ok()
    }
}

/// Limits the wait for a peer, so that a peer that hangs does not keep this node from pulling from the others.
async fn in_time<T>(answer: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, PullError> {
    match tokio::time::timeout(PULL_PATIENCE, answer).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(tonic::Status::deadline_exceeded("the peer is silent").into()),
    }
}

fn run_from_wire(chunk: LogChunk) -> Result<RecordRun, PullError> {
    if let Some(refused) = chunk.refused {
        return Err(PullError::Refused(Box::new(Refused::try_from(refused)?)));
    }
    Ok(RecordRun {
        epoch: optional_epoch(chunk.epoch)?,
        previous_end: Lsn(chunk.previous_end_lsn),
        end: Lsn(chunk.end_lsn),
        gaps: chunk.gaps,
        records: chunk.records,
    })
}

/// Returns a connection to another node, made when it is first used, or `None` if the address is invalid.
pub fn peer_channel(address: &str, tls: Option<&Tls>) -> Option<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .inspect_err(|error| tracing::error!(address, "a member's address is invalid: {error}"))
        .ok()?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .max_frame_size(crate::node::FRAME_BYTES)
        .initial_stream_window_size(crate::node::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(crate::node::CONNECTION_WINDOW_BYTES);
    Some(tls::channel(endpoint, tls))
}
